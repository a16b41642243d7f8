R"sql(
-- Counts and lists of queues, messages, dead jobs and gates. An empty queue name means all queues.

CREATE OR REPLACE FUNCTION queue_names(wanted text) RETURNS SETOF text LANGUAGE sql STABLE AS $$
  SELECT name FROM queue WHERE name = wanted UNION ALL SELECT name FROM queue WHERE wanted = ''
$$;

-- As transport::glance. Messages of an owner that seems dead count as ready, because they are about to return.
CREATE OR REPLACE FUNCTION v1_glance(wanted text) RETURNS TABLE (name text, has_ready boolean, consumers bigint)
LANGUAGE plpgsql AS $$
DECLARE
  gone bigint[] := ARRAY(SELECT o.owner FROM owner o WHERE o.session <> 0 AND NOT is_alive(o));
  returning_to text[] := ARRAY(SELECT DISTINCT queue FROM leased WHERE gone <> '{}' AND owner = ANY (gone));
  subscribed jsonb := (SELECT jsonb_object_agg(c.name, c.consumers) FROM consumers_of(nullif(wanted, '')) c);
  heads jsonb;
  heads_seen pg_snapshot;
BEGIN
  -- Behind an old snapshot, an empty queue still has all its deleted rows: see expiring.sql.
  SELECT places, places_seen INTO heads, heads_seen FROM cleaning WHERE swept_on = server_id() AND time > now_ms() - 60000;
  RETURN QUERY
  SELECT q, q = ANY (returning_to)
            OR (SELECT seq FROM ready WHERE queue = q AND seq >= CASE WHEN heads_seen IS NULL THEN 0 ELSE (heads -> q)::bigint END
                ORDER BY seq DESC LIMIT 1) IS NOT NULL
            OR heads_seen IS NOT NULL AND q = ANY (ARRAY(SELECT DISTINCT queue FROM ready_since(heads_seen))),
         coalesce(subscribed -> q, '0')::bigint
  FROM queue_names(wanted) q ORDER BY q COLLATE "C";
END $$;

-- Stops counting each kind at `most` rows. A parked message whose time has come counts as ready.
CREATE OR REPLACE FUNCTION v1_stats(wanted text, most bigint)
RETURNS TABLE (
  name text, ready bigint, ready_jobs bigint, delayed bigint, at_gates bigint, running bigint, dead bigint,
  consumers bigint)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  now bigint := now_ms();
  subscribed jsonb := (SELECT jsonb_object_agg(c.name, c.consumers) FROM consumers_of(nullif(wanted, '')) c);
  leases jsonb := (SELECT jsonb_object_agg(l.queue, l.count) FROM (SELECT queue, count(*) FROM leased GROUP BY queue) l);
  heads jsonb;
BEGIN
  -- As in v1_glance. Null: any row may be there.
  SELECT coalesce((next_places(c)).places, '{}') INTO heads FROM cleaning c
  WHERE places_seen IS NOT NULL AND swept_on = server_id() AND time > now - 60000;
  RETURN QUERY
  SELECT q, waiting.messages + gated.overdue, waiting.jobs + gated.overdue,
         (SELECT count(*) FROM (SELECT FROM delayed WHERE queue = q AND NOT parked LIMIT most) counted),
         CASE gated.messages WHEN most THEN most ELSE gated.messages - gated.overdue END,
         coalesce(leases -> q, '0')::bigint,
         (SELECT count(*) FROM (SELECT FROM dead WHERE queue = q LIMIT most) counted),
         coalesce(subscribed -> q, '0')::bigint
  FROM queue_names(wanted) q, LATERAL (
    SELECT count(*) AS messages, coalesce(sum(jobs), 0)::bigint AS jobs
    FROM (SELECT jobs FROM ready WHERE queue = q AND seq >= CASE WHEN heads IS NULL THEN 0 ELSE (heads -> q)::bigint END
          ORDER BY seq DESC LIMIT most) counted) waiting, LATERAL (
    SELECT count(*) AS messages, count(*) FILTER (WHERE due <= now) AS overdue
    FROM (SELECT due FROM delayed WHERE queue = q AND parked ORDER BY queue DESC, msg DESC LIMIT most) counted) gated
  ORDER BY q COLLATE "C";
END $$;

