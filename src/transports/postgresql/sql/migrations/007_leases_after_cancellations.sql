R"sql(
-- The number of the last cancellation when the message was taken: see browsed_message::taken_after.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'leased'::regclass AND attname = 'taken_after') THEN
  ALTER TABLE leased ADD COLUMN taken_after bigint NOT NULL DEFAULT 0;
END IF;
-- )sql"
