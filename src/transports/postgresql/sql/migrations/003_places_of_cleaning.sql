R"sql(
-- Where v1_clean goes on behind an old snapshot: see expiring.sql.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'cleaning'::regclass AND attname = 'swept_at') THEN
  ALTER TABLE cleaning ADD COLUMN swept_at bigint, ADD COLUMN swept_by xid8, ADD COLUMN swept_on bigint,
    ADD COLUMN first_expiry bigint NOT NULL DEFAULT 0, ADD COLUMN last_receipt bigint NOT NULL DEFAULT 0,
    ADD COLUMN places jsonb, ADD COLUMN places_seen pg_snapshot;
END IF;
-- )sql"