-- As v1_stats, with the jobs in delayed and in running messages. Delayed jobs whose time has come count as ready.
CREATE OR REPLACE FUNCTION v1_job_stats(wanted text, most bigint)
RETURNS TABLE (
  name text, ready bigint, ready_jobs bigint, delayed bigint, at_gates bigint, running bigint, dead bigint,
  consumers bigint, delayed_jobs bigint, held_jobs bigint)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  held jsonb := (SELECT jsonb_object_agg(l.queue, l.sum) FROM (SELECT queue, sum(jobs) FROM leased GROUP BY queue) l);
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT s.name, s.ready, s.ready_jobs + later.overdue, s.delayed, s.at_gates, s.running, s.dead, s.consumers,
         later.jobs - later.overdue, coalesce(held -> s.name, '0')::bigint
  FROM v1_stats(wanted, most) s, LATERAL (
    SELECT coalesce(sum(jobs), 0)::bigint AS jobs, coalesce(sum(jobs) FILTER (WHERE due <= now), 0)::bigint AS overdue
    FROM (SELECT jobs, due FROM delayed WHERE s.delayed > 0 AND queue = s.name AND NOT parked
          ORDER BY queue, due, msg LIMIT most) counted) later;
END $$;

-- The messages in a state behind a cursor. `place` is the due time of a delayed message, and otherwise its `seq`.
-- A parked message whose time has come is among the delayed ones, until a worker moves it.
CREATE OR REPLACE FUNCTION v1_browse(wanted text, state text, after_place bigint, after_msg bigint, most bigint)
RETURNS TABLE (place bigint, its_msg bigint, its_bytes bigint) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  IF state = 'delayed' THEN
    RETURN QUERY
    (SELECT due, msg, bytes FROM delayed
     WHERE queue = wanted AND NOT parked AND (queue, due, msg) > (wanted, after_place, after_msg) ORDER BY queue, due, msg LIMIT most)
    UNION ALL
    (SELECT due, msg, bytes FROM delayed
     WHERE (due, msg) > (after_place, after_msg) AND due <= now AND parked AND queue || '' = wanted ORDER BY due, msg LIMIT most)
    ORDER BY 1, 2 LIMIT most;
  ELSIF state = 'ready' THEN
    RETURN QUERY SELECT seq, msg, bytes FROM ready WHERE queue = wanted AND seq > after_place ORDER BY seq LIMIT most;
  ELSE
    RETURN QUERY SELECT seq, msg, bytes FROM leased WHERE queue = wanted AND seq > after_place ORDER BY seq LIMIT most;
  END IF;
END $$;

-- Searches up to 10,000 messages or 64 MiB for one that contains `line`: a job that was retried, replayed or returned.
-- The newest ready messages come first. `more`: not all messages were searched.
CREATE OR REPLACE FUNCTION seek_line(wanted text, state text, line bytea, OUT message bigint, OUT more boolean)
LANGUAGE plpgsql AS $$
DECLARE
  most CONSTANT bigint := 10000;
  msgs bigint[];
BEGIN
  WITH candidate AS (
    (SELECT msg, bytes FROM ready WHERE state = 'ready' AND queue = wanted ORDER BY seq DESC LIMIT most + 1)
    UNION ALL
    SELECT its_msg, its_bytes FROM v1_browse(wanted, state, -1, -1, most + 1) WHERE state <> 'ready'
  ), summed AS (
    SELECT msg, row_number() OVER () <= most AND sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes <= 64 << 20 AS fits
    FROM candidate)
  SELECT array_agg(msg) FILTER (WHERE fits), coalesce(bool_or(NOT fits), false) INTO msgs, more FROM summed;
  SELECT m INTO message FROM unnest(msgs) m WHERE (SELECT position(line IN data) > 0 FROM body WHERE msg = m) LIMIT 1;
  more := more AND message IS NULL;
END $$;

-- The message in a state with this id, or else with `line` (if not empty) in its body. `message` is null if there is
-- none. The other values are those of `browsed_message`.
CREATE OR REPLACE FUNCTION v1_find(
  wanted text, state text, its_id bytea, line bytea, counts boolean, OUT message bigint, OUT more boolean,
  OUT jobs_before bigint, OUT more_before boolean, OUT holder_pid bigint, OUT holder_name bytea, OUT holder_gone boolean)
LANGUAGE plpgsql AS $$
DECLARE
  most CONSTANT bigint := 100000;
  place bigint;
