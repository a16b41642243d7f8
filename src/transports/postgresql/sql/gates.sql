R"sql(
-- Changes gates, as src/message/gates.hpp says. parking.sql has the messages that wait there.
--
-- A transaction takes its locks in this order, so that none can deadlock:
--
--   1. that of cancellations: `cancel` alone, and shared by all that park, let children out, or purge;
--   2. all its gates, by name. A gate's lock covers its entries, its permits, and the messages that are parked there;
--   3. messages and keys.
--
-- Two skip this, because they never wait for a gate: v1_look moves a parked message whose time has come, and v1_clean
-- skips locked gates. A purge locks messages that are not parked before its gates: only `cancel` would wait for them.
-- No application's transaction holds the first two locks, so a transport waits longer for them than for others.

-- Unlike the lock of a row, this one is fair: jobs that are parked all the time cannot keep a cancellation waiting.
CREATE OR REPLACE FUNCTION lock_cancellations(is_shared boolean) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
BEGIN
  IF is_shared THEN
    PERFORM pg_advisory_xact_lock_shared('cancelled'::regclass::oid::int, 0);
  ELSE
    PERFORM pg_advisory_xact_lock('cancelled'::regclass::oid::int, 0);
  END IF;
END $$;

-- Also locks names that have no gate, or a message could be parked while its gate is created and filled: others wait for
-- the transaction that has inserted a row, even if it has deleted the row again.
CREATE OR REPLACE FUNCTION lock_gates(names bytea[]) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
  missing tid[];
BEGIN
  WITH added AS (
    INSERT INTO gate (name) SELECT DISTINCT n FROM unnest(names) n WHERE n IS NOT NULL ORDER BY n
    ON CONFLICT (name) DO UPDATE SET sealed = true WHERE false
    RETURNING ctid)
  SELECT array_agg(ctid) INTO missing FROM added;
  IF missing IS NOT NULL THEN
    DELETE FROM gate WHERE ctid = ANY (missing);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION lock_for(c v1_gate_changes, o v1_opening) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF cardinality(c.parked) > 0 OR o.of_group IS NOT NULL THEN
    PERFORM lock_cancellations(true);
  END IF;
  PERFORM lock_gates(c.sealed || c.finished || ARRAY[(o.step[1]).gate, (o.ends[1]).gate] || ARRAY(
    SELECT gate FROM unnest(c.kept) UNION SELECT gate FROM unnest(c.entries)
    UNION SELECT gate FROM unnest(c.returned) UNION SELECT gate FROM unnest(c.parkings)
    UNION SELECT (unnest(permits_in(headers))).gate FROM unnest(c.parkings, c.parked) WHERE ticket = ''));
END $$;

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
  IF first.value = '' AND position('numbers '::bytea IN first.gate) = 1 THEN  -- a change has only one number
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

