R"sql(
-- Notifications, which driver/wakeups.hpp reads. They only save time: a worker's next look finds everything too.

-- A listener that does not read fills the server's queue of notifications. If it is full, a NOTIFY fails the commit.
CREATE OR REPLACE FUNCTION may_wake() RETURNS boolean LANGUAGE sql AS $$
  SELECT pg_notification_queue_usage() < 0.5
$$;

-- `subject` is 'owner', or a counter and its number. The channel is another one, because
-- older workers poll after any text.
CREATE OR REPLACE FUNCTION wake_about(subject text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_notify(left(current_schema(), 58) || ' news', '!' || subject) WHERE may_wake();
END $$;

-- A random owner that listens for a queue. 0 stands for all of them, which is quicker if they are few.
CREATE OR REPLACE FUNCTION owner_to_wake(part text, other_than bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  -- Reading could make the application's transaction fail.
  IF part IN ('', '!due') OR current_setting('transaction_isolation') = 'serializable' THEN
    RETURN 0;
  END IF;
  RETURN coalesce((
    SELECT (o).owner
    FROM (SELECT o FROM owner o WHERE has_lock AND o.owner <> other_than AND part = ANY (queues) ORDER BY random() OFFSET 0) mixed
    WHERE is_alive(o) OFFSET 2 LIMIT 1), 0);
END $$;

-- Wakes a worker of a queue. An empty name wakes all workers, and '!due' those that watch the due times.
--
-- Commits with a NOTIFY wait for each other, so there are at most six in 20 ms. The first two are plain, and are left
-- out under steady load. The next three ask a worker to follow their queue, which then needs no further ones. The last
-- asks all workers to follow. `last_notify` has the start of the 20 ms (23 bits), the number of plain notifications
-- (2 bits; 3 if all follow), and a hash of each followed queue (12 bits).
CREATE OR REPLACE FUNCTION wake_queue(queue text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  last bigint;
  began bigint;
  plain bigint;
  followed bigint;
  age bigint;
  main text := queue;
  hash bigint;
BEGIN
  IF strpos(queue, '.') > 0 THEN  -- spares most sends a regular expression
    main := main_queue(queue);
  END IF;
  SELECT last_value INTO last FROM last_notify;
  began := last >> 38;
  age := (now_ms() - began) & 8388607;
  -- The short way under steady load.
  IF age < 20 AND last & 4095 = greatest(hashtext(main || began::text) & 4095, 1) THEN
    RETURN;
  END IF;
  plain := last >> 36 & 3;
  followed := last & 68719476735;
  IF age >= 20 THEN
    began := (began + age) & 8388607;
    plain := CASE WHEN age < 40 AND followed <> 0 THEN 2 ELSE 0 END;
    followed := 0;
  END IF;
  hash := greatest(hashtext(main || began::text) & 4095, 1);
  IF plain = 3 OR hash IN (followed & 4095, followed >> 12 & 4095, followed >> 24) THEN
    RETURN;
  ELSIF queue = '' OR followed >> 24 <> 0 THEN
    plain := 3;
  ELSIF plain < 2 THEN
    plain := plain + 1;
  ELSE
    followed := (followed << 12) + hash;
  END IF;
  PERFORM setval('last_notify', (began << 38) + (plain << 36) + followed);
  PERFORM pg_notify(current_schema(), CASE plain WHEN 3 THEN '' ELSE
    concat_ws(' ', queue, owner_to_wake(queue, 0), 0, CASE WHEN followed <> 0 THEN main END) END)
  WHERE may_wake();
END $$;

-- Functions of older releases call it while they are replaced.
CREATE OR REPLACE FUNCTION wake_workers() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM wake_queue('');
END $$;

-- `store_messages` notes in a setting that the transaction has delayed a message.
CREATE OR REPLACE FUNCTION wake_queues(parts text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF cardinality(parts) = 1 THEN
    PERFORM wake_queue(parts[1]);
  ELSE
    PERFORM wake_queue(part) FROM (SELECT DISTINCT unnest(parts) AS part) names;
  END IF;
  IF current_setting('leveret.delays', true) = 'on' THEN
    PERFORM wake_queue('!due');
  END IF;
END $$;

-- A worker that was woken, and has left messages in the queue, wakes another one. The third one wakes all.
CREATE OR REPLACE FUNCTION v1_pass_on(me bigint, part text, place bigint, passes bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF (SELECT seq FROM ready WHERE queue = part AND seq >= place ORDER BY seq LIMIT 1) IS NOT NULL
      AND NOT is_taken(part) AND may_wake() THEN
    PERFORM commit_quickly(), pg_notify(
      current_schema(), concat_ws(' ', part, CASE WHEN passes < 3 THEN owner_to_wake(part, me) ELSE 0 END, passes));
  END IF;
END $$;

-- As v1_look, with more in the last row. The columns behind `last_fact` are set only with `beats`.
--
--   may_rest    notifications are sent, and no older release has put its functions back
--   keeps_time  the worker is one of the two that watch the due times for all
--   misses      an owner may have to be removed soon
CREATE OR REPLACE FUNCTION v1_news(
  me bigint, my_session bigint, my_database text, my_server bigint, seen text, due_place bigint, beats boolean,
  judges boolean)
RETURNS TABLE (
  its_queue text, place bigint, snapshot text, now bigint, last_cancelled bigint, is_owner boolean, again boolean,
  last_fact bigint, may_rest boolean, owners bigint, keeps_time boolean, misses boolean, cleaned bigint)
LANGUAGE plpgsql AS $$
BEGIN
  FOR its_queue, place, snapshot, now, last_cancelled, is_owner, again IN
    SELECT * FROM v1_look(me, my_session, my_database, my_server, seen, due_place, beats, judges)
  LOOP
    EXIT WHEN its_queue IS NULL;
    RETURN NEXT;
  END LOOP;
  SELECT n INTO last_fact FROM counter WHERE name = 'fact';
  IF beats THEN
    may_rest := may_wake() AND (SELECT strpos(prosrc, 'wake_about') > 0 FROM pg_proc WHERE oid = 'v1_leave(bigint)'::regprocedure);
    cleaned := (SELECT time FROM cleaning WHERE one = 1);
    SELECT count(*) FILTER (WHERE missed IS NULL), count(*) FILTER (WHERE o.owner < me AND has_lock AND is_alive(o)) < 2,
           count(missed) > 0
    INTO owners, keeps_time, misses FROM owner o;
  END IF;
  RETURN NEXT;
END $$;
-- )sql"
