R"sql(
-- What people do to jobs: cancel them, end their delay, purge a queue, replay or remove dead jobs.

-- The place of a ready message in its queue, or null.
CREATE OR REPLACE FUNCTION place_of(its_queue text, message bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  RETURN coalesce((SELECT seq FROM ready WHERE queue = its_queue AND seq = message),
                  (SELECT seq FROM ready WHERE msg = message AND msg <> seq));
END $$;

-- Deletes the bodies of messages that did not run, and releases their keys.
CREATE OR REPLACE FUNCTION drop_bodies(msgs bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  b record;
BEGIN
  FOR b IN
    WITH gone AS (DELETE FROM body WHERE msg = ANY (msgs) RETURNING key, job)
    SELECT * FROM gone WHERE key <> '' ORDER BY key
  LOOP
    DELETE FROM once WHERE key = b.key AND names_job(value, b.job);
  END LOOP;
END $$;

-- As v1_bodies, by message id. `data` is empty unless a notice may need it: for a single job with headers.
CREATE OR REPLACE FUNCTION v1_bodies_by_id(ids bytea[])
RETURNS TABLE (msg bigint, queue text, id bytea, reply bytea, due bigint, jobs bigint, priority bigint, headers bytea, data bytea)
LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  SELECT b.msg, b.queue::text, b.id, b.reply, b.due, b.jobs, b.priority, b.headers,
         CASE WHEN b.jobs = 1 AND b.headers <> '' THEN b.data ELSE '' END
  FROM body b WHERE b.id = ANY (ids);
END $$;

-- The `ends_gate` for the reply address of a child, or null.
CREATE OR REPLACE FUNCTION gate_of_reply(reply bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN CASE WHEN substr(reply, 1, 5) = 'gate:' THEN 'ends '::bytea || substr(reply, 6) END;

-- Returns the indexes, from 0, of the jobs that were waiting or parked. Their results are stored, and their `ends` if
-- they are children. Both have that index as `ref`, and get their address and gate here. A removable message is removed,
-- its notice is published, and its record is stored with its line. Workers learn of all other jobs from the table
-- `cancelled`.
CREATE OR REPLACE FUNCTION v1_cancel(
  cancellations v1_cancellation[], results v1_result[], ends v1_entry[], records v1_result[], notices v1_message[],
  note_ms bigint)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  m record;
  c v1_cancellation;
  place bigint;
  replies bytea[] := array_fill(NULL::bytea, ARRAY[cardinality(cancellations)], '{0}');  -- of the jobs that end here
  each_ref bigint;
  removed bigint[] := '{}';
  before bigint;
  leaving v1_cancellation[] := cancellations;
BEGIN
  PERFORM commit_durably(), lock_cancellations(false);
  PERFORM lock_gates(ARRAY(
    SELECT unnest(ARRAY[its_gate, gate_of_reply(its_reply)]) FROM parked_of(cancellations)
    UNION SELECT (SELECT gate_of_reply(reply) FROM body WHERE msg = given.msg) FROM unnest(cancellations) given
    UNION SELECT gate FROM unnest(permits_of(ARRAY(SELECT msg FROM unnest(cancellations) WHERE removable)))));
  FOR m IN
    SELECT b.*, given.removable, given.refs
    FROM (SELECT msg, bool_and(removable) AS removable, array_agg(ordinality - 1) AS refs
          FROM unnest(cancellations) WITH ORDINALITY GROUP BY msg ORDER BY msg) given,
         LATERAL (SELECT msg, queue, due, jobs, reply FROM body WHERE msg = given.msg OFFSET 0) b
  LOOP
    CONTINUE WHEN (SELECT parked FROM delayed WHERE due = m.due AND msg = m.msg);
    -- The lock keeps workers from the message until the cancellation is committed.
    place := NULL;
    PERFORM FROM delayed WHERE due = m.due AND msg = m.msg FOR UPDATE;
    IF NOT FOUND THEN
      place := place_of(m.queue, m.msg);
      PERFORM FROM ready WHERE queue = m.queue AND seq = place FOR UPDATE;
      CONTINUE WHEN NOT FOUND;
    END IF;
    FOREACH each_ref IN ARRAY m.refs LOOP
      replies[each_ref] := m.reply;
    END LOOP;
    CONTINUE WHEN NOT m.removable OR m.jobs <> 1;
    IF place IS NULL THEN
      DELETE FROM delayed WHERE due = m.due AND msg = m.msg;
    ELSE
      DELETE FROM ready WHERE queue = m.queue AND seq = place;
    END IF;
    removed := removed || m.msg;
  END LOOP;
  -- A job without a result goes on waiting for its turn, because a worker may have to run its undo.
  FOR each_ref IN
    SELECT nth FROM parked_of(cancellations) WHERE is_kind(its_gate, 'order') EXCEPT SELECT ref FROM unnest(results)
  LOOP
    leaving[each_ref + 1] := NULL;
  END LOOP;
  FOR m IN SELECT * FROM unpark(leaving) LOOP
    replies[m.nth] := m.reply;
  END LOOP;
  PERFORM let_out(change_limits(permits_of(removed)));
  PERFORM store_results(ARRAY(
    SELECT (ref, id, reply, first_line, last_line, keep_ms, r.data || (SELECT data FROM body WHERE msg = r.ref))::v1_result
    FROM unnest(records) r WHERE ref = ANY (removed)));
  PERFORM drop_bodies(removed),
          store_results(ARRAY(SELECT (ref, id, replies[ref], first_line, last_line, keep_ms, data)::v1_result
                              FROM unnest(results) WHERE replies[ref] IS NOT NULL)),
          put_ends(ARRAY(SELECT (ref, gate_of_reply(replies[ref]), key, value, failed)::v1_entry
                         FROM unnest(ends) WHERE gate_of_reply(replies[ref]) IS NOT NULL)),
          store_messages(ARRAY(SELECT each FROM unnest(notices) each WHERE each.ref = ANY (removed)));

  cancellations := ARRAY(SELECT each FROM unnest(cancellations) each WHERE each.msg <> ALL (removed));
  FOR c IN SELECT * FROM unnest(cancellations) WHERE key <> '' LOOP
    DELETE FROM once WHERE key = c.key AND value = c.id;
    CONTINUE WHEN NOT FOUND;
    DELETE FROM cancelled WHERE id = c.id;  -- it may have ended an earlier job of this id by force
    INSERT INTO once VALUES (c.note, c.id, now_ms() + note_ms)
    ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires;
  END LOOP;
  IF cardinality(cancellations) > 0 THEN
    before := count_up('cancelled', cardinality(cancellations));
    INSERT INTO cancelled AS old (id, n, time, terminate)
    SELECT id, before + min(ordinality), max(time), bool_or(terminate)
    FROM unnest(cancellations) WITH ORDINALITY GROUP BY id
    ON CONFLICT (id) DO UPDATE
    SET n = excluded.n, time = greatest(old.time, excluded.time), terminate = old.terminate OR excluded.terminate;
  END IF;
  PERFORM wake_queues(ARRAY(SELECT queue FROM unnest(notices)));
  RETURN QUERY SELECT i::bigint FROM generate_subscripts(replies, 1) i WHERE replies[i] IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION v1_cancelled(after bigint, most bigint)
RETURNS TABLE (n bigint, id bytea, terminate boolean, cancelled_at bigint) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY SELECT c.n, c.id, c.terminate, c.time FROM cancelled c WHERE c.n > after ORDER BY c.n LIMIT most;
END $$;

-- Makes a delayed message ready. Returns whether it was there.
CREATE OR REPLACE FUNCTION v1_end_delay(wanted text, its_id bytea) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  m record;
BEGIN
  PERFORM commit_durably();
  SELECT msg, due INTO m FROM body WHERE id = its_id AND queue = wanted;
  DELETE FROM delayed WHERE due = m.due AND msg = m.msg AND gate IS NULL RETURNING msg, jobs, bytes INTO m;
  IF NOT FOUND THEN
    RETURN false;
  END IF;
  UPDATE body SET due = least(due, now_ms()) WHERE msg = m.msg;
  INSERT INTO ready (queue, seq, msg, jobs, bytes) VALUES (wanted, nextval('numbers'), m.msg, m.jobs, m.bytes);
  PERFORM wake_queue(wanted);
  RETURN true;
END $$;

-- All later messages and dead jobs get higher numbers.
CREATE OR REPLACE FUNCTION v1_last_number() RETURNS bigint LANGUAGE sql AS $$
  SELECT last_value FROM numbers
$$;

-- One step of a purge. Removes 'parked', 'delayed' or 'ready' messages or 'dead' jobs with numbers up to `up_to`, from
-- `place` on. Returns the place for the next step, or null if nothing was left.
CREATE OR REPLACE FUNCTION v1_purge(wanted text, state text, up_to bigint, INOUT place bigint, OUT removed bigint)
LANGUAGE plpgsql AS $$
DECLARE
  step CONSTANT bigint := 2000;
  msgs bigint[];
  parked_at bytea[];
  changes v1_limit_change[];
BEGIN
  PERFORM commit_durably(), lock_cancellations(true);
  IF state = 'parked' THEN
    SELECT max(msg) + 1, array_agg(msg), array_agg(gate) INTO place, msgs, parked_at FROM (
      SELECT msg, gate FROM delayed WHERE queue = wanted AND parked AND msg BETWEEN place AND up_to
      ORDER BY queue, msg LIMIT step) next;
    PERFORM lock_gates(parked_at || ARRAY(SELECT gate FROM unnest(permits_of(msgs))));
    WITH gone AS (DELETE FROM delayed WHERE queue = wanted AND parked AND msg = ANY (msgs) RETURNING msg, gate, ticket)
    SELECT count(*), array_agg(msg), array_agg((gate, NULL, 0, 0, -1, 0)::v1_limit_change) FILTER (WHERE ticket <> '')
    INTO removed, msgs, changes FROM gone;
  ELSIF state = 'delayed' THEN
    WITH gone AS (
      DELETE FROM delayed WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM delayed WHERE queue = wanted AND NOT parked AND due >= place AND msg <= up_to
        ORDER BY queue, due, msg LIMIT step FOR UPDATE))
      RETURNING due, msg)
    SELECT max(due), count(*), array_agg(msg) INTO place, removed, msgs FROM gone;
  ELSIF state = 'ready' THEN
    WITH gone AS (
      DELETE FROM ready WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM ready WHERE queue = wanted AND seq >= place AND msg + 0 <= up_to
        ORDER BY seq LIMIT step FOR UPDATE))
      RETURNING seq, msg)
    SELECT max(seq), count(*), array_agg(msg) INTO place, removed, msgs FROM gone;
  ELSE
    WITH gone AS (
      DELETE FROM dead WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM dead WHERE queue = wanted AND n BETWEEN place AND up_to ORDER BY n LIMIT step FOR UPDATE))
      RETURNING n)
    SELECT max(n), count(*) INTO place, removed FROM gone;
  END IF;
  changes := changes || permits_of(msgs);
  IF cardinality(changes) > 0 THEN
    PERFORM lock_gates(ARRAY(SELECT gate FROM unnest(changes))), let_out(change_limits(changes));
  END IF;
  PERFORM drop_bodies(msgs);
