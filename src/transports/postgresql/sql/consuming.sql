R"sql(
-- What a worker does again and again: look for news, settle and take messages, read their bodies.
--
-- Deleted rows stay in the indexes while any old snapshot is open. So a worker remembers a *place* for each queue, and
-- one for delayed messages: no row that its last snapshot saw is in front of it. New rows lower the place, and taking
-- moves it to the first row that is left.

-- Returns a row with `queue` and `place` for each queue that got messages since the snapshot `seen`, and a last row with
-- the rest. There, `place` is the first due time, or null. `again`: this call has made messages ready.
-- With `beats`, it renews the owner's heartbeat. With `judges`, it removes dead owners.
CREATE OR REPLACE FUNCTION v1_look(
  me bigint, my_session bigint, my_database text, my_server bigint, seen text, due_place bigint, beats boolean,
  judges boolean)
RETURNS TABLE (
  its_queue text, place bigint, snapshot text, now bigint, last_cancelled bigint, is_owner boolean, again boolean)
LANGUAGE plpgsql AS $$
DECLARE
  latest pg_snapshot := pg_current_snapshot();  -- before any write, or it would count as seen
  filled text[];
  nothing text;
BEGIN
  nothing := expect(my_server = server_id() AND my_database = database_id());
  IF seen NOT IN ('', latest::text) THEN
    RETURN QUERY
    SELECT r.queue::text, min(r.seq), NULL::text, NULL::bigint, NULL::bigint, NULL::boolean, NULL::boolean
    FROM ended_between(seen::pg_snapshot, latest) e,
         LATERAL (SELECT queue, seq FROM ready WHERE xid >= e.low AND xid < e.high OFFSET 0) r
    GROUP BY r.queue;
    SELECT least(due_place, min(d.due)) INTO due_place
    FROM ended_between(seen::pg_snapshot, latest) e,
         LATERAL (SELECT due FROM delayed WHERE xid >= e.low AND xid < e.high OFFSET 0) d;
  END IF;
  SELECT latest::text, now_ms(), (SELECT n FROM counter WHERE name = 'cancelled'), true, false,
         (SELECT due FROM delayed WHERE due >= due_place AND due < never_due() ORDER BY due, msg LIMIT 1)
  INTO snapshot, now, last_cancelled, is_owner, again, place;
  IF place <= now THEN
    PERFORM commit_quickly();
    again := join_arrivals(place, latest);
    WITH moved AS (
      DELETE FROM delayed WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM delayed WHERE due BETWEEN place AND now AND (parked OR gate IS NULL)
        ORDER BY due, msg LIMIT 1000 FOR UPDATE SKIP LOCKED))
      RETURNING *
    ), added AS (
      INSERT INTO ready (queue, seq, msg, jobs, bytes)
      SELECT queue, nextval('numbers'), msg, jobs, bytes FROM (SELECT * FROM moved ORDER BY due, msg) in_order
    )
    SELECT array_agg(DISTINCT queue) INTO filled FROM moved;
    again := again OR filled IS NOT NULL;
    PERFORM wake_queues(filled);
  END IF;
  IF beats THEN
    PERFORM commit_quickly();
    UPDATE owner SET beat = now, missed = NULL
    WHERE owner = me AND session = my_session AND (abs(now - beat) >= lease_ms * 7 / 30 OR missed IS NOT NULL);
    is_owner := EXISTS (SELECT FROM owner WHERE owner = me AND session = my_session);
    IF judges AND remove_dead_owners() THEN
      again := true;
    END IF;
  END IF;
  RETURN NEXT;
END $$;

-- Searches from the end, where a lease is found before the deleted ones.
CREATE OR REPLACE FUNCTION is_taken(ordered_queue text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT seq FROM leased WHERE queue = ordered_queue AND ordered ORDER BY seq DESC LIMIT 1) IS NOT NULL;
END $$;

