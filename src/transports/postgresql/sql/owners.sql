R"sql(
-- Owners are the transports that consume. These functions note which are alive, and return the messages of the others.
--
-- An owner has two advisory locks. Its connection holds the lock `session` as long as it lives, unless it goes through
-- a pooler. Every transaction that changes the owner's leases holds the lock `-owner`. So if the row of an owner still
-- names its session, the owner has all its leases, and no statement of an earlier connection can change them.
-- The session is 0 if the owner is away and has only its begun jobs left: see keep_begun_jobs.

CREATE OR REPLACE FUNCTION is_connected(o owner) RETURNS boolean LANGUAGE sql AS $$
  SELECT o.session <> 0 AND o.server = server_id() AND (
    NOT o.has_lock OR o.session::text = coalesce(current_setting('leveret.session', true), '')
    OR NOT pg_try_advisory_xact_lock_shared(o.session))
$$;

CREATE OR REPLACE FUNCTION is_alive(o owner) RETURNS boolean LANGUAGE sql AS $$
  SELECT o.beat + o.lease_ms > now_ms() AND is_connected(o)
$$;

-- The subscriptions of living owners to a queue; null means to each queue.
CREATE OR REPLACE FUNCTION consumers_of(wanted text) RETURNS TABLE (name text, consumers bigint) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  WITH living AS MATERIALIZED (SELECT o.queues FROM owner o WHERE is_alive(o))
  SELECT q, count(*) FROM living, unnest(living.queues) q WHERE wanted IS NULL OR q = wanted GROUP BY q;
END $$;

