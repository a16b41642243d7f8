R"sql(
-- What the programs of a broker tell each other: facts, leaders and reports.

CREATE OR REPLACE FUNCTION v1_set_facts(changes v1_fact[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  last bigint := count_up('fact', cardinality(changes));
  change v1_fact;
  forgotten bigint;
BEGIN
  PERFORM commit_durably();
  FOREACH change IN ARRAY changes LOOP
    last := last + 1;
    IF change.removed THEN
      UPDATE fact SET revision = last, value = NULL WHERE name = change.name AND value IS NOT NULL;
    ELSE
      INSERT INTO fact VALUES (change.name, last, change.value)
      ON CONFLICT (name) DO UPDATE SET revision = excluded.revision, value = excluded.value;
    END IF;
  END LOOP;
  -- The last 1,000 removed facts are remembered.
  forgotten := (SELECT revision FROM fact WHERE value IS NULL ORDER BY revision DESC OFFSET 1000 LIMIT 1);
  IF forgotten IS NOT NULL THEN
    DELETE FROM fact WHERE value IS NULL AND revision <= forgotten;
    UPDATE counter SET n = forgotten WHERE name = 'forgotten_fact';
  END IF;
END $$;

-- Creates a queue, and for that of a priority the fact by which workers find it.
CREATE OR REPLACE FUNCTION announce(queue text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  wanted bytea := convert_to('priority/' || queue, 'UTF8');
BEGIN
  IF queue ~ '[.](priority[.](high|low)|over-1mib|strict-order)$' AND NOT EXISTS (SELECT FROM fact WHERE name = wanted AND value IS NOT NULL) THEN
    PERFORM v1_set_facts(ARRAY[(wanted, false, '{}')::v1_fact]);
  END IF;
  PERFORM v1_declare(database_id(), queue);
END $$;

-- The first row has the newest revision, and says whether the others are all facts or only the changes. STABLE gives
-- all queries the same snapshot.
CREATE OR REPLACE FUNCTION v1_facts(after bigint)
RETURNS TABLE (revision bigint, is_all boolean, name bytea, value bytea) LANGUAGE plpgsql STABLE AS $$
DECLARE
  newest bigint := (SELECT c.n FROM counter c WHERE c.name = 'fact');
  since bigint := after;
BEGIN
  revision := newest;
  is_all := after <> newest
    AND (after > newest OR after < (SELECT c.n FROM counter c WHERE c.name = 'forgotten_fact'));
  RETURN NEXT;
  IF is_all THEN
    since := 0;
  END IF;
  RETURN QUERY
  SELECT f.revision, is_all, f.name, f.value FROM fact f
  WHERE f.revision > since AND (f.value IS NOT NULL OR NOT is_all) ORDER BY f.revision;
END $$;

-- Whether `me` leads for the next `keep_ms`.
CREATE OR REPLACE FUNCTION v1_lead(me bigint, wanted bytea, keep_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  IF EXISTS (SELECT FROM leader WHERE role = wanted AND owner <> me AND expires > now) THEN
    RETURN false;
  END IF;
  PERFORM commit_durably();
  INSERT INTO leader AS old VALUES (wanted, me, now + keep_ms)
  ON CONFLICT (role) DO UPDATE SET owner = me, expires = now + keep_ms WHERE old.owner = me OR old.expires <= now;
  RETURN FOUND;
END $$;

-- Before a long statement: the caller keeps its messages and its roles for so much longer, or until it renews them.
CREATE OR REPLACE FUNCTION v1_stay_alive(me bigint, longer_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM commit_quickly();
  UPDATE owner SET beat = now_ms() + longer_ms, missed = NULL WHERE owner = me;
  UPDATE leader SET expires = greatest(expires, now_ms() + longer_ms) WHERE owner = me AND expires > now_ms();
END $$;

CREATE OR REPLACE FUNCTION v1_stop_leading(me bigint, wanted bytea) RETURNS void LANGUAGE sql AS $$
  SELECT commit_quickly();
  DELETE FROM leader WHERE role = wanted AND owner = me;
$$;

CREATE OR REPLACE FUNCTION v1_report(its_kind bytea, its_id bytea, keep_ms bigint, its_body bytea)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  PERFORM commit_quickly();
  INSERT INTO report VALUES (its_kind, its_id, now, now + keep_ms, its_body)
  ON CONFLICT (kind, id) DO UPDATE SET time = now, expires = excluded.expires, body = excluded.body;
  DELETE FROM report WHERE its_kind = 'worker' AND kind = 'reporter' AND id = its_id;
END $$;

-- Until the worker's next report, its heartbeat renews the last one.
CREATE OR REPLACE FUNCTION v1_keep_report(me bigint, its_id bytea) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM commit_quickly();
  INSERT INTO report VALUES ('reporter', its_id, 0, 0, me::text::bytea) ON CONFLICT DO NOTHING;
END $$;

CREATE OR REPLACE VIEW renewed_report AS
SELECT r.kind, r.id, greatest(r.time, o.beat) AS time, r.expires + greatest(o.beat - r.time, 0) AS expires, r.body, o.beat
FROM report r LEFT JOIN LATERAL (
  SELECT beat FROM owner WHERE r.kind = 'worker'
    AND owner = (SELECT encode(body, 'escape')::bigint FROM report WHERE kind = 'reporter' AND id = r.id) OFFSET 0) o ON true;

-- An empty id means all reports of the kind.
CREATE OR REPLACE FUNCTION v1_reports(its_kind bytea, its_id bytea)
RETURNS TABLE (id bytea, reported_at bigint, body bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  IF its_kind = 'transaction' AND its_id = '' THEN
    -- The open transactions of others that may have stored messages.
    RETURN QUERY SELECT DISTINCT l.virtualtransaction::bytea, now, 'in progress'::bytea FROM pg_locks l
                 WHERE l.relation = 'body'::regclass AND l.mode = 'RowExclusiveLock' AND l.pid IS DISTINCT FROM pg_backend_pid()
                   AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database());
  ELSIF its_kind = 'transaction' THEN
    -- What became of a v1_publish_in_transaction: 'in progress', 'committed' or 'aborted'; nothing if it is too old.
    RETURN QUERY SELECT its_id, now, state::bytea FROM pg_xact_status(encode(its_id, 'escape')::xid8) state
                 WHERE state IS NOT NULL;
  ELSIF its_id = '' THEN
    RETURN QUERY SELECT r.id, r.time, r.body FROM renewed_report r WHERE r.kind = its_kind AND r.expires + 0 > now ORDER BY r.id;
  ELSE
    RETURN QUERY SELECT r.id, r.time, r.body FROM renewed_report r WHERE r.kind = its_kind AND r.id = its_id AND r.expires + 0 > now;
  END IF;
END $$;
-- )sql"
