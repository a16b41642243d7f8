R"sql(
-- Finds jobs in all queues, and ends jobs that wait.

-- The keys of a message in the index of job ids: see docs/adr/0082-an-index-of-job-ids.md. A key is the start of a
-- string behind "id", which may also be in an argument. Ids that name the message have none. The empty key stands for
-- many strings that do not look like Leveret's ids. Stored indexes depend on this function, so it must not change.
CREATE OR REPLACE FUNCTION id_keys(message_id bytea, data bytea) RETURNS bytea[] LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
  step CONSTANT int := 1 << 20;
  own text := '"id":"' || encode(message_id, 'escape') || '/';
  whole bytea := data || '';
  ids text[] := '{}';
BEGIN
  -- In slices that overlap, because the text of a large value would be too large.
  FOR at IN 1..length(whole) BY step LOOP
    ids := ids || ARRAY(
      SELECT split_part(rest, '"', 2)
      FROM string_to_table(replace(encode(substr(whole, at, step + 4096), 'escape'), own, ''), '"id"') rest
      WHERE btrim(split_part(rest, '"', 1), ' ' || chr(9) || chr(13)) = ':');
  END LOOP;
  RETURN ARRAY(
    SELECT DISTINCT CASE WHEN cardinality(ids) <= 16 OR rtrim(id, '0123456789') LIKE '%/'
                         THEN substr(decode(id, 'escape'), 1, 300) ELSE '' END
    FROM unnest(ids) id);
END $$;

-- The messages that contain one of `texts`: see message_search::seek and kEveryJob. `more`: not all were read.
CREATE OR REPLACE FUNCTION seek_jobs(texts bytea[], OUT msgs bigint[], OUT more boolean)
LANGUAGE plpgsql STABLE SET enable_bitmapscan = on AS $$
DECLARE
  most CONSTANT bigint := 10000;
  reads_all boolean := texts = ARRAY['"task"'::bytea]
    OR NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('body_by_job_id') AND indisvalid);
  keys bytea[] := ARRAY(
    SELECT unnest(id_keys(' ', '"id":'::bytea || t)) FROM unnest(texts) t
    UNION SELECT '' FROM unnest(texts) t WHERE encode(t, 'escape') !~ '^"[^"]*/[0-9]*"');
BEGIN
  WITH candidate AS (
    (SELECT 1 AS part, msg, bytes FROM leased WHERE reads_all LIMIT most + 1)
    UNION ALL (SELECT 2, msg, bytes FROM delayed WHERE reads_all ORDER BY due, msg LIMIT most + 1)
    UNION ALL (SELECT 3, msg, octet_length(data) FROM body WHERE reads_all ORDER BY msg DESC LIMIT most + 1)
    UNION ALL (SELECT 3, msg, octet_length(data) FROM body
               WHERE NOT reads_all AND position('"id"'::bytea IN data) > 0 AND id_keys(id, data) && keys LIMIT most + 1)
  ), summed AS (
    SELECT part, msg, row_number() OVER in_part <= most AND sum(bytes) OVER in_part - bytes <= 64 << 20 AS fits
    FROM (SELECT *, row_number() OVER () AS nth FROM candidate) numbered WINDOW in_part AS (PARTITION BY part ORDER BY nth))
  SELECT array_agg(DISTINCT msg) FILTER (WHERE fits), coalesce(bool_or(part = 3 AND NOT fits), false) INTO msgs, more
  FROM summed;
  msgs := ARRAY(
    SELECT m FROM unnest(msgs) m, LATERAL (SELECT data || '' AS data FROM body WHERE msg = m OFFSET 0) b
    WHERE EXISTS (SELECT FROM unnest(texts) t WHERE position(t IN b.data) > 0));
END $$;