-- Returns leased messages to their old places. `charge` is 1 if that counts as a crash.
CREATE OR REPLACE FUNCTION give_back(msgs bigint[], charge bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  filled text[];
BEGIN
  WITH back AS (DELETE FROM leased WHERE msg = ANY (msgs) RETURNING *), added AS (
    INSERT INTO ready (queue, seq, msg, jobs, bytes, returns)
    SELECT queue, seq, msg, jobs, bytes, returns + charge FROM back)
  SELECT array_agg(queue) INTO filled FROM back;
  PERFORM wake_queues(filled);
END $$;

-- Notes that these missed workers are alive, as the broker next to this store shows. The notes stay for a day, so that
-- the next worker has time to renew them even if none has run for a while.
CREATE OR REPLACE FUNCTION v1_vouch(names bytea[], pids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM v1_report('vouched', o.owner::text::bytea, 86400000, '') FROM owner o
  WHERE o.missed IS NOT NULL AND (o.name, o.pid) IN (SELECT * FROM unnest(names, pids)) ORDER BY o.owner;
END $$;

-- If a worker has vouched for a missed owner, leaves it the jobs that would otherwise be dead, returns its other
-- messages, and begins its grace period again. Returns whether it did. The caller has the lock `-absent`.
CREATE OR REPLACE FUNCTION keep_begun_jobs(absent bigint, its_missed bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  last_beat bigint;
  kept bigint[];
BEGIN
  SELECT beat INTO last_beat FROM owner
  WHERE owner = absent AND missed = its_missed
    AND EXISTS (SELECT FROM report WHERE kind = 'vouched' AND id = absent::text::bytea) FOR UPDATE;
  IF NOT FOUND THEN
    RETURN false;
  END IF;
  DELETE FROM report WHERE kind = 'vouched' AND id = absent::text::bytea AND time < now - 5000;
  -- A header's name follows its length. Other jobs may wait for a permit, so its job stays for five minutes at most.
  kept := ARRAY(
    SELECT l.msg FROM leased l, LATERAL (SELECT headers FROM body WHERE msg = l.msg OFFSET 0) b
    WHERE l.owner = absent AND NOT l.ordered AND position(decode('0f000000', 'hex') || 'x-leveret-begun'::bytea IN b.headers) > 0
      AND (now < last_beat + 300000 OR position('x-leveret-permit'::bytea IN b.headers) = 0));
  IF kept = '{}' THEN
    RETURN false;
  END IF;
  UPDATE owner SET session = 0, missed = now WHERE owner = absent;
  PERFORM give_back(ARRAY(SELECT msg FROM leased WHERE owner = absent AND msg <> ALL (kept)), 1);
  RETURN true;
END $$;

-- Notes when an owner is first missed, and removes it if it stays away for a tenth of its lease time. It is never
-- removed at first sight: after a pause of the server, all heartbeats are old. Returns whether any has lost leases.
CREATE OR REPLACE FUNCTION remove_dead_owners() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  o record;
  removed boolean := false;
BEGIN
  FOR o IN
    -- After a restart or a failover, owners get the whole lease time to find the server.
    SELECT w.owner, w.session, w.beat, w.missed, w.lease_ms / CASE w.server WHEN server_id() THEN 10 ELSE 1 END AS grace
    FROM owner w WHERE NOT is_alive(w)
  LOOP
    CONTINUE WHEN now < o.missed + o.grace;
    CONTINUE WHEN NOT pg_try_advisory_xact_lock(-o.owner);
    IF o.missed IS NULL THEN
      UPDATE owner SET missed = now WHERE owner = o.owner AND session = o.session AND beat = o.beat AND missed IS NULL;
      CONTINUE;
    END IF;
    IF keep_begun_jobs(o.owner, o.missed) THEN
      removed := true;
      CONTINUE;
    END IF;
    DELETE FROM owner WHERE owner = o.owner AND missed = o.missed;
    CONTINUE WHEN NOT FOUND;
    PERFORM give_back(ARRAY(SELECT msg FROM leased WHERE owner = o.owner), 1);
    removed := true;
  END LOOP;
  RETURN removed;
END $$;

-- Begins a session. `held` are the messages that the owner believes to have; others that it has leased without an
-- answer return to their queues. Returns those that it still has with their steps, and with null those that have ended.
CREATE OR REPLACE FUNCTION v1_join(
  me bigint, my_session bigint, is_direct boolean, my_lease_ms bigint, my_pid bigint, my_name bytea, held bigint[])
RETURNS TABLE (message bigint, its_steps bigint) LANGUAGE plpgsql AS $$
BEGIN
  PERFORM commit_durably(), pg_advisory_xact_lock(-me);
  IF EXISTS (SELECT FROM owner WHERE owner = me AND session > my_session) THEN
    RETURN;  -- the network has held this statement up, and its connection was given up
  END IF;
  IF is_direct THEN
    -- A session can always get its own lock, so it needs the setting to see that it is connected.
    PERFORM pg_advisory_lock(my_session), set_config('leveret.session', my_session::text, false);
  END IF;
  DELETE FROM owner WHERE owner = me;
  INSERT INTO owner (owner, session, server, has_lock, lease_ms, beat, pid, name)
  VALUES (me, my_session, server_id(), is_direct, my_lease_ms, now_ms(), my_pid, my_name);
  PERFORM give_back(ARRAY(SELECT msg FROM leased WHERE owner = me EXCEPT SELECT unnest(held)), 0);
  RETURN QUERY SELECT msg, steps FROM leased WHERE msg = ANY (held) AND owner = me;
  RETURN QUERY SELECT unnest(held), NULL::bigint EXCEPT SELECT msg, NULL FROM body WHERE msg = ANY (held);
END $$;

-- Notes the queue of each subscription. Declares the queues too, because the schema may have been created again.
CREATE OR REPLACE FUNCTION v1_consume(me bigint, names text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM commit_quickly();
  INSERT INTO queue
  SELECT * FROM (SELECT unnest(names) EXCEPT SELECT unnest(queues) FROM owner WHERE owner = me) added ORDER BY 1
  ON CONFLICT DO NOTHING;
  UPDATE owner SET queues = names WHERE owner = me;
END $$;

CREATE OR REPLACE FUNCTION v1_leave(me bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM commit_quickly(), pg_advisory_xact_lock(-me);
  DELETE FROM owner WHERE owner = me;
  PERFORM give_back(ARRAY(SELECT msg FROM leased WHERE owner = me), 0), wake_about('owner');
END $$;
-- )sql"
