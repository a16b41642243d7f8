R"sql(
-- Parks messages at gates, and lets them out. All need the locks of commands.sql.
--
-- A parked message is a row of `delayed`. Functions that find messages which may leave lock their rows, and return them
-- for `let_out`.

CREATE OR REPLACE FUNCTION was_cancelled(its_job bytea, since bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (SELECT FROM cancelled WHERE id = its_job AND time >= since);
END $$;

CREATE OR REPLACE FUNCTION is_met(its_gate bytea, wanted bigint, from_key bytea, to_key bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN wanted > 0 AND coalesce((SELECT entries >= wanted FROM gate WHERE name = its_gate), is_kind(its_gate, 'ends'))
      OR from_key < to_key AND EXISTS (SELECT FROM entry WHERE gate = its_gate AND key >= from_key AND key < to_key);
END $$;

CREATE OR REPLACE FUNCTION satisfied_at(names bytea[]) RETURNS tid[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN ARRAY(
    SELECT ctid FROM delayed WHERE gate = ANY (names) AND ticket = '' AND is_met(gate, entries, from_key, to_key) FOR UPDATE);
END $$;

CREATE OR REPLACE FUNCTION let_out(leaving tid[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  filled text[];
BEGIN
  IF cardinality(leaving) > 0 THEN
    WITH gone AS (DELETE FROM delayed WHERE ctid = ANY (leaving) RETURNING queue, msg, jobs, bytes),
         bodies AS (UPDATE body SET due = least(due, now) WHERE msg = ANY (ARRAY(SELECT msg FROM gone))),
         added AS (
           INSERT INTO ready (queue, seq, msg, jobs, bytes)
           SELECT queue, nextval('numbers'), msg, jobs, bytes FROM (SELECT * FROM gone ORDER BY msg) in_order)
    SELECT array_agg(queue) INTO filled FROM gone;
    PERFORM wake_queues(filled);
  END IF;
END $$;

-- Whether an earlier call has parked this job at this gate. A permit that is being `returned` does not count.
CREATE OR REPLACE FUNCTION is_there(
  its_job bytea, its_since bigint, its_gate bytea, its_ticket bytea, returned v1_limit_change[], now bigint)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (
      SELECT FROM (SELECT gate, since, ticket, due FROM delayed WHERE job = its_job OFFSET 0) d
      WHERE gate = its_gate AND since = its_since AND ticket = its_ticket AND due > now)
    OR its_ticket <> '' AND EXISTS (SELECT FROM permit WHERE gate = its_gate AND ticket = its_ticket)
      AND NOT EXISTS (SELECT FROM unnest(returned) r WHERE r.gate = its_gate AND r.ticket = its_ticket);
END $$;

-- Returns the messages that leave immediately, and the changes of limits. Ignores a message whose id is already in its
-- queue.
CREATE OR REPLACE FUNCTION park(c v1_gate_changes, OUT leaving tid[], OUT waiting v1_limit_change[])
LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  day CONSTANT bigint := 86400000;
  k record;
BEGIN
  WITH given AS MATERIALIZED (
    -- A worker whose clock is behind would otherwise park the job again and again.
    SELECT p.*, nextval('numbers') AS msg,
           CASE WHEN p.ticket <> '' THEN never_due() WHEN p.due <= now THEN now + p.left_ms ELSE p.due END AS latest,
           was_cancelled(p.parked_job, p.since)
             OR p.ticket = '' AND (p.due <= now AND p.left_ms <= 0 OR is_met(p.gate, p.entries, p.from_key, p.to_key)) AS leaves
    FROM unnest(c.parkings, c.parked) p
    WHERE NOT is_there(p.parked_job, p.since, p.gate, p.ticket, c.returned, now)
  ), repeated AS (
    SELECT msg FROM (
      SELECT msg, min(msg) FILTER (WHERE NOT leaves) OVER (PARTITION BY parked_job, since, gate, ticket) AS first
      FROM given) same
    WHERE msg > first
  ), added AS (
    INSERT INTO body (msg, stored, due, jobs, priority, queue, id, reply, key, job, headers, data)
    SELECT msg, now, latest, jobs, priority, queue, id, reply, CASE until WHEN 'window' THEN '' ELSE key END, job,
           headers, data
    FROM given WHERE msg NOT IN (SELECT msg FROM repeated)
    ON CONFLICT (id, queue) DO NOTHING
    RETURNING msg
  ), fresh AS (
    SELECT * FROM given WHERE (msg IN (SELECT msg FROM added)) IS TRUE  -- a hash table, whatever the planner expects
  ), stored AS (
    INSERT INTO delayed (due, msg, jobs, bytes, queue, parked, job, since, gate, entries, from_key, to_key, ticket)
    SELECT latest, msg, jobs, octet_length(data), queue, true, parked_job, since, gate, entries, from_key, to_key,
           CASE WHEN NOT leaves THEN ticket END
    FROM fresh
    RETURNING ctid, ticket)
  SELECT ARRAY(SELECT ctid FROM stored WHERE ticket IS NULL),
         ARRAY(SELECT (gate, NULL, most, 0, 1, msg)::v1_limit_change FROM fresh WHERE ticket <> '' AND NOT leaves ORDER BY msg)
  INTO leaving, waiting;

  -- Whoever has locked such a key is about to remove or replace it.
  FOR k IN SELECT key, job, least(due, now + 366 * day) + day AS stays FROM unnest(c.parked) WHERE until <> 'window' LOOP
    UPDATE once SET expires = k.stays WHERE ctid = (
      SELECT ctid FROM once WHERE key = k.key AND names_job(value, k.job) AND expires + 0 < k.stays
      FOR NO KEY UPDATE SKIP LOCKED);
  END LOOP;
  IF EXISTS (SELECT FROM unnest(c.parkings) WHERE ticket = '' AND gate <> '') THEN
    -- The permits that only a dropped copy of a job had.
    waiting := waiting || ARRAY(
      SELECT held FROM unnest(c.parkings, c.parked) p, unnest(permits_in(CASE p.ticket WHEN '' THEN p.headers END)) held
      WHERE CASE WHEN EXISTS (SELECT FROM body b WHERE b.id = p.id AND b.queue = p.queue OFFSET 0) THEN false
            ELSE held <> ALL (permits_of(ARRAY(SELECT d.msg FROM delayed d WHERE d.job = p.parked_job))) END);
    PERFORM wake_queue('!due');
  END IF;
END $$;

-- The parked messages that these cancellations concern, each with the index of its cancellation, from 0.
CREATE OR REPLACE FUNCTION parked_of(cancellations v1_cancellation[])
RETURNS TABLE (nth bigint, place tid, its_gate bytea, its_ticket bytea, its_reply bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT c.ordinality - 1, d.ctid, d.gate, d.ticket, (SELECT reply FROM body WHERE msg = d.msg)
  FROM unnest(cancellations) WITH ORDINALITY c,
       LATERAL (SELECT ctid, gate, ticket, msg FROM delayed WHERE job = c.id AND since <= c.time AND due + 0 > now OFFSET 0) d;
END $$;

-- Lets cancelled jobs leave their gates. Returns the index of each one's cancellation, and its reply address.
CREATE OR REPLACE FUNCTION unpark(cancellations v1_cancellation[]) RETURNS TABLE (nth bigint, reply bytea)
LANGUAGE plpgsql AS $$
DECLARE
  p record;
  leaving tid[] := '{}';
  changes v1_limit_change[] := '{}';
BEGIN
  FOR p IN SELECT * FROM parked_of(cancellations) LOOP
    PERFORM FROM delayed WHERE ctid = p.place FOR UPDATE;
    CONTINUE WHEN NOT FOUND OR p.place = ANY (leaving);
    leaving := leaving || p.place;
    IF p.its_ticket <> '' THEN
      changes := changes || (p.its_gate, NULL, 0, 0, -1, 0)::v1_limit_change;
    END IF;
    nth := p.nth;
    reply := p.its_reply;
    RETURN NEXT;
  END LOOP;
  PERFORM let_out(leaving);
  PERFORM let_out(change_limits(changes));
END $$;
-- )sql"