-- As message_index::find_message. The first columns are those of v1_bodies. `kind` is the state of a message, or:
--
--   dead       `msg` is the number of a dead job, and `data` its record
--   cancelled  `msg` is the number of a cancellation, `due` its time, and `flag` its `terminate`
--   more       `seek` has not read all messages
--
-- For a running message, `flag` says that its holder is gone, and `entries` is its `taken_after`. For others, `flag` says
-- that counting has stopped at `jobs_before`.
CREATE OR REPLACE FUNCTION v1_find_message(job_ids bytea[], message_ids bytea[], seek boolean, counts boolean)
RETURNS TABLE (
  msg bigint, queue text, id bytea, reply bytea, due bigint, jobs bigint, priority bigint, headers bytea, data bytea,
  kind text, flag boolean, jobs_before bigint, gate bytea, entries bigint, from_key bytea, to_key bytea,
  holder_pid bigint, holder_name bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
  most CONSTANT bigint := 100000;
  now bigint := now_ms();
  sought bigint[];
  holder bigint;
  its_taken_after bigint;
  place bigint;
  d delayed;
BEGIN
  IF seek THEN
    SELECT * INTO sought, flag FROM seek_jobs(ARRAY(SELECT '"'::bytea || j || '"'::bytea FROM unnest(job_ids) j));
    kind := 'more';
    IF flag THEN
      RETURN NEXT;
    END IF;
  END IF;
  kind := 'dead';
  FOR msg, queue, id, data IN
    SELECT * FROM (SELECT x.n, x.queue, x.id, x.record FROM dead x WHERE x.id = ANY (job_ids) OFFSET 0) found ORDER BY n
  LOOP
    RETURN NEXT;
  END LOOP;
  kind := 'cancelled';
  data := NULL;
  FOR msg, id, due, flag IN SELECT c.n, c.id, c.time, c.terminate FROM cancelled c WHERE c.id = ANY (job_ids) LOOP
    RETURN NEXT;
  END LOOP;
  sought := sought || ARRAY(SELECT b.msg FROM body b WHERE b.id = ANY (message_ids))
                   || ARRAY(SELECT x.msg FROM delayed x WHERE x.job = ANY (job_ids) AND x.job IS NOT NULL);
  FOR msg, queue, id, reply, due, jobs, priority, headers, data IN
    SELECT b.msg, b.queue, b.id, b.reply, b.due, b.jobs, b.priority, b.headers, b.data FROM body b WHERE b.msg = ANY (sought)
  LOOP
    SELECT l.owner, l.taken_after INTO holder, its_taken_after FROM leased l WHERE l.msg = v1_find_message.msg;
    SELECT * INTO d FROM delayed x WHERE x.due = v1_find_message.due AND x.msg = v1_find_message.msg AND x.due > now;
    kind := CASE WHEN holder IS NOT NULL THEN 'running' WHEN d.parked THEN 'parked' WHEN NOT d.parked THEN 'delayed'
                 ELSE 'ready' END;
    SELECT d.gate, coalesce(its_taken_after, d.entries), d.from_key, d.to_key, NULL
    INTO gate, entries, from_key, to_key, jobs_before;
    SELECT o.pid, o.name, o.session <> 0 AND NOT is_alive(o) INTO holder_pid, holder_name, flag
    FROM owner o WHERE o.owner = holder;
    IF counts AND kind = 'parked' THEN
      SELECT p.jobs_before, p.more_before INTO jobs_before, flag FROM v1_parked('', d.job, d.msg - 1, 1, true) p;
    ELSIF counts AND kind = 'ready' THEN
      place := place_of(queue, msg);
      SELECT coalesce(sum(n), 0), count(*) = most INTO jobs_before, flag FROM (
        SELECT r.jobs AS n FROM ready r WHERE r.queue = v1_find_message.queue AND r.seq < place
        ORDER BY r.seq DESC LIMIT most) in_front
      HAVING place IS NOT NULL;
    END IF;
    RETURN NEXT;
  END LOOP;
END $$;

-- As message_index::end_waiting. `messages` are the rests, without jobs if nothing is left, and `seen` has their numbers of
-- jobs before. Every `ref` is the index of a change, from 0. Returns those of the changes that it made.
CREATE OR REPLACE FUNCTION v1_end_waiting(
  messages v1_message[], seen bigint[], results v1_result[], ends v1_entry[], notices v1_message[])
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  msgs bigint[] := ARRAY(SELECT (SELECT msg FROM body WHERE id = each.id AND queue = each.queue) FROM unnest(messages) each);
  m v1_message;
  its_msg bigint;
  its_due bigint;
  place bigint;
  d delayed;
  made bigint[] := '{}';
  removed bigint[] := '{}';
  changes v1_limit_change[] := '{}';
BEGIN
  PERFORM commit_durably(), lock_cancellations(true);
  PERFORM lock_gates(ARRAY(
    SELECT gate FROM unnest(ends) UNION SELECT gate FROM unnest(permits_of(msgs))
    UNION SELECT (SELECT gate FROM delayed WHERE due = b.due AND msg = b.msg) FROM body b WHERE b.msg = ANY (msgs)));
  FOREACH m IN ARRAY messages LOOP
    its_msg := msgs[m.ref + 1];
    its_due := (SELECT due FROM body WHERE msg = its_msg);
    place := NULL;
    SELECT * INTO d FROM delayed WHERE due = its_due AND msg = its_msg AND jobs = seen[m.ref + 1] FOR UPDATE;
    IF NOT FOUND THEN
      place := place_of(m.queue, its_msg);
      PERFORM FROM ready WHERE queue = m.queue AND seq = place AND jobs = seen[m.ref + 1] FOR UPDATE;
      CONTINUE WHEN NOT FOUND;
    END IF;
    made := made || m.ref;
    IF m.jobs > 0 THEN
      UPDATE body SET jobs = m.jobs, headers = m.headers, data = m.data WHERE msg = its_msg;
      -- With a new `xid`, workers that have skipped the locked row find it again.
      UPDATE delayed SET jobs = m.jobs, bytes = octet_length(m.data), xid = pg_current_xact_id()
      WHERE due = d.due AND msg = d.msg;
      UPDATE ready SET jobs = m.jobs, bytes = octet_length(m.data), xid = pg_current_xact_id()
      WHERE queue = m.queue AND seq = place;
      CONTINUE;
    END IF;
    removed := removed || its_msg;
    IF place IS NOT NULL THEN
      DELETE FROM ready WHERE queue = m.queue AND seq = place;
    ELSE
      DELETE FROM delayed WHERE due = d.due AND msg = d.msg;
    END IF;
    IF d.ticket <> '' THEN
      changes := changes || (d.gate, NULL, 0, 0, -1, 0)::v1_limit_change;
    END IF;
  END LOOP;
  PERFORM let_out(change_limits(changes || permits_of(removed)));
  PERFORM drop_bodies(removed),
          store_results(ARRAY(SELECT each FROM unnest(results) each WHERE each.ref = ANY (made))),
          put_ends(ARRAY(SELECT each FROM unnest(ends) each WHERE each.ref = ANY (made))),
          store_messages(ARRAY(SELECT each FROM unnest(notices) each WHERE each.ref = ANY (made))),
          wake_queues(ARRAY(SELECT queue FROM unnest(notices) UNION SELECT queue FROM unnest(messages) WHERE jobs > 0));
  RETURN QUERY SELECT unnest(made);
END $$;

-- As message_index::replace_waiting. `successors` has one element. `seen` has at most one, as for v1_end_waiting.
--
-- The key is not locked, because gates come first. Only a worker that has the message releases it.
CREATE OR REPLACE FUNCTION v1_replace_waiting(successors v1_message[], seen v1_message[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  m v1_message := successors[1];
  held bytea := (SELECT value FROM once WHERE key = m.key AND expires + 0 > now_ms() AND names_job(value, m.job));
BEGIN
  PERFORM commit_durably();
  IF cardinality(seen) = 0 THEN
    DELETE FROM once WHERE key = m.key AND value = held;
    RETURN false;
  END IF;
  IF held IS NULL THEN
    RETURN false;
  END IF;
  PERFORM v1_end_waiting(seen, '{1}', '{}', '{}', '{}');
  IF NOT FOUND THEN
    RETURN false;
  END IF;
  INSERT INTO once AS old VALUES (m.key, held, now_ms() + m.key_ms)
  ON CONFLICT (key) DO UPDATE SET expires = excluded.expires WHERE old.value = held;
  PERFORM store_messages(successors), wake_queues(ARRAY[m.queue]);
  RETURN true;
END $$;
-- )sql"
