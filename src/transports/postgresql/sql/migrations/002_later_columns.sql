R"sql(
-- A schema from before the list of migrations may have any of these columns. IF NOT EXISTS would lock the table even then.

-- What expiring.sql stores.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'queue'::regclass AND attname = 'idle_since') THEN
  ALTER TABLE queue ADD COLUMN idle_since bigint, ADD COLUMN stays boolean NOT NULL DEFAULT false;
  ALTER TABLE cancelled ADD COLUMN needed bigint NOT NULL DEFAULT 0;
  ALTER TABLE cleaning ADD COLUMN queues_at bigint, ADD COLUMN cancelled_before bigint, ADD COLUMN searched bigint;
END IF;
-- The number of permits that a row stands for.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'rest'::regclass AND attname = 'cost') THEN
  ALTER TABLE permit ADD COLUMN cost bigint NOT NULL DEFAULT 1;
  ALTER TABLE rest ADD COLUMN cost bigint NOT NULL DEFAULT 1;
END IF;
-- The `permit_order` of a limit, and the places of its priorities.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'gate'::regclass AND attname = 'places') THEN
  ALTER TABLE gate ADD COLUMN permit_order int NOT NULL DEFAULT 0, ADD COLUMN places bigint[] NOT NULL DEFAULT '{0,0,0}';
END IF;
-- )sql"
