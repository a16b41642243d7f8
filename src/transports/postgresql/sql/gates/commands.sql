R"sql(
-- Changes gates by the rules of src/gates/, whose files have the same names as those here.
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
    UNION SELECT (unnest(permits_in(headers))).gate FROM unnest(c.parkings, c.parked) WHERE ticket = '' OR is_variant(ref)));
END $$;

-- The changes from `returned` on, and then all that may leave.
CREATE OR REPLACE FUNCTION move_messages(c v1_gate_changes) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  leaving tid[];
  waiting v1_limit_change[];
BEGIN
  IF cardinality(c.parked) > 0 THEN
    IF cardinality(c.parked) > 1 THEN
      IF EXISTS (SELECT FROM unnest(c.parked) WHERE is_variant(ref)) THEN
        c := admit(c);
      END IF;
    END IF;
    SELECT * INTO leaving, waiting FROM park(c);
  END IF;
  IF cardinality(c.entries) > 0 THEN
    leaving := leaving || satisfied_at(ARRAY(SELECT DISTINCT gate FROM unnest(c.entries)));
  END IF;
  IF cardinality(c.returned || waiting) > 0 THEN
    leaving := leaving || change_limits(c.returned || waiting);
  END IF;
  PERFORM let_out(leaving);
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
-- )sql"