END $$;

-- Removes dead jobs, and stores the messages and results whose `ref` is one of them. Returns how many it removed.
CREATE OR REPLACE FUNCTION v1_revise_dead(wanted text, chosen bigint[], messages v1_message[], results v1_result[])
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  removed bigint[];
  keyed record;
BEGIN
  PERFORM commit_durably();
  removed := ARRAY(SELECT n FROM dead WHERE queue = wanted AND n = ANY (chosen) ORDER BY n FOR UPDATE);
  -- If another job has its key, a job is replayed without it. But it stays dead if that is the key of its chosen id.
  FOR keyed IN
    SELECT ref, key, job, key_ms FROM unnest(messages) WHERE key_ms > 0 AND ref = ANY (removed) ORDER BY key, ref
  LOOP
    IF take_key(keyed.key, keyed.job, keyed.key_ms, false) IS NOT NULL THEN
      CONTINUE WHEN substr(keyed.key, 1, 3) <> 'id:';
      removed := array_remove(removed, keyed.ref);
    END IF;
  END LOOP;
  DELETE FROM dead WHERE queue = wanted AND n = ANY (removed);
  messages := ARRAY(SELECT each FROM unnest(messages) each WHERE each.ref = ANY (removed));
  PERFORM store_messages(messages),
          store_results(ARRAY(SELECT each FROM unnest(results) each WHERE each.ref = ANY (removed))),
          wake_queues(ARRAY(SELECT queue FROM unnest(messages)));
  RETURN cardinality(removed);
END $$;
-- )sql"
