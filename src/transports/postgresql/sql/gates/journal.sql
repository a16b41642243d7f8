R"sql(
-- Keeps gates and their entries, and removes those that have expired.

CREATE OR REPLACE FUNCTION keep_gates(kept v1_kept_gate[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  k v1_kept_gate;
BEGIN
  FOREACH k IN ARRAY kept LOOP
    INSERT INTO gate AS g (name, job, owner, expires)
    VALUES (k.gate, k.job, k.owner, CASE WHEN k.owner = '' THEN now + k.keep_ms END)
    ON CONFLICT (name) DO UPDATE SET expires = now + k.keep_ms WHERE g.owner = '' AND g.expires < now + k.keep_ms;
  END LOOP;
END $$;

-- Returns the `ref` of each entry against which an earlier one has won.
CREATE OR REPLACE FUNCTION put_entries(all_entries v1_entry[]) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  g record;
  lost bigint[] := '{}';
BEGIN
  FOR g IN
    SELECT found.place, given.gate, found.sealed, given.entries
    FROM (SELECT e.gate, array_agg(e) AS entries FROM unnest(all_entries) e GROUP BY e.gate) given,
         LATERAL (SELECT ctid AS place, sealed FROM gate WHERE name = given.gate OFFSET 0) found
  LOOP
    -- Of the entries with one key, the first that cannot be replaced wins, or else the last.
    WITH judged AS MATERIALIZED (
      SELECT e.ref, e.key, e.value, e.failed, old.failed AS old_failed,
             CASE WHEN old.failed IS NULL OR old.failed AND NOT g.sealed THEN coalesce(
               min(e.ref) FILTER (WHERE g.sealed OR NOT e.failed) OVER same, max(e.ref) OVER same) ELSE -1 END AS winner
      FROM unnest(g.entries) e
           LEFT JOIN LATERAL (SELECT x.failed FROM entry x WHERE x.gate = g.gate AND x.key = e.key OFFSET 0) old ON true
      WINDOW same AS (PARTITION BY e.key)
    ), stored AS (
      INSERT INTO entry (time, failed, gate, key, value) SELECT now, failed, g.gate, key, value FROM judged WHERE ref = winner
      ON CONFLICT (gate, key) DO UPDATE SET time = now, failed = excluded.failed, value = excluded.value
    ), counted AS (
      UPDATE gate SET (entries, failed) = (
        SELECT gate.entries + count(*) FILTER (WHERE old_failed IS NULL),
               gate.failed + count(*) FILTER (WHERE j.failed) - count(*) FILTER (WHERE old_failed)
        FROM judged j WHERE ref = winner)
      WHERE ctid = g.place)
    SELECT lost || array_agg(ref) INTO lost FROM judged WHERE ref > winner;
  END LOOP;
  RETURN lost;
END $$;

-- The changes up to `finished`. Returns what `put_entries` returns.
CREATE OR REPLACE FUNCTION fill_gates(c v1_gate_changes) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
  lost bigint[] := '{}';
  first v1_entry := c.entries[1];
BEGIN
  PERFORM keep_gates(c.kept);
  IF cardinality(c.entries) > 0 THEN
    lost := put_entries(c.entries);
  END IF;
  IF resets_number(first) THEN  -- a change has only one number
    DELETE FROM entry WHERE gate = first.gate AND key = first.key;
    UPDATE gate SET entries = entries - 1, failed = failed - 1 WHERE name = first.gate;
    DELETE FROM gate WHERE name = first.gate AND entries = 0;
  END IF;
  IF c.sealed <> '{}' THEN
    UPDATE gate SET sealed = true WHERE name = ANY (c.sealed);
  END IF;
  IF c.finished <> '{}' THEN
    UPDATE gate SET expires = now_ms() + 86400000 WHERE name = ANY (c.finished) AND owner = '';
  END IF;
  RETURN lost;
END $$;

-- The short way for the usual change: one new entry in a gate without an owner. Returns false if the key is taken, and
-- has then only kept the gate. A gate stays a little longer than asked, so that few steps change its indexes.
-- It waits only briefly, because an application's transaction may have the key: see telling.sql.
CREATE OR REPLACE FUNCTION put_step(k v1_kept_gate, e v1_entry) RETURNS boolean LANGUAGE plpgsql SET lock_timeout = 100 AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  INSERT INTO gate AS g (name, job, expires, entries) VALUES (k.gate, k.job, now + k.keep_ms + k.keep_ms / 10000, 1)
  ON CONFLICT (name) DO UPDATE SET entries = g.entries + 1,
    expires = CASE WHEN g.owner = '' AND g.expires < now + k.keep_ms THEN excluded.expires ELSE g.expires END;
  INSERT INTO entry (time, failed, gate, key, value) VALUES (now, false, e.gate, e.key, e.value) ON CONFLICT DO NOTHING;
  IF NOT FOUND THEN
    UPDATE gate SET entries = entries - 1 WHERE name = k.gate;
    RETURN false;
  END IF;
  IF EXISTS (SELECT FROM delayed WHERE gate = k.gate AND ticket = '') THEN
    PERFORM let_out(satisfied_at(ARRAY[k.gate]));
  END IF;
  RETURN true;
END $$;

-- One step of v1_clean. Returns true if there may be more. A gate goes when its entries are gone, and then the gates
-- that it owns expire.
CREATE OR REPLACE FUNCTION clean_gates(since bigint, now bigint, step bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  expired bytea[] := ARRAY(
    SELECT name FROM gate WHERE expires BETWEEN since AND now ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED);
  g record;
  removed bigint := 0;
  orphans bigint;
BEGIN
  IF expired <> '{}' THEN
    FOR g IN
      WITH gone AS (
        DELETE FROM entry WHERE ctid = ANY (ARRAY(SELECT ctid FROM entry WHERE gate = ANY (expired) LIMIT step))
        RETURNING gate, failed)
      SELECT gate, count(*) AS entries, count(*) FILTER (WHERE failed) AS failed FROM gone GROUP BY gate
    LOOP
      UPDATE gate SET entries = entries - g.entries, failed = failed - g.failed WHERE name = g.gate;
      removed := removed + g.entries;
    END LOOP;
    expired := ARRAY(SELECT name FROM gate WHERE name = ANY (expired) AND entries = 0);
    UPDATE gate SET expires = since WHERE ctid = ANY (ARRAY(
      SELECT ctid FROM gate WHERE owner = ANY (expired) AND owner <> '' AND expires IS NULL FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS orphans = ROW_COUNT;
    DELETE FROM rest WHERE gate = ANY (expired);
    DELETE FROM gate WHERE name = ANY (expired) AND NOT EXISTS (
      SELECT FROM gate owned WHERE owned.owner = gate.name AND owned.owner <> '' AND owned.expires IS NULL OFFSET 0);
    IF removed = step OR cardinality(expired) = step OR orphans > 0 THEN
      RETURN true;
    END IF;
  END IF;
  -- Fewer, because each may be large.
  DELETE FROM staged WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM staged WHERE expires BETWEEN since AND now ORDER BY expires LIMIT step / 10 FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  RETURN removed = step / 10;
END $$;
-- )sql"
