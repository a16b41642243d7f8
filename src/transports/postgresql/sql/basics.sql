R"sql(
-- Functions that the other files use.
--
-- Programs call only functions whose names begin with v1_; rights.sql gives these their settings. No query joins a
-- table, except through LATERAL with OFFSET 0. So its plan does not depend on statistics, which are never right for a
-- queue.
--
-- PERFORM starts a query, and an assignment does not. So functions that each job passes write `nothing := f()`.

CREATE OR REPLACE FUNCTION now_ms() RETURNS bigint LANGUAGE sql AS $$
  SELECT floor(date_part('epoch', clock_timestamp()) * 1000)::bigint
$$;

-- Changes with each start of the server, and with a failover.
CREATE OR REPLACE FUNCTION server_id() RETURNS bigint LANGUAGE sql STABLE AS $$
  SELECT (date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint
$$;

-- The same for all connections to this schema. It differs in a copy of the database under another name.
CREATE OR REPLACE FUNCTION database_id() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  id text;
BEGIN
  SELECT last_value || '/' || md5(current_database()) INTO id FROM schema_id;
  RETURN id;
END $$;

-- The transport connects again when it gets this error.
CREATE OR REPLACE FUNCTION expect(same boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF NOT same THEN
    RAISE 'the server was restarted, or the schema was created again' USING ERRCODE = '08000';
  END IF;
END $$;

-- Makes the commit wait for the disk and for synchronous replicas, whatever the role's default is. A function's own
-- SET clause would end before the commit.
CREATE OR REPLACE FUNCTION commit_durably() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('synchronous_commit') IN ('off', 'local') THEN
    PERFORM set_config('synchronous_commit', 'on', true);
  END IF;
END $$;

-- For changes whose loss in a crash does no harm.
CREATE OR REPLACE FUNCTION commit_quickly() RETURNS text LANGUAGE sql AS $$
  SELECT set_config('synchronous_commit', 'off', true)
$$;

-- Ranges of transaction ids, ascending and without `high`, with all transactions that ended between two snapshots. A
-- reader keeps its last snapshot, and finds new rows by their `xid`, however late they were committed.
CREATE OR REPLACE FUNCTION ended_between(earlier pg_snapshot, later pg_snapshot)
RETURNS TABLE (low xid8, high xid8) LANGUAGE sql IMMUTABLE AS $$
  SELECT x, (x::text::bigint + 1)::text::xid8 FROM pg_snapshot_xip(earlier) x WHERE pg_visible_in_snapshot(x, later)
  UNION ALL
  SELECT pg_snapshot_xmax(earlier), pg_snapshot_xmax(later)
$$;

-- Takes `amount` numbers of a counter, and returns the one before them. Counters follow the clock, so that they do not
-- repeat numbers after a failover that lost commits.
CREATE OR REPLACE FUNCTION count_up(which text, amount bigint) RETURNS bigint LANGUAGE sql AS $$
  UPDATE counter SET n = greatest(n, now_ms() * 1000) + amount WHERE name = which RETURNING wake_about(which || ' ' || n);
  SELECT n - amount FROM counter WHERE name = which;
$$;

CREATE OR REPLACE FUNCTION v1_hello(OUT database text, OUT server bigint, OUT now bigint) LANGUAGE sql AS $$
  SELECT database_id(), server_id(), now_ms()
$$;

CREATE OR REPLACE FUNCTION v1_has_queue(wanted text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (SELECT FROM queue WHERE name = wanted);
END $$;

CREATE OR REPLACE FUNCTION v1_declare(database text, wanted text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM expect(database = database_id());
  IF NOT EXISTS (SELECT FROM queue WHERE name = wanted AND idle_since IS NULL) THEN
    PERFORM commit_durably();
    UPDATE queue SET idle_since = NULL WHERE name = wanted;  -- waits for clean_queues
    INSERT INTO queue VALUES (wanted) ON CONFLICT DO NOTHING;
  END IF;
END $$;
-- )sql"
