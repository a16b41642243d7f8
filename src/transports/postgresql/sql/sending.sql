R"sql(
-- Stores messages, and reserves their idempotency keys. There is no EXCEPTION block here, because many savepoints in a
-- caller's transaction slow down the whole server.

-- Ignores a message whose id is already in its queue.
CREATE OR REPLACE FUNCTION store_messages(messages v1_message[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  WITH added AS (
    INSERT INTO body (msg, stored, due, jobs, priority, queue, id, reply, key, job, headers, data)
    SELECT nextval('numbers'), now, CASE WHEN m.due = never_due() AND arrival_in(m.headers) IS NOT NULL THEN now ELSE m.due END,
           m.jobs, m.priority, m.queue, m.id, m.reply,
           CASE m.until WHEN 'window' THEN '' ELSE m.key END, m.job, m.headers, m.data
    FROM unnest(messages) m
    ON CONFLICT (id, queue) DO NOTHING
    RETURNING msg, queue, due, jobs, octet_length(data) AS bytes, CASE WHEN due = now THEN (arrival_in(headers))[1] END AS turn
  ), later AS (
    INSERT INTO delayed (due, msg, queue, jobs, bytes, gate)
    SELECT due, msg, queue, jobs, bytes, turn FROM added WHERE due > now OR turn IS NOT NULL
    RETURNING set_config('leveret.delays', 'on', true)
  )
  INSERT INTO ready (queue, seq, msg, jobs, bytes) SELECT queue, msg, msg, jobs, bytes FROM added WHERE due <= now AND turn IS NULL;
END $$;

-- The same for one message that is due and has no key.
CREATE OR REPLACE FUNCTION store_plain_message(one v1_message) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  its_msg bigint := nextval('numbers');
BEGIN
  INSERT INTO body (msg, stored, due, jobs, priority, queue, id, reply, key, job, headers, data)
  VALUES (its_msg, now_ms(), one.due, one.jobs, one.priority, one.queue, one.id, one.reply, '', one.job, one.headers, one.data)
  ON CONFLICT (id, queue) DO NOTHING;
  IF FOUND THEN
    INSERT INTO ready (queue, seq, msg, jobs, bytes) VALUES (one.queue, its_msg, its_msg, one.jobs, octet_length(one.data));
  END IF;
END $$;

CREATE OR REPLACE FUNCTION store_results(results v1_result[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  INSERT INTO result (expires, first_line, last_line, id, reply, data)
  SELECT now + r.keep_ms, r.first_line, r.last_line, r.id, r.reply, r.data FROM unnest(results) r;
END $$;

-- Gives a free key to `taker` and returns null, or returns the key's value. Waits for an open transaction that has
-- taken the key. With `pin`, the holder cannot release the key until this transaction ends.
CREATE OR REPLACE FUNCTION take_key(wanted bytea, taker bytea, keep_ms bigint, pin boolean)
RETURNS bytea LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  held once;
BEGIN
  LOOP
    IF pin THEN
      SELECT * INTO held FROM once WHERE key = wanted FOR KEY SHARE;
    ELSE
      SELECT * INTO held FROM once WHERE key = wanted;
    END IF;
    IF NOT FOUND THEN
      INSERT INTO once VALUES (wanted, taker, now + keep_ms) ON CONFLICT DO NOTHING;
    ELSIF held.expires <= now THEN
      UPDATE once SET value = taker, expires = now + keep_ms WHERE key = wanted AND expires + 0 <= now;
    ELSE
      RETURN held.value;
    END IF;
    IF FOUND THEN
      RETURN NULL;
    END IF;
  END LOOP;
END $$;

-- `ref` of a message is its position, from 0. A result is stored with the message that has its `ref`. Returns
-- `<ref>:<job id in hexadecimal>,` for each message that was not stored because another job has its key.
CREATE OR REPLACE FUNCTION publish(messages v1_message[], results v1_result[], pin boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  m record;
  holder bytea;
  skipped bigint[] := '{}';
  answer text[] := '{}';
  one v1_message := messages[1];
  turns bytea[];
  nothing text;
BEGIN
  -- The short way for the usual send.
  IF cardinality(messages) = 1 AND cardinality(results) = 0 AND one.key = '' AND one.due <= now_ms() THEN
    nothing := store_plain_message(one);
    RETURN '';
  END IF;
  IF NOT pin AND (cardinality(messages) > 1 OR one.due = never_due()) THEN  -- not in an application's transaction
    SELECT array_agg(DISTINCT (arrival_in(headers))[1]) INTO turns FROM unnest(messages) WHERE due = never_due();
    PERFORM lock_turns(turns) WHERE turns IS NOT NULL;
  END IF;
  -- In the order of the keys, so that two senders cannot deadlock.
  FOR m IN SELECT ref, id, until, key_ms, key, job FROM unnest(messages) WHERE key_ms > 0 ORDER BY key, ref LOOP
    -- A job that is unique until its start must not start before the sender's changes are committed.
    -- An older snapshot may show a holder that has ended. The lock then raises a serialization error.
    holder := take_key(m.key, m.job, m.key_ms,
                       pin AND (m.until = 'start' OR current_setting('transaction_isolation') <> 'read committed'));
    -- A job that has the key and is named after this message: the message was sent again.
    CONTINUE WHEN holder IS NULL OR holder = m.job AND m.job = m.id || '/1'::bytea;
    skipped := skipped || m.ref;
    answer := answer || (m.ref || ':' || encode(holder, 'hex') || ',');
  END LOOP;
  IF skipped <> '{}' THEN
    messages := ARRAY(SELECT each FROM unnest(messages) each WHERE each.ref <> ALL (skipped));
    results := ARRAY(SELECT each FROM unnest(results) each WHERE each.ref <> ALL (skipped));
  END IF;
  IF turns IS NULL THEN
    PERFORM store_messages(messages);
  ELSE
    PERFORM store_in_turn(messages, turns);
  END IF;
  IF cardinality(results) > 0 THEN
    PERFORM store_results(results);
  END IF;
  RETURN array_to_string(answer, '');
END $$;

-- For a transaction of an application. Workers are woken when it commits, through the receipt.
CREATE OR REPLACE FUNCTION publish_in_transaction(messages v1_message[], results v1_result[])
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO receipt VALUES (0, nextval('numbers'), array_to_string(ARRAY(SELECT DISTINCT queue FROM unnest(messages)), ' '));
  RETURN publish(messages, results, true);
END $$;

CREATE OR REPLACE FUNCTION v1_wake_at_commit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF NEW.expires = 0 AND NOT starts_with(NEW.answer, 'priority/') THEN
    PERFORM wake_queues(string_to_array(NEW.answer, ' '));
  ELSIF NEW.expires = 1 THEN
    PERFORM let_out_at_commit(decode(NEW.answer, 'hex'));
  END IF;
  RETURN NULL;
END $$;

DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'receipt'::regclass) THEN
    CREATE CONSTRAINT TRIGGER wake_at_commit AFTER INSERT ON receipt INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION v1_wake_at_commit();
  END IF;
END $$;

-- Takes text, which all drivers pass in the same way. Returns null if this is another database than the sender's: an
-- error would spoil the caller's transaction. Otherwise returns the id of the transaction or its savepoint, a space, and
-- the answer of `publish`. `database` is empty if the sender's own connection has not been served yet.
--
-- The sender may not have declared the queues. Doing it here could fail or block other senders, so the receipt names
-- them for v1_clean.
CREATE OR REPLACE FUNCTION v1_publish_in_transaction(database text, messages text, results text)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  outermost bigint;
  innermost bigint;
  parsed v1_message[] := messages::v1_message[];
  queues text := (parsed[1]).queue;
BEGIN
  IF database NOT IN ('', database_id()) THEN
    RETURN NULL;
  END IF;
  IF cardinality(parsed) <> 1 THEN
    queues := array_to_string(ARRAY(SELECT DISTINCT queue FROM unnest(parsed)), ' ');
  END IF;
  -- Only a row tells the id of a savepoint, and only its lower 32 bits.
  INSERT INTO receipt VALUES (0, nextval('numbers'), queues) RETURNING xmin::text::bigint INTO innermost;
  outermost := pg_current_xact_id()::text::bigint;
  RETURN outermost + ((innermost - outermost) & 4294967295) || ' ' ||
         publish(parsed, results::v1_result[], true);
END $$;

-- For a transport's own connection. The receipt lets it find out what became of a statement without an answer.
CREATE OR REPLACE FUNCTION v1_publish(
  database text, my_expires bigint, my_token bigint, messages v1_message[], results v1_result[])
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  my_answer text;
  one v1_message := messages[1];
  nothing text;
BEGIN
  -- The short way has no use for this check, unless workers need a fact of the sender to find the queue.
  IF strpos(one.queue, '.') > 0 THEN
    nothing := expect(database = database_id());
  END IF;
  nothing := commit_durably();
  INSERT INTO receipt VALUES (my_expires, my_token, '');
  -- The short way for the usual send.
  IF cardinality(messages) = 1 AND cardinality(results) = 0 AND one.key = '' AND one.due = 0 THEN
    PERFORM FROM queue WHERE name = one.queue AND idle_since IS NULL;
    IF FOUND THEN
      nothing := store_plain_message(one);
      nothing := wake_queue(one.queue);
      RETURN '';
    END IF;
  END IF;
  nothing := expect(database = database_id());
  -- The sender may have declared a queue long ago: see clean_queues.
  PERFORM announce(m.queue) FROM unnest(messages) m
  WHERE NOT EXISTS (SELECT FROM queue q WHERE q.name = m.queue AND q.idle_since IS NULL OFFSET 0);
  my_answer := publish(messages, results, false);
  IF my_answer <> '' THEN
    UPDATE receipt SET answer = my_answer WHERE expires = my_expires AND token = my_token;
  END IF;
  PERFORM wake_queues(ARRAY(SELECT DISTINCT queue FROM unnest(messages)));
  RETURN my_answer;
END $$;

-- Returns the answer of an earlier v1_publish. Null means that it stored nothing, and never will.
CREATE OR REPLACE FUNCTION v1_receipt(my_expires bigint, my_token bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  my_answer text;
BEGIN
  PERFORM commit_durably();
  INSERT INTO receipt VALUES (my_expires, my_token, 'void') ON CONFLICT DO NOTHING;
  -- It writes, so that this commit waits until the replicas have the earlier one too.
  UPDATE receipt SET answer = answer WHERE expires = my_expires AND token = my_token RETURNING answer INTO my_answer;
  RETURN nullif(my_answer, 'void');
END $$;

-- As result_store::exchange.
CREATE OR REPLACE FUNCTION v1_exchange(wanted bytea, expected bytea, new_value bytea, keep_ms bigint)
RETURNS bytea LANGUAGE plpgsql AS $$
DECLARE
  held bytea;
BEGIN
  PERFORM commit_durably();
  IF expected = '' AND new_value <> '' THEN
    RETURN coalesce(take_key(wanted, new_value, keep_ms, false), new_value);
  END IF;
  IF expected = new_value THEN
    RETURN coalesce((SELECT value FROM once WHERE key = wanted AND expires + 0 > now_ms()), '');
  END IF;
  SELECT value INTO held FROM once WHERE key = wanted AND expires + 0 > now_ms() FOR UPDATE;
  IF held IS DISTINCT FROM expected THEN
    RETURN coalesce(held, '');
  ELSIF new_value = '' THEN
    DELETE FROM once WHERE key = wanted;
  ELSE
    UPDATE once SET value = new_value WHERE key = wanted;
  END IF;
  RETURN new_value;
END $$;
-- )sql"
