R"sql(
-- Stores and reads results, and removes whatever has expired.

CREATE OR REPLACE FUNCTION v1_keep_results(results v1_result[], ends v1_entry[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF cardinality(ends) > 0 THEN
    PERFORM lock_gates(ARRAY(SELECT gate FROM unnest(ends))), put_ends(ends);
  END IF;
  PERFORM commit_durably(), store_results(results);
END $$;

-- Also those that have expired and are still stored, so that they can be erased.
CREATE OR REPLACE FUNCTION v1_fetch(ids bytea[])
RETURNS TABLE (id bytea, reply bytea, first_line bigint, last_line bigint, data bytea) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  SELECT r.id, r.reply, r.first_line, r.last_line, r.data
  FROM unnest(ids) WITH ORDINALITY wanted (id, nth),
       LATERAL (SELECT * FROM result x WHERE x.id = wanted.id OFFSET 0) r
  ORDER BY wanted.nth, r.n;
END $$;

-- A page of the records of finished jobs: see record_page in result_store.hpp. A cursor is `xid.n`.
CREATE OR REPLACE FUNCTION v1_records(part text, after text, most_rows bigint, most_bytes bigint)
RETURNS TABLE (id bytea, reply bytea, first_line bigint, last_line bigint, data bytea) LANGUAGE plpgsql AS $$
DECLARE
  before_xid xid8 := coalesce(nullif(split_part(after, '.', 1), ''), '9223372036854775807');
  before_n bigint := coalesce(nullif(split_part(after, '.', 2), ''), '0');
  pattern text := '%' || part || '%';
  r record;
BEGIN
  FOR r IN SELECT x.xid, x.n, x.id, x.first_line, x.last_line, x.data, octet_length(x.data) AS bytes,
                  lower(encode(x.data, 'escape') COLLATE "C") LIKE pattern AS fits
           FROM result x WHERE x.reply = 'leveret.records' AND (x.xid, x.n) < (before_xid, before_n)
           ORDER BY x.xid DESC, x.n DESC LOOP
    IF r.fits THEN
      id := r.id || convert_to(chr(9) || r.xid::text || '.' || (r.n + 1), 'UTF8');
      reply := '';
      first_line := r.first_line;
      last_line := r.last_line;
      data := r.data;
      RETURN NEXT;
    END IF;
    most_rows := most_rows - 1;
    most_bytes := most_bytes - r.bytes;
    IF most_rows = 0 OR most_bytes <= 0 THEN
      RETURN QUERY SELECT ''::bytea, ''::bytea, 0::bigint, 0::bigint, convert_to(r.xid::text || '.' || r.n, 'UTF8');
      RETURN;
    END IF;
  END LOOP;
END $$;

-- As result_store::erase. The first three arrays are the members of its chunks.
CREATE OR REPLACE FUNCTION v1_erase(ids bytea[], before bytea[], instead bytea[], gates bytea[], progress bytea[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  last_counted bigint;
  growth bigint := 0;
  c record;
BEGIN
  PERFORM commit_durably();
  SELECT counted INTO last_counted FROM cleaning FOR UPDATE;
  FOR c IN SELECT * FROM unnest(ids, before, instead) chunk (id, was, data) LOOP
    WITH changed AS (UPDATE result SET data = c.data WHERE id = c.id AND data = c.was RETURNING n)
    SELECT growth + count(*) * (octet_length(c.data) - octet_length(c.was)) INTO growth FROM changed WHERE n <= last_counted;
  END LOOP;
  UPDATE cleaning SET result_bytes = greatest(result_bytes + growth, 0);
  PERFORM lock_gates(gates);
  WITH gone AS (DELETE FROM gate WHERE name = ANY (gates) AND job || '' <> '' RETURNING name)
  DELETE FROM entry WHERE gate = ANY (ARRAY(SELECT name FROM gone));
  DELETE FROM report WHERE kind = 'progress' AND id = ANY (progress);
END $$;

-- A page of the results for an address that were committed between the snapshots `seen` and `up_to` (empty: now),
-- behind the result with `after_xid` and `after_n`. A last row has `up_to` as `snapshot`, and says whether there is more.
CREATE OR REPLACE FUNCTION v1_results(
  my_server bigint, address bytea, seen text, up_to text, after_xid bigint, after_n bigint)
RETURNS TABLE (
  id bytea, reply bytea, first_line bigint, last_line bigint, data bytea, xid bigint, n bigint, snapshot text,
  more boolean)
LANGUAGE plpgsql AS $$
DECLARE
  latest pg_snapshot := coalesce(nullif(up_to, '')::pg_snapshot, pg_current_snapshot());
  last_xid xid8 := after_xid::text;
  ended record;
  room bigint := 2 << 20;
BEGIN
  PERFORM expect(my_server = server_id());
  <<page>>
  FOR ended IN SELECT * FROM ended_between(seen::pg_snapshot, latest) LOOP
    FOR id, reply, first_line, last_line, data, xid, n IN
      SELECT r.id, r.reply, r.first_line, r.last_line, r.data, r.xid::text::bigint, r.n FROM result r
      WHERE r.reply = address AND r.xid >= greatest(ended.low, last_xid) AND r.xid < ended.high
        AND (r.xid > last_xid OR r.n > after_n) AND pg_visible_in_snapshot(r.xid, latest)
      ORDER BY r.xid, r.n
    LOOP
      RETURN NEXT;
      room := room - octet_length(data) - 1000;
      EXIT page WHEN room <= 0;
    END LOOP;
  END LOOP;
  data := NULL;
  snapshot := latest::text;
  more := room <= 0;
  RETURN NEXT;
END $$;

-- Drops the oldest results until `excess` bytes are free, or until it has passed `step` rows. Only rows up to the number
-- `counted` count. result_cap.hpp describes the key `dropped results`.
--
-- A search finds a job by its record, and the jobs of a message share one. So a record waits for the results of other
-- lines, and goes with the last result of its message, as do the steps and the progress of these jobs. Ten results are
-- enough to tell: an id that is used again and again has many, all of line 1.
CREATE OR REPLACE FUNCTION drop_early(excess bigint, counted bigint, step bigint, OUT freed bigint, OUT more boolean)
LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  so_far bigint[] := (SELECT string_to_array(encode(value, 'escape'), ' ') FROM once
                      WHERE key = 'dropped results' AND expires + 0 > now);
  passed bigint := coalesce(so_far[3], 0);
  r record;
  recorded bytea;  -- the message of the last row, if that was a record; its result may come next
  numbers bigint[];
BEGIN
  freed := 0;
  FOR r IN SELECT n, first_line, is_record, CASE WHEN is_record THEN substr(id, length('record ') + 1) ELSE id END AS id
           FROM result, LATERAL (SELECT reply = 'leveret.records') kind (is_record)
           WHERE n > passed AND n <= counted ORDER BY n LIMIT step + 1 LOOP
    EXIT WHEN (step <= 0 OR freed >= excess) AND (r.is_record OR r.id IS DISTINCT FROM recorded);
    recorded := CASE WHEN r.is_record THEN r.id END;
    passed := r.n;
    step := step - 1;
    CONTINUE WHEN r.is_record AND EXISTS (
      SELECT FROM (SELECT first_line FROM result WHERE id = r.id LIMIT 10) x WHERE x.first_line <> r.first_line);
    numbers := ARRAY[r.n];
    IF NOT r.is_record AND NOT EXISTS (SELECT FROM result WHERE id = r.id AND n <> r.n) THEN
      numbers := numbers || ARRAY(SELECT n FROM result WHERE id = convert_to('record' || chr(9), 'UTF8') || r.id);
      -- The character behind "/" is "0".
      DELETE FROM report WHERE kind = 'progress' AND id > r.id || '/' AND id < r.id || '0';
      DELETE FROM once WHERE key > 'progress of ' || r.id || '/' AND key < 'progress of ' || r.id || '0';
      UPDATE gate SET expires = now WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM gate WHERE job <> '' AND job > r.id || '/' AND job < r.id || '0'
          AND expires + 0 <= now + 86400000 FOR UPDATE SKIP LOCKED));
    END IF;
    WITH gone AS (DELETE FROM result WHERE n = ANY (numbers) RETURNING n, octet_length(data) AS bytes)
    SELECT freed + coalesce(sum(bytes), 0) INTO freed FROM gone WHERE n <= counted;
  END LOOP;
  more := step <= 0 AND freed < excess;
  INSERT INTO once
  VALUES ('dropped results', concat_ws(' ', coalesce(so_far[1], 0) + freed, now, passed)::bytea, now + 7 * 86400000)
  ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires;
END $$;

-- Removes up to 5,000 expired rows of each kind, and results above the cap, which is `cap_bytes` unless one was set.
-- Returns true if there may be more; then call it with `goes_on`. Otherwise it does nothing if any program has cleaned
-- in the last seconds. Returns null instead of false if the cap has just dropped something.
CREATE OR REPLACE FUNCTION v1_clean(cap_bytes bigint, goes_on boolean) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  step CONSTANT bigint := 5000;
  now bigint := now_ms();
  c cleaning;
  cap bigint := coalesce((SELECT encode(value, 'escape')::bigint FROM once WHERE key = 'cap on results'), cap_bytes);
  freed bigint;
  removed bigint;
  sent_to text;
  more boolean;
BEGIN
  PERFORM commit_quickly();
  SELECT * INTO c FROM cleaning WHERE goes_on OR abs(now - time) >= 4000 FOR UPDATE SKIP LOCKED;
  IF NOT FOUND THEN
    RETURN false;
  END IF;
  IF abs(now - c.time) >= 4000 THEN
    -- Counts up to the last result of the previous time, because results before that one are committed by now.
    c.result_bytes := c.result_bytes
      + (SELECT coalesce(sum(octet_length(data)), 0) FROM result WHERE n > c.counted AND n <= c.seen);
    c.counted := c.seen;
    c.seen := greatest(c.seen, (SELECT max(n) FROM result));
    c.time := now;
  END IF;
  WITH gone AS (
    DELETE FROM result WHERE n = ANY (ARRAY(SELECT n FROM result WHERE expires <= now ORDER BY expires LIMIT step))
    RETURNING n, octet_length(data) AS bytes)
  SELECT count(*) = step, greatest(c.result_bytes - coalesce(sum(bytes) FILTER (WHERE n <= c.counted), 0), 0)
  INTO more, c.result_bytes FROM gone;
  IF NOT more AND c.result_bytes > cap THEN
    SELECT * INTO freed, more FROM drop_early(c.result_bytes - cap, c.counted, step / 5);
    c.result_bytes := greatest(c.result_bytes - freed, 0);
  END IF;
  UPDATE cleaning SET time = c.time, result_bytes = c.result_bytes, counted = c.counted, seen = c.seen;

  WITH gone AS (
    DELETE FROM receipt WHERE ctid = ANY (ARRAY(
      SELECT ctid FROM receipt WHERE expires <= now AND expires <> 1 ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED))
    RETURNING expires, answer
  )
  SELECT count(*), string_agg(DISTINCT answer, ' ') FILTER (WHERE expires = 0 AND answer NOT LIKE 'priority/%')
  INTO removed, sent_to FROM gone;
  -- The queues of v1_publish_in_transaction.
  PERFORM announce(name) FROM (SELECT DISTINCT name FROM string_to_table(sent_to, ' ') name WHERE name <> '') names;
  more := more OR removed = step;
  DELETE FROM once WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM once WHERE expires <= now ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := more OR removed = step;
  DELETE FROM report WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM report
    WHERE expires <= now AND id <> ALL (ARRAY(SELECT id FROM renewed_report WHERE kind = 'worker' AND beat IS NOT NULL))
    ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := more OR removed = step;
  more := clean_cancelled(now, step) OR more;
  PERFORM clean_queues(now);
  more := let_out_told(step) OR more;
  more := clean_gates(now, step) OR more;
  RETURN CASE WHEN more OR NOT EXISTS (
    SELECT FROM once WHERE key = 'dropped results' AND expires + 0 >= c.time + 7 * 86400000) THEN more END;
END $$;
-- )sql"