BEGIN
  SELECT b.msg INTO message FROM body b WHERE b.id = its_id AND b.queue = wanted AND state = CASE
    WHEN (SELECT true FROM leased WHERE msg = b.msg) THEN 'running' WHEN b.due <= now_ms() THEN 'ready'
    WHEN (SELECT parked FROM delayed WHERE due = b.due AND msg = b.msg) THEN 'parked' ELSE 'delayed' END;
  IF message IS NULL AND line <> '' THEN
    SELECT * INTO message, more FROM seek_line(wanted, state, line);
  END IF;
  IF state = 'running' THEN
    SELECT o.pid, o.name, o.session <> 0 AND NOT is_alive(o) INTO holder_pid, holder_name, holder_gone
    FROM owner o WHERE o.owner = (SELECT l.owner FROM leased l WHERE l.msg = message);
  ELSIF state = 'ready' AND counts THEN
    place := place_of(wanted, message);
    SELECT coalesce(sum(jobs), 0), count(*) = most INTO jobs_before, more_before
    FROM (SELECT jobs FROM ready WHERE queue = wanted AND seq < place ORDER BY seq DESC LIMIT most) in_front
    HAVING place IS NOT NULL;
  END IF;
END $$;

-- The parked messages of a queue behind the number `after`, or those of the job `its_job` unless that is empty.
CREATE OR REPLACE FUNCTION v1_parked(wanted text, its_job bytea, after bigint, most bigint, counts boolean)
RETURNS TABLE (
  its_msg bigint, its_bytes bigint, its_gate bytea, its_entries bigint, its_from bytea, its_to bytea, jobs_before bigint,
  more_before boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  counted CONSTANT bigint := 100000;
  now bigint := now_ms();
BEGIN
  IF its_job = '' THEN
    RETURN QUERY
    SELECT msg, bytes, gate, entries, from_key, to_key, NULL::bigint, false FROM delayed
    WHERE queue = wanted AND parked AND msg > after AND due + 0 > now ORDER BY queue, msg LIMIT most;
    RETURN;
  END IF;
  RETURN QUERY
  SELECT d.msg, d.bytes, d.gate, d.entries, d.from_key, d.to_key, before.jobs, before.jobs = counted
  FROM (SELECT * FROM delayed WHERE job = its_job OFFSET 0) d, LATERAL (
    SELECT CASE WHEN counts AND d.ticket <> '' THEN (SELECT count(*) FROM (
      (SELECT FROM delayed w WHERE d.entries = 0 AND w.gate = d.gate AND w.ticket <> '' AND w.msg < d.msg
         AND w.msg >= (SELECT first_waiting FROM gate WHERE name = d.gate)
       ORDER BY w.gate, w.msg LIMIT counted)
      UNION ALL
      (SELECT FROM delayed w WHERE w.gate = d.gate AND w.ticket <> '' AND w.entries > 0
         AND CASE d.entries WHEN 0 THEN w.msg > d.msg ELSE w.msg < d.msg END
       ORDER BY w.gate, w.entries, w.msg LIMIT counted)
      LIMIT counted) in_front) END AS jobs OFFSET 0) before
  WHERE wanted IN ('', d.queue) AND d.msg > after AND d.due > now ORDER BY d.msg LIMIT most;
END $$;

-- As gate_store::read_gates. A gate has a row for each holder that is listed, and at least one.
CREATE OR REPLACE FUNCTION v1_gates(names bytea[], jobs bytea[], prefix bytea, after bytea, page bigint, holders bigint)
RETURNS TABLE (
  name bytea, job bytea, owner bytea, entries bigint, failed bigint, sealed boolean, most bigint, held bigint,
  waiting bigint, ticket bytea, holder_job bytea, holder_queue text, since bigint)
LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN QUERY
  SELECT g.name, g.job, g.owner, g.entries, g.failed, g.sealed, g.most, g.held, g.waiting, h.ticket, h.job,
         h.queue::text, h.since
  FROM (
    SELECT * FROM gate x WHERE x.name = ANY (names)
    UNION SELECT * FROM gate x WHERE x.job = ANY (jobs) AND x.job <> ''
    UNION SELECT * FROM (
      SELECT * FROM gate x WHERE prefix <> '' AND x.name >= prefix AND x.name > after ORDER BY x.name LIMIT page) next
    WHERE substr(next.name, 1, length(prefix)) = prefix
  ) g LEFT JOIN LATERAL (
    SELECT * FROM permit p WHERE p.gate = g.name AND g.held > 0 ORDER BY p.since, p.ticket LIMIT holders) h ON true
  ORDER BY g.name, h.since, h.ticket;
END $$;

-- For place_at_gate: the oldest messages that wait for a permit, summed up by their kind, and the gate's `permit_order`.
CREATE OR REPLACE FUNCTION v1_place_at_gate(its_gate bytea, its_msg bigint, counted bigint)
RETURNS TABLE (is_ahead bigint, priority bytea, later bigint, messages bigint, cost bigint, state bigint)
LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN QUERY
  SELECT w.entries, w.to_key, sign(w.msg - its_msg)::bigint, count(*), sum(cost_in(w.from_key))::bigint, g.permit_order::bigint
  FROM gate g, LATERAL (
    SELECT d.entries, d.to_key, d.msg, d.from_key FROM delayed d
    WHERE d.gate = its_gate AND d.ticket <> '' AND d.msg >= g.first_waiting ORDER BY d.gate, d.msg LIMIT counted) w
  WHERE g.name = its_gate GROUP BY 1, 2, 3, 6;
END $$;

-- As v1_gates, with the id of the oldest message that waits for a permit.
CREATE OR REPLACE FUNCTION v1_gates_with_oldest(
  names bytea[], jobs bytea[], prefix bytea, after bytea, page bigint, holders bigint)
RETURNS TABLE (
  name bytea, job bytea, owner bytea, entries bigint, failed bigint, sealed boolean, most bigint, held bigint,
  waiting bigint, ticket bytea, holder_job bytea, holder_queue text, since bigint, oldest bytea)
LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN QUERY
  SELECT g.*, CASE WHEN g.waiting > 0 THEN (SELECT b.id FROM body b WHERE b.msg = (
    SELECT d.msg FROM delayed d
    WHERE d.gate = g.name AND d.ticket <> '' AND d.msg >= (SELECT x.first_waiting FROM gate x WHERE x.name = g.name)
    ORDER BY d.gate, d.msg LIMIT 1)) END
  FROM v1_gates(names, jobs, prefix, after, page, holders) g;
END $$;

-- As v1_gates_with_oldest, for a gate_choice up to `waiting`. The first row of each gate also has the counts of
-- its holders, and the id of the first message whose permit begins later.
CREATE OR REPLACE FUNCTION v1_limit_gates(
  names bytea[], jobs bytea[], prefix bytea, after bytea, page bigint, holders bigint, choice bigint)
RETURNS TABLE (
  name bytea, job bytea, owner bytea, entries bigint, failed bigint, sealed boolean, most bigint, held bigint,
  waiting bigint, ticket bytea, holder_job bytea, holder_queue text, since bigint, oldest bytea, is_first boolean,
  running bigint, planned bigint, first_planned bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  IF choice > 0 AND prefix <> '' THEN
    names := names || ARRAY(
      SELECT x.name FROM gate x
      WHERE x.name >= prefix AND x.name > after AND x.name < prefix || decode('ff', 'hex') AND (
        x.waiting > 0 OR x.held > 0 AND (choice = 1 OR (SELECT true FROM permit p WHERE p.gate = x.name AND p.since > now LIMIT 1)))
      ORDER BY x.name LIMIT page);
    prefix := '';
  END IF;
  RETURN QUERY
  SELECT g.*, c.running, c.planned, CASE WHEN c.planned > 0 THEN (SELECT b.id FROM body b WHERE b.msg = (
    SELECT d.msg FROM delayed d WHERE d.gate || '' = g.name AND d.job = (
      SELECT p.job FROM permit p WHERE p.gate = g.name AND p.since > now ORDER BY p.since, p.ticket LIMIT 1) LIMIT 1)) END
  FROM (SELECT f.*, f.name IS DISTINCT FROM lag(f.name) OVER () AS is_first
        FROM v1_gates_with_oldest(names, jobs, prefix, after, page, holders) f) g, LATERAL (
    SELECT count(*) FILTER (WHERE p.since <= now) AS running, count(*) FILTER (WHERE p.since > now) AS planned
    FROM permit p WHERE g.is_first AND holders > 0 AND p.gate = g.name OFFSET 0) c;
END $$;

-- For gate_choice::longest_wait: the start of each limit's names, and the id of its oldest parked message.
CREATE OR REPLACE FUNCTION v1_longest_waits(prefix bytea) RETURNS TABLE (name bytea, oldest bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT w.name, (SELECT id FROM body WHERE msg = w.msg) FROM (
    SELECT substr(gate, 1, position(decode('09', 'hex') IN gate)) AS name, min(msg) AS msg FROM delayed
    WHERE parked AND due + 0 > now AND position(prefix IN gate) = 1 AND NOT is_line(gate) GROUP BY 1) w
  ORDER BY 1;
END $$;

-- For gate_choice::most_parked.
CREATE OR REPLACE FUNCTION v1_most_parked(prefix bytea, page bigint) RETURNS TABLE (name bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT gate FROM delayed
  WHERE ticket <> '' AND gate >= prefix AND gate < prefix || decode('ff', 'hex') AND due + 0 > now
  GROUP BY gate HAVING NOT is_line(gate) ORDER BY count(*) DESC, min(msg) LIMIT page;
END $$;

-- As gate_store::read_entries, with `room` for the bytes of a page. A last row without a key says that there is more.
CREATE OR REPLACE FUNCTION v1_entries(its_gate bytea, keys bytea[], from_key bytea, most bigint, room bigint)
RETURNS TABLE (its_key bytea, its_value bytea, has_failed boolean, stored_at bigint) LANGUAGE plpgsql STABLE AS $$
DECLARE
  page refcursor;
BEGIN
  IF keys = '{}' THEN
    OPEN page FOR SELECT key, value, failed, time FROM entry WHERE gate = its_gate AND key >= from_key ORDER BY key;
  ELSE
    OPEN page FOR SELECT e.* FROM unnest(keys) WITH ORDINALITY wanted (key, nth), LATERAL (
      SELECT key, value, failed, time FROM entry x WHERE x.gate = its_gate AND x.key = wanted.key OFFSET 0) e
    ORDER BY wanted.nth;
  END IF;
  LOOP
    FETCH page INTO its_key, its_value, has_failed, stored_at;
    EXIT WHEN NOT FOUND;
    IF most <= 0 OR room <= 0 THEN
      RETURN QUERY SELECT NULL::bytea, NULL::bytea, false, 0::bigint;
      EXIT;
    END IF;
    RETURN NEXT;
    most := most - 1;
    room := room - octet_length(its_value);
  END LOOP;
  CLOSE page;
END $$;

-- Dead jobs behind the number `after`. If it is negative: in front of that number, newest first.
CREATE OR REPLACE FUNCTION v1_dead(wanted text, after bigint, most bigint)
RETURNS TABLE (number bigint, its_id bytea, its_record bytea) LANGUAGE plpgsql AS $$
BEGIN
  IF after < 0 THEN
    RETURN QUERY SELECT -n, id, record FROM dead WHERE queue = wanted AND n < -after ORDER BY n DESC LIMIT most;
  ELSE
    RETURN QUERY SELECT n, id, record FROM dead WHERE queue = wanted AND n > after ORDER BY n LIMIT most;
  END IF;
END $$;

-- After how many rows of v1_dead, or how many of `ids`, the records have `room` bytes. Null if they never do.
CREATE OR REPLACE FUNCTION v1_dead_that_fit(wanted text, after bigint, most bigint, ids bytea[], room bigint)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  RETURN (
    SELECT min(place) FROM (
      SELECT place, sum(bytes) OVER (ORDER BY place) AS total FROM (
        SELECT d.ordinality AS place, length(d.its_record) AS bytes
        FROM v1_dead(wanted, after, most) WITH ORDINALITY d WHERE cardinality(ids) = 0
        UNION ALL
        SELECT array_position(ids, d.its_id), length(d.its_record) FROM v1_dead_by_id(wanted, ids) d) sizes) totals
    WHERE total >= room);
END $$;

CREATE OR REPLACE FUNCTION v1_dead_by_id(wanted text, ids bytea[])
RETURNS TABLE (number bigint, its_id bytea, its_record bytea) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  SELECT n, id, record FROM (SELECT * FROM dead WHERE id = ANY (ids) OFFSET 0) d WHERE queue = wanted ORDER BY n;
END $$;
-- )sql"