-- The place of the one message that a worker may take from an ordered queue, or null.
CREATE OR REPLACE FUNCTION ordered_turn(wanted text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  -- Asks before the lock too, because a lock is a write.
  IF is_taken(wanted) THEN
    RETURN NULL;
  END IF;
  PERFORM FROM queue WHERE name = wanted FOR NO KEY UPDATE SKIP LOCKED;
  IF NOT FOUND OR is_taken(wanted) THEN
    RETURN NULL;
  END IF;
  -- From the start: a message may have returned since the worker looked.
  RETURN (SELECT seq FROM ready WHERE queue = wanted ORDER BY seq LIMIT 1);
END $$;

-- The functions of an earlier release would put all `messages` of `settle` at the end. They lack this one.
CREATE OR REPLACE FUNCTION v1_returns_in_place() RETURNS boolean LANGUAGE sql AS $$
  SELECT true
$$;

-- Stores what follows from deliveries. `parts` replace the messages that are their `ref`. One of `messages` with a
-- negative `ref` swaps places with the lease of the message `-ref` (transports/in_place.hpp).
CREATE OR REPLACE FUNCTION settle(
  ended bigint[], stepped bigint[], parts v1_message[], messages v1_message[], results v1_result[],
  dead_jobs v1_dead_job[], keys v1_released_key[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  p v1_message;
  k v1_released_key;
  woken text[];
  places jsonb;
  nothing text;
BEGIN
  IF cardinality(messages) > 0 THEN
    SELECT jsonb_object_agg(m.ref, (SELECT seq FROM leased WHERE msg = -m.ref)) INTO places
    FROM unnest(messages) m WHERE m.ref < 0;
  END IF;
  WITH gone AS (DELETE FROM leased WHERE msg = ANY (ended) RETURNING ordered, queue),
       bodies AS (DELETE FROM body WHERE msg = ANY (ended))
  SELECT array_agg(queue) INTO woken FROM gone WHERE ordered;  -- it may be another worker's turn
  IF stepped <> '{}' THEN
    UPDATE leased SET steps = steps + 1 WHERE msg = ANY (stepped);
  END IF;
  FOREACH p IN ARRAY parts LOOP
    UPDATE leased SET jobs = p.jobs, bytes = octet_length(p.data) WHERE msg = p.ref;
    UPDATE body SET id = p.id, reply = p.reply, due = p.due, jobs = p.jobs, headers = p.headers, data = p.data
    WHERE msg = p.ref;
  END LOOP;
  IF cardinality(results) > 0 THEN
    nothing := store_results(results);
  END IF;
  FOREACH k IN ARRAY keys LOOP
    DELETE FROM once
    WHERE key = k.key AND names_job(value, k.job) AND NOT EXISTS (SELECT FROM once WHERE key = k.unless);
  END LOOP;
  IF cardinality(dead_jobs) > 0 THEN
    INSERT INTO dead (queue, id, record) SELECT * FROM unnest(dead_jobs);
  END IF;
  IF cardinality(messages) > 0 THEN
    PERFORM store_messages(messages);
    FOREACH p IN ARRAY messages LOOP
      CONTINUE WHEN places ->> p.ref::text IS NULL;
      WITH moved AS (
        UPDATE ready SET seq = (places ->> p.ref::text)::bigint
        WHERE queue = p.queue AND seq = (SELECT msg FROM body WHERE id = p.id AND queue = p.queue) RETURNING msg)
      UPDATE leased SET seq = moved.msg FROM moved WHERE leased.msg = -p.ref;
    END LOOP;
    woken := woken || ARRAY(SELECT DISTINCT queue FROM unnest(messages));
  END IF;
  IF woken IS NOT NULL THEN
    PERFORM wake_queues(woken);
  END IF;
END $$;

-- Settles, releases and takes messages in one transaction. Each row has a kind:
--
--   stale      nothing was done, because the owner was removed: it must join again
--   blocked    nothing was done, because an open transaction has pinned the key with the `ref` `number`
--   lease      the take `number`, from 0, got this message
--   place      `its_seq` is the new place of the take `number`; null if its queue is empty
--   cancelled  `number` is that of the last cancellation
--
-- `gates` has the changes of all settlements as one element, or is empty.
-- Bodies are not returned. The server would wait with its locks for a stopped worker to read them.
CREATE OR REPLACE FUNCTION v1_round(
  me bigint, my_session bigint, ended bigint[], stepped bigint[], released bigint[], parts v1_message[],
  messages v1_message[], results v1_result[], dead_jobs v1_dead_job[], keys v1_released_key[], takes v1_take[],
  gates v1_gate_changes[])
RETURNS TABLE (kind text, number bigint, its_msg bigint, its_seq bigint, its_bytes bigint, its_returns bigint)
LANGUAGE plpgsql AS $$
DECLARE
  k v1_released_key;
  t v1_take;
  first bigint;
  last bigint;
  this_family text;
  share bigint;
  nothing text;
BEGIN
  nothing := commit_durably();
  nothing := pg_advisory_xact_lock(-me);
  PERFORM FROM owner WHERE owner = me AND session = my_session AND server = server_id();
  IF NOT FOUND THEN
    kind := 'stale';
    RETURN NEXT;
    RETURN;
  END IF;
  IF cardinality(gates) > 0 THEN
    PERFORM lock_for(gates[1], NULL);
  END IF;
  FOREACH k IN ARRAY keys LOOP
    CONTINUE WHEN k.unless <> '' AND EXISTS (SELECT FROM once WHERE key = k.unless);
    PERFORM FROM once WHERE key = k.key AND value = k.job FOR UPDATE SKIP LOCKED;
    IF NOT FOUND AND EXISTS (SELECT FROM once WHERE key = k.key AND value = k.job) THEN
      -- Transactions that overlap could pin the key forever. So it expires, and the next sender takes it for a new job.
      -- The pins stay on the row, and then hold that job back instead.
      UPDATE once SET expires = 0 WHERE ctid = (
        SELECT ctid FROM once WHERE key = k.key AND value = k.job AND expires <> 0 FOR NO KEY UPDATE SKIP LOCKED);
      kind := 'blocked';
      number := k.ref;
      RETURN NEXT;
    END IF;
  END LOOP;
  IF kind = 'blocked' THEN
    RETURN;
  END IF;
  IF ended <> '{}' OR stepped <> '{}' THEN
    nothing := settle(ended, stepped, parts, messages, results, dead_jobs, keys);
  END IF;
  IF cardinality(gates) > 0 THEN
    PERFORM fill_gates(gates[1]), move_messages(gates[1]);
  END IF;
  IF released <> '{}' THEN
    PERFORM give_back(released, 0);
  END IF;

  kind := 'place';
  number := 0;
  FOREACH t IN ARRAY takes LOOP
    last := 9223372036854775807;  -- also the place of an empty queue
    first := nullif(t.place, last);
    IF first IS NOT NULL THEN
      SELECT seq INTO first FROM ready WHERE queue = t.queue AND seq >= t.place ORDER BY seq LIMIT 1;
    END IF;
    its_seq := first;
    IF first IS NOT NULL AND t.family <> '' THEN
      -- A worker that settles a message of an ordered queue could always take the next one, and others would get none.
      -- So it takes only its share of the 16 queues. The takes of a family are next to each other.
      IF t.family IS DISTINCT FROM this_family THEN
        this_family := t.family;
        share := ceil(16.0 / coalesce((SELECT consumers FROM consumers_of(t.queue)), 1));
      END IF;
      IF t.held >= share THEN
        first := NULL;
      -- A worker that has the turn needs no lock: others see its earlier lease until they see the next one. If its last
      -- look saw the message, it also saw all that were committed earlier.
      ELSIF (SELECT pg_visible_in_snapshot(xid, nullif(encode(t.seen, 'escape'), '')::pg_snapshot)
             FROM ready WHERE queue = t.queue AND seq = first) IS NOT TRUE THEN
        first := ordered_turn(t.queue);
      END IF;
      last := first;
      share := share - (first IS NOT NULL)::int;
    END IF;
    IF first IS NOT NULL THEN
      RETURN QUERY
      WITH locked AS MATERIALIZED (
        SELECT ctid, seq, bytes FROM ready WHERE queue = t.queue AND seq BETWEEN first AND last
        ORDER BY seq LIMIT t.messages FOR UPDATE SKIP LOCKED
      ), summed AS (
        SELECT ctid, sum(bytes) OVER (ORDER BY seq) AS total, row_number() OVER (ORDER BY seq) AS nth FROM locked
      ), taken AS (
        DELETE FROM ready
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM summed WHERE total <= t.bytes OR nth = 1 AND t.at_least_one))
        RETURNING *
      ), leases AS (
        INSERT INTO leased (msg, owner, seq, jobs, bytes, returns, ordered, queue, taken_after)
        SELECT msg, me, seq, jobs, bytes, returns, t.family <> '', queue,
               coalesce((SELECT n FROM counter WHERE name = 'cancelled'), 0)
        FROM taken
      )
      SELECT 'lease', number, msg, seq, bytes, returns FROM taken ORDER BY seq;
      SELECT seq INTO its_seq FROM ready WHERE queue = t.queue AND seq >= first ORDER BY seq LIMIT 1;
    END IF;
    RETURN NEXT;
    number := number + 1;
  END LOOP;
  -- After the takes, so that it includes every cancellation that found one of their messages waiting.
  kind := 'cancelled';
  SELECT n INTO number FROM counter WHERE name = 'cancelled';
  RETURN NEXT;
END $$;

-- As v1_round, and saves two round trips. Unless `last_look` is empty, messages that came after that snapshot lower the
-- places of the takes. The first leases have their bodies, as far as these certainly fit into the socket's buffer.
CREATE OR REPLACE FUNCTION v1_full_round(
  me bigint, my_session bigint, ended bigint[], stepped bigint[], released bigint[], parts v1_message[],
  messages v1_message[], results v1_result[], dead_jobs v1_dead_job[], keys v1_released_key[], takes v1_take[],
  gates v1_gate_changes[], last_look text)
RETURNS TABLE (
  kind text, number bigint, its_msg bigint, its_seq bigint, its_bytes bigint, its_returns bigint,
  queue text, id bytea, reply bytea, due bigint, jobs bigint, priority bigint, headers bytea, data bytea)
LANGUAGE plpgsql AS $$
DECLARE
  news record;
  room bigint := 32768;
BEGIN
  IF last_look <> '' AND cardinality(gates) > 0 THEN  -- settles first, because that may let messages out
    FOR kind, number IN
      SELECT * FROM v1_round(me, my_session, ended, stepped, released, parts, messages, results, dead_jobs, keys, '{}', gates)
    LOOP
      EXIT WHEN kind = 'cancelled';
      RETURN NEXT;
    END LOOP;
    IF kind <> 'cancelled' THEN
      RETURN;
    END IF;
    SELECT '{}', '{}', '{}', '{}', '{}' INTO ended, stepped, released, keys, gates;
  END IF;
  IF last_look <> '' THEN
    FOR news IN
      SELECT r.queue, min(r.seq) AS place
      FROM (SELECT * FROM ended_between(last_look::pg_snapshot, pg_current_snapshot())
            UNION ALL SELECT own, (own::text::bigint + 1)::text::xid8 FROM pg_current_xact_id_if_assigned() own) e,
           LATERAL (SELECT x.queue, x.seq FROM ready x WHERE x.xid >= e.low AND x.xid < e.high OFFSET 0) r
      GROUP BY r.queue
    LOOP
      FOR i IN 1..cardinality(takes) LOOP
        CONTINUE WHEN (takes[i]).queue <> news.queue;
        takes[i].place := least((takes[i]).place, news.place);
      END LOOP;
    END LOOP;
  END IF;
  FOR kind, number, its_msg, its_seq, its_bytes, its_returns IN
    SELECT * FROM v1_round(me, my_session, ended, stepped, released, parts, messages, results, dead_jobs, keys, takes, gates)
  LOOP
    room := room - coalesce(its_bytes, 0);
    IF kind = 'lease' AND room > 0 OR id IS NOT NULL THEN  -- without a row, it clears the last body
      SELECT b.queue, b.id, b.reply, b.due, b.jobs, b.priority, b.headers, b.data
      INTO queue, id, reply, due, jobs, priority, headers, data
      FROM body b WHERE b.msg = its_msg AND octet_length(b.headers) < room;
      room := room - 200 - coalesce(octet_length(headers), 0);
    END IF;
    RETURN NEXT;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION v1_bodies(msgs bigint[])
RETURNS TABLE (msg bigint, queue text, id bytea, reply bytea, due bigint, jobs bigint, priority bigint, headers bytea, data bytea)
LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  SELECT b.msg, b.queue::text, b.id, b.reply, b.due, b.jobs, b.priority, b.headers, b.data
  FROM body b WHERE b.msg = ANY (msgs);
END $$;
-- )sql"