-- Puts the ends of children, whose gates are locked, and lets their parents out.
CREATE OR REPLACE FUNCTION put_ends(ends v1_entry[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM put_entries(ends);
  PERFORM let_out(satisfied_at(ARRAY(SELECT DISTINCT gate FROM unnest(ends))));
END $$;

CREATE OR REPLACE FUNCTION was_cancelled(its_job bytea, since bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (SELECT FROM cancelled WHERE id = its_job AND time >= since);
END $$;

-- Returns the number of an `opening_status`, and for `id_taken` the child's id.
CREATE OR REPLACE FUNCTION open_group(o v1_opening, OUT status bigint, OUT taken_id bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  staged_messages bigint;
  keys bigint;
  claimed bigint;
  s staged;
  messages v1_message[] := '{}';
  results v1_result[] := '{}';
  bytes bigint := 0;
BEGIN
  -- The locks keep v1_clean away.
  SELECT count(*), count(*) FILTER (WHERE key <> '') INTO staged_messages, keys
  FROM (SELECT key FROM staged WHERE of_group = o.of_group FOR UPDATE) locked;
  status := CASE
    WHEN EXISTS (SELECT FROM entry WHERE gate = (o.step[1]).gate AND key = (o.step[1]).key) THEN 1
    WHEN was_cancelled((o.ends[1]).job, o.since) THEN 2
    WHEN staged_messages <> o.messages THEN 3 ELSE 0 END;
  IF status <> 0 THEN
    RETURN;
  END IF;
  IF keys > 0 THEN
    SELECT job INTO taken_id FROM (
      SELECT number, key, job, row_number() OVER (PARTITION BY key ORDER BY number) AS nth
      FROM staged WHERE of_group = o.of_group AND key <> '') k
    WHERE nth > 1 OR EXISTS (SELECT FROM once WHERE once.key = k.key AND once.expires + 0 > now OFFSET 0)
    ORDER BY number LIMIT 1;
    IF FOUND THEN
      status := 4;
      RETURN;
    END IF;
    INSERT INTO once AS old
    SELECT key, o.claim_prefix || job, now + key_ms FROM staged WHERE of_group = o.of_group AND key <> '' ORDER BY key
    ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires WHERE old.expires <= now;
    GET DIAGNOSTICS claimed = ROW_COUNT;
    IF claimed < keys THEN  -- the transport tries again, and then finds which
      RAISE 'another job has just taken the id of a child' USING ERRCODE = 'serialization_failure';
    END IF;
  END IF;

  PERFORM put_entries(o.step), keep_gates(o.ends);
  UPDATE gate SET most = o.children WHERE name = (o.ends[1]).gate;
  FOR s IN SELECT * FROM staged WHERE of_group = o.of_group ORDER BY number LOOP
    messages := messages || s.message[1];
    IF cardinality(s.restarted) > 0 THEN
      results := results || s.restarted[1];
    END IF;
    bytes := bytes + octet_length((s.message[1]).data) + 1000;
    CONTINUE WHEN bytes < 1 << 20;
    PERFORM store_results(results), store_messages(messages), wake_queues(ARRAY(SELECT queue FROM unnest(messages)));
    SELECT '{}', '{}', 0 INTO messages, results, bytes;
  END LOOP;
  PERFORM store_results(results), store_messages(messages), wake_queues(ARRAY(SELECT queue FROM unnest(messages)));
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

-- `changes` has one element, and `openings` at most one. The first row has the outcome of the opening, and each other
-- the `ref` of an entry that has lost. Values are not returned: the server would wait with its locks for a stopped
-- program to read them.
CREATE OR REPLACE FUNCTION v1_change_gates(changes v1_gate_changes[], to_stage v1_staged[], openings v1_opening[])
RETURNS TABLE (answer bigint, taken_id bytea) LANGUAGE plpgsql AS $$
DECLARE
  c v1_gate_changes := changes[1];
  o v1_opening := openings[1];
  lost bigint[];
BEGIN
  PERFORM commit_durably();
  IF cardinality(c.kept) = 1 AND cardinality(c.entries) = 1 AND o.of_group IS NULL
     AND cardinality(to_stage) + cardinality(c.sealed || c.finished) + cardinality(c.returned) + cardinality(c.parked) = 0
     AND (c.kept[1]).gate = (c.entries[1]).gate AND (c.kept[1]).owner = '' AND NOT (c.entries[1]).failed THEN
    IF put_step(c.kept[1], c.entries[1]) THEN
      RETURN NEXT;
      RETURN;
    END IF;
  END IF;
  PERFORM lock_for(c, o);
  lost := fill_gates(c);
  IF cardinality(to_stage) > 0 THEN
    INSERT INTO staged SELECT now_ms() + 86400000, * FROM unnest(to_stage) ON CONFLICT DO NOTHING;
  END IF;
  IF o.of_group IS NOT NULL THEN
    SELECT * INTO answer, taken_id FROM open_group(o);
    DELETE FROM staged WHERE of_group = o.of_group;
    c.entries := c.entries || o.step;
  END IF;
  PERFORM move_messages(c);
  RETURN NEXT;
  RETURN QUERY SELECT unnest(lost), NULL::bytea;
END $$;

-- One step of v1_clean. Returns true if there may be more. A gate goes when its entries are gone, and then the gates
-- that it owns expire.
CREATE OR REPLACE FUNCTION clean_gates(now bigint, step bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  expired bytea[] := ARRAY(SELECT name FROM gate WHERE expires <= now ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED);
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
    UPDATE gate SET expires = 0 WHERE ctid = ANY (ARRAY(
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
    SELECT ctid FROM staged WHERE expires <= now ORDER BY expires LIMIT step / 10 FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  RETURN removed = step / 10;
END $$;
-- )sql"
