R"sql(
-- Parks messages at gates, hands out permits, and lets messages out. All need the locks of gates.sql.
--
-- A parked message is a row of `delayed`. Functions that find messages which may leave lock their rows, and return them
-- for `let_out`.

CREATE OR REPLACE FUNCTION never_due() RETURNS bigint LANGUAGE sql IMMUTABLE RETURN 253402300799000;

-- Whether a key's value names this job. Next to RabbitMQ it has a mark: see src/transports/with_store/store_claims.hpp.
CREATE OR REPLACE FUNCTION names_job(value bytea, job bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN value IN (job, '!'::bytea || job) OR position('?'::bytea || job || ' '::bytea IN value) = 1;

CREATE OR REPLACE FUNCTION is_met(its_gate bytea, wanted bigint, from_key bytea, to_key bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN wanted > 0 AND coalesce((SELECT entries >= wanted FROM gate WHERE name = its_gate),
                                 position('ends '::bytea IN its_gate) = 1)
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

CREATE OR REPLACE FUNCTION cost_in(from_key bytea) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN coalesce(nullif(encode(from_key, 'escape'), '')::bigint, 1);

-- The number of permits that applies: see `number_keys`.
CREATE OR REPLACE FUNCTION most_of(g gate) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  its_key bytea := decode(split_part(encode(g.name, 'escape'), chr(9), -1), 'escape');
BEGIN
  IF g.most = 4294967295 OR position('limit '::bytea IN g.name) <> 1 THEN
    RETURN g.most;
  END IF;
  RETURN coalesce((
    SELECT encode(e.value, 'escape')::bigint FROM unnest(ARRAY['='::bytea || its_key, '*']) wanted, LATERAL (
      SELECT value FROM entry
      WHERE gate = 'numbers'::bytea || substr(substr(g.name, 1, length(g.name) - length(its_key)), 6) AND key = wanted OFFSET 0) e
    LIMIT 1), g.most);
END $$;

-- See returned_permit::plans_again.
CREATE OR REPLACE FUNCTION planned_again(g gate) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
  p permit;
  its_msg bigint;
BEGIN
  FOR p IN SELECT * FROM permit WHERE gate = g.name AND rests_until > now_ms() LOOP
    UPDATE delayed SET due = never_due(), ticket = p.ticket
    WHERE ctid = (SELECT ctid FROM delayed WHERE job = p.job AND due + 0 = p.rests_until AND gate || '' = g.name LIMIT 1)
    RETURNING msg INTO its_msg;
    CONTINUE WHEN NOT FOUND;
    UPDATE body SET due = never_due() WHERE msg = its_msg;
    DELETE FROM permit WHERE gate = g.name AND ticket = p.ticket;
    g := with_rest(g, p.rests_until, p.cost);
    SELECT g.held - p.cost, g.waiting + 1, least(g.first_waiting, its_msg), '{0,0,0}'
    INTO g.held, g.waiting, g.first_waiting, g.places;
  END LOOP;
  RETURN g;
END $$;

-- Lets out the next messages of a limit's gate while it has permits, and returns the gate's new row.
--
-- `first_waiting` and `first_rest` are places, as in consuming.sql: the searches begin behind the deleted rows. `places`
-- has one for each priority, from the highest, so that a search passes each message of other priorities only once.
CREATE OR REPLACE FUNCTION hand_out_permits(INOUT g gate, OUT leaving tid[]) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  -- If a limit is lifted, the others follow when these return their permits.
  room bigint := 20000;
  rests bigint;
  r record;
  -- The resting permits that are too many, and the last of their rows.
  ignored bigint := 0;
  passed_until bigint := g.first_rest;
  passed_n bigint := 0;
  wanted bigint;
  taken bigint;
  m record;
  first_ahead bigint := g.first_waiting;  -- null when none is left
  allowed bigint := CASE WHEN g.waiting > 0 THEN most_of(g) END;
  is_turn boolean := position('order '::bytea IN g.name) = 1;  -- only normal messages, which may join in the middle
  level int;
BEGIN
  leaving := '{}';
  IF is_turn THEN
    first_ahead := NULL;
    g.places := ARRAY[NULL, 0, NULL];
  END IF;
  IF g.waiting > 0 AND g.held < allowed AND g.held + g.resting > allowed THEN
    FOR r IN SELECT ctid, until, n, cost FROM rest WHERE gate = g.name AND until >= g.first_rest ORDER BY until, n LOOP
      EXIT WHEN r.cost > g.held + g.resting - ignored - allowed;
      passed_until := r.until;
      passed_n := r.n;
      IF r.until <= now THEN
        DELETE FROM rest WHERE ctid = r.ctid;
        g.resting := g.resting - r.cost;
      ELSE
        ignored := ignored + r.cost;
      END IF;
    END LOOP;
  END IF;
  WHILE g.waiting > 0 AND g.held < allowed AND room > 0 LOOP
    IF first_ahead IS NOT NULL THEN
      -- Only the index of these messages has this order, so the planner cannot choose that of all waiting ones.
      SELECT ctid, msg, job, queue, ticket, from_key INTO m FROM delayed
      WHERE gate = g.name AND ticket <> '' AND entries > 0 AND (entries, msg) >= (1, first_ahead)
      ORDER BY gate, entries, msg LIMIT 1 FOR UPDATE;
      first_ahead := m.msg + 1;
    END IF;
    IF first_ahead IS NULL THEN
      FOREACH level IN ARRAY g.permit_order / 10
          || CASE g.permit_order % 10 WHEN 4 THEN '{2,1,3}' WHEN 9 THEN '{3,2,1}' ELSE '{1,2,3}' END::int[] LOOP
        CONTINUE WHEN g.places[level] IS NULL;
        SELECT ctid, msg, job, queue, ticket, from_key INTO m FROM delayed
        WHERE gate = g.name AND ticket <> '' AND msg >= greatest(g.first_waiting, g.places[level]) AND entries + 0 = 0
          AND to_key = ('{high,"",low}'::bytea[])[level]
        ORDER BY gate, msg LIMIT 1 FOR UPDATE;
        g.places[level] := coalesce(m.msg, (SELECT last_value + 1 FROM numbers));
        EXIT WHEN m.msg IS NOT NULL;
      END LOOP;
      g.permit_order := g.permit_order % 10 + 10 * level;
    END IF;
    wanted := least(cost_in(m.from_key), allowed);
    EXIT WHEN g.held + wanted > allowed;
    IF first_ahead IS NULL THEN
      g.permit_order := (g.permit_order + 1) % 10;
      g.places[level] := m.msg + 1;
      g.first_waiting := greatest(g.first_waiting, least(g.places[1], g.places[2], g.places[3]));
    END IF;
    rests := 0;
    LOOP
      taken := g.held + wanted + g.resting - ignored - allowed;
      EXIT WHEN g.resting <= ignored OR taken <= 0 AND rests > 0;
      SELECT ctid, until, cost INTO STRICT r FROM rest
      WHERE gate = g.name AND (until, n) > (passed_until, passed_n) ORDER BY until, n LIMIT 1;
      IF r.until > passed_until THEN
        passed_until := r.until;
        passed_n := 0;
      END IF;
      g.first_rest := CASE WHEN ignored = 0 THEN r.until ELSE g.first_rest END;
      EXIT WHEN taken <= 0 AND r.until > now;
      rests := r.until;
      IF rests <= now OR r.cost <= taken THEN
        DELETE FROM rest WHERE ctid = r.ctid;
        taken := r.cost;
      ELSE
        UPDATE rest SET cost = cost - taken WHERE ctid = r.ctid;
      END IF;
      g.resting := g.resting - taken;
    END LOOP;
    INSERT INTO permit (since, rests_until, gate, ticket, job, queue, cost)
    VALUES (greatest(rests, now), rests, g.name, m.ticket, m.job, m.queue, wanted) ON CONFLICT DO NOTHING;
    g.held := g.held + FOUND::int * wanted;
    g.waiting := g.waiting - 1;
    room := room - 1;
    IF rests <= now THEN
      leaving := leaving || m.ctid;
    ELSE
      UPDATE delayed SET due = rests, ticket = NULL, xid = pg_current_xact_id() WHERE ctid = m.ctid;
      UPDATE body SET due = rests WHERE msg = m.msg;
      PERFORM wake_queue('!due');
    END IF;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION with_rest(g gate, rests bigint, permits bigint) RETURNS gate LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO rest (until, gate, cost) VALUES (rests, g.name, permits);
  g.first_rest := CASE WHEN g.resting = 0 THEN rests ELSE least(g.first_rest, rests) END;
  g.resting := g.resting + permits;
  RETURN g;
END $$;

-- The functions of an earlier release would give each message one permit, whatever it costs. They lack this one.
CREATE OR REPLACE FUNCTION v1_counts_costs() RETURNS boolean LANGUAGE sql AS $$
  SELECT true
$$;

-- Writes each gate's row once: behind an old snapshot, each version of the row slows down all later transactions.
CREATE OR REPLACE FUNCTION change_limits(changes v1_limit_change[]) RETURNS tid[] LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  at_gate record;
  c v1_limit_change;
  g gate;
  place tid;
  rests bigint;
  holder bytea;
  permits bigint;
  step record;
  leaving tid[] := '{}';
BEGIN
  FOR at_gate IN
    SELECT gate AS name, max(msg) > 0 AS is_needed,
           array_agg((gate, ticket, most, rest_ms, waiting, msg)::v1_limit_change ORDER BY ordinality) AS changes
    FROM unnest(changes) WITH ORDINALITY GROUP BY gate
  LOOP
    SELECT ctid, x INTO step FROM gate x WHERE name = at_gate.name;
    IF NOT FOUND THEN
      CONTINUE WHEN NOT at_gate.is_needed;
      INSERT INTO gate AS x (name) VALUES (at_gate.name) RETURNING ctid, x INTO step;
    END IF;
    place := step.ctid;
    g := step.x;
    CONTINUE WHEN g.job <> '';  -- it is not a limit's
    FOREACH c IN ARRAY at_gate.changes LOOP
      IF c.most = 4294967295 AND g.most <> c.most THEN  -- the limit is lifted, so no message waits for a rest
        leaving := leaving || ARRAY(
          SELECT d.ctid FROM permit p, LATERAL (
            SELECT ctid FROM delayed WHERE job = p.job AND due + 0 = p.rests_until AND gate || '' = g.name
            OFFSET 0 FOR UPDATE) d
          WHERE p.gate = g.name AND p.rests_until > now);
      END IF;
      g.most := coalesce(nullif(c.most, 0), g.most);
      IF c.waiting > 0 AND (g.waiting = 0 OR c.msg < g.first_waiting) THEN
        g.first_waiting := c.msg;
      END IF;
      IF c.waiting > 0 AND c.msg < ANY (g.places) THEN  -- the sequence has begun lower on another server
        g.places := '{0,0,0}';
      END IF;
      g.waiting := g.waiting + c.waiting;
      CONTINUE WHEN c.ticket IS NULL;
      IF c.msg > 0 THEN
        g := with_rest(g, now + c.msg, most_of(g));
      ELSIF c.ticket = '' AND c.most = 0 AND g.held + g.resting < most_of(g) THEN
        g := planned_again(g);
      END IF;
      DELETE FROM permit WHERE gate = g.name AND ticket = c.ticket
      RETURNING job, rests_until, cost INTO holder, rests, permits;
      CONTINUE WHEN NOT FOUND;
      g.held := g.held - permits;
      IF rests > now THEN  -- its message waits for that time
        leaving := leaving || ARRAY(
          SELECT ctid FROM delayed WHERE job = holder AND due + 0 = rests AND gate || '' = g.name FOR UPDATE);
      END IF;
      rests := CASE WHEN c.rest_ms > 0 THEN now + c.rest_ms ELSE rests END;
      IF rests > now THEN
        g := with_rest(g, rests, permits);
      END IF;
    END LOOP;
    SELECT * INTO step FROM hand_out_permits(g);
    g := step.g;
    leaving := leaving || step.leaving;
    IF g.held + g.waiting + g.resting + g.entries = 0 THEN
      DELETE FROM gate WHERE ctid = place;
    ELSE
      UPDATE gate SET most = g.most, held = g.held, resting = g.resting, waiting = g.waiting,
                      first_waiting = g.first_waiting, first_rest = g.first_rest, places = g.places,
                      permit_order = g.permit_order,
                      expires = CASE WHEN g.held + g.waiting = 0 THEN coalesce(
                        (SELECT until FROM rest WHERE gate = g.name ORDER BY until DESC LIMIT 1), now) END
      WHERE ctid = place;
    END IF;
  END LOOP;
  RETURN leaving;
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
  IF EXISTS (SELECT FROM unnest(c.parkings) WHERE ticket = '') THEN
    -- The permits that only a dropped copy of a job had.
    waiting := waiting || ARRAY(
      SELECT held FROM unnest(c.parkings, c.parked) p, unnest(permits_in(CASE p.ticket WHEN '' THEN p.headers END)) held
      WHERE CASE WHEN EXISTS (SELECT FROM body b WHERE b.id = p.id AND b.queue = p.queue OFFSET 0) THEN false
            ELSE held <> ALL (permits_of(ARRAY(SELECT d.msg FROM delayed d WHERE d.job = p.parked_job))) END);
    PERFORM wake_queue('!due');
  END IF;
END $$;

-- The changes from `returned` on, and then all that may leave.
CREATE OR REPLACE FUNCTION move_messages(c v1_gate_changes) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  leaving tid[];
  waiting v1_limit_change[];
BEGIN
  IF cardinality(c.parked) > 0 THEN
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

-- The name or the value that begins at this offset of stored headers: see src/transports/stored_headers.hpp.
CREATE OR REPLACE FUNCTION header_field(headers bytea, at int) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN substr(headers, at + 5, get_byte(headers, at) + (get_byte(headers, at + 1) << 8)
                               + (get_byte(headers, at + 2) << 16) + (get_byte(headers, at + 3) << 24));

-- The changes that give back the permits of a message with these headers: see kHeaderPermit.
CREATE OR REPLACE FUNCTION permits_in(headers bytea) RETURNS v1_limit_change[] LANGUAGE plpgsql STRICT AS $$
DECLARE
  at int := 0;
  name bytea;
  value bytea;
  fields bytea[];
  changes v1_limit_change[] := '{}';
BEGIN
  WHILE at < length(headers) LOOP
    name := header_field(headers, at);
    value := header_field(headers, at + 4 + length(name));
    at := at + 8 + length(name) + length(value);
    CONTINUE WHEN name <> 'x-leveret-permit';
    fields := ARRAY(SELECT lines_of(value));
    FOR i IN 3..cardinality(fields) LOOP
      changes := changes || (fields[i], fields[1], 0, 0, 0, 0)::v1_limit_change;
    END LOOP;
  END LOOP;
  RETURN changes;
END $$;

CREATE OR REPLACE FUNCTION permits_of(msgs bigint[]) RETURNS v1_limit_change[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN ARRAY(
    SELECT held FROM body b, unnest(permits_in(b.headers)) held
    WHERE b.msg = ANY (msgs) AND position('x-leveret-permit'::bytea IN b.headers) > 0);
END $$;
-- )sql"
