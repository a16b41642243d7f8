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

-- As result_store::find_without_record. A row without an id has the cursor of the next page.
CREATE OR REPLACE FUNCTION v1_without_record(after text, most_rows bigint)
RETURNS TABLE (id bytea, n bigint) LANGUAGE plpgsql AS $$
DECLARE
  before_n bigint := coalesce(nullif(after, ''), '9223372036854775807');
  prefix bytea := convert_to('record' || chr(9), 'UTF8');
BEGIN
  RETURN QUERY
  WITH page AS (SELECT * FROM result r WHERE r.n < before_n ORDER BY r.n DESC LIMIT most_rows)
  SELECT p.id, p.n FROM page p
  WHERE CASE WHEN p.reply = 'leveret.records' THEN false
             WHEN EXISTS (SELECT FROM result x WHERE x.id = prefix || p.id AND x.first_line <= p.last_line
                                                 AND x.last_line >= p.first_line OFFSET 0) THEN false
             ELSE position('"result'::bytea IN p.data) > 0 END
  UNION ALL
  SELECT NULL, min(p.n) FROM page p HAVING count(*) = most_rows;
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

-- The cap keeps its state in keys, for 7 days.
CREATE OR REPLACE FUNCTION numbers_in(its_key bytea) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN (SELECT string_to_array(encode(value, 'escape'), ' ') FROM once WHERE key = its_key AND expires + 0 > now_ms());
END $$;

CREATE OR REPLACE FUNCTION keep_numbers(its_key bytea, numbers bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO once VALUES (its_key, array_to_string(numbers, ' ')::bytea, now_ms() + 7 * 86400000)
  ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires;
END $$;

-- A line of a record without its arguments, if that is shorter: see contracts/README.md. The parser gets the escaped
-- bytes, so it refuses no character, and the other members stay as they are in any encoding.
CREATE OR REPLACE FUNCTION without_arguments(line bytea) RETURNS bytea LANGUAGE plpgsql STABLE AS $$
DECLARE
  escaped text := replace(replace(encode(line, 'escape'), $r$\\\\$r$, $r$\134\134$r$), $r$\\"$r$, $r$\134\042$r$);
  rest text;
  short bytea;
BEGIN
  SELECT CASE WHEN bool_or(key = 'task') THEN string_agg(concat(to_json(key), ':', value, ','), '') FILTER (
    WHERE key NOT IN ('args', 'kwargs', 'value_types', 'foreign_object', 'capped', 'cut_from')) END
  INTO rest FROM json_each(replace(escaped, chr(92), $r$\\$r$)::json);
  short := decode(concat('{', replace(rest, $r$\\$r$, chr(92)), $r$"args":["\342\200\246"],"capped":$r$, 'true,"cut_from":',
                         length(line), '}'), 'escape');
  RETURN CASE WHEN length(short) < length(line) THEN short ELSE line END;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
  RETURN line;
END $$;

-- While arguments take over half the cap, drops those of the oldest records, until `total` is at the cap. With `more`
-- it has paused, and no job may be dropped yet. Only rows up to the number `counted` count.
--
-- Earlier releases store records too, so no counter could be right. It measures from the newest record backwards
-- instead, in steps. The key `dropped arguments` has these numbers:
--
--   passed  the last record that has lost its arguments, or had too few
--   edge    the last row that may lose them; while it measures, the next row to read
--   room    while it measures, what is left of half the cap; otherwise 0
--   level   it measures again when `total` and all dropped bytes exceed this
--   until   or at this time
CREATE OR REPLACE FUNCTION drop_arguments(total bigint, cap bigint, counted bigint, OUT freed bigint, OUT more boolean)
LANGUAGE plpgsql AS $$
DECLARE
  bare_record CONSTANT int := 160;  -- about the size of a record without arguments
  short_line CONSTANT int := 128;
  step CONSTANT int := 20000;
  now bigint := now_ms();
  stored bigint[] := numbers_in('dropped arguments');
  passed bigint := coalesce(stored[1], 0);
  edge bigint := coalesce(stored[2], 0);
  room bigint := coalesce(stored[3], 0);
  level bigint := coalesce(stored[4], 0);
  until bigint := coalesce(stored[5], 0);
  ever bigint := total + coalesce((numbers_in('dropped results'))[1], 0);
  work bigint := 4 << 20;
  short bytea;
  r record;
BEGIN
  freed := 0;
  IF room = 0 AND (now >= until OR passed >= edge AND ever > level) THEN
    edge := counted;
    room := cap / 2 + 1;
  END IF;
  IF room > 0 THEN
    FOR r IN SELECT n, CASE WHEN reply = 'leveret.records' THEN octet_length(data) ELSE 0 END AS bytes
             FROM result WHERE n > passed AND n <= edge ORDER BY n DESC LIMIT step LOOP
      room := greatest(room - greatest(r.bytes - bare_record, 0), 0);
      edge := r.n - (room > 0)::int;
      EXIT WHEN room = 0;
    END LOOP;
    IF NOT EXISTS (SELECT FROM result WHERE n > passed AND n <= edge) THEN
      edge := passed;
      room := 0;
    END IF;
    level := ever + cap / 16;
    until := now + 600000;
  END IF;
  WHILE room = 0 AND passed < edge AND total - freed > cap AND work > 0 LOOP
    SELECT n, CASE WHEN reply = 'leveret.records' THEN data END AS data INTO r
    FROM result WHERE n > passed AND n <= edge ORDER BY n LIMIT 1;
    passed := coalesce(r.n, edge);
    work := work - 2000 - coalesce(length(r.data), 0);
    SELECT string_agg(CASE WHEN nth > 1 AND length(line) > short_line THEN without_arguments(line) ELSE line END
                      || decode('0a', 'hex'), '' ORDER BY nth)
    INTO short FROM lines_of(r.data) WITH ORDINALITY lines (line, nth);
    IF length(short) < length(r.data) THEN
      UPDATE result SET data = short WHERE n = r.n;
      freed := freed + length(r.data) - length(short);
    END IF;
  END LOOP;
  -- If arguments come faster than this can read them, whole jobs must go, or the disk would fill.
  more := total - freed > cap
    AND (room > 0 OR CASE WHEN passed < edge THEN ever - level <= greatest(cap, 1 << 30) ELSE ever > level END);
  PERFORM keep_numbers('dropped arguments', ARRAY[passed, edge, room, level, until]);
  PERFORM keep_numbers('dropped results', ARRAY[ever - total + freed, now, coalesce((numbers_in('dropped results'))[3], 0)])
  WHERE freed > 0;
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
  so_far bigint[] := numbers_in('dropped results');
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
  PERFORM keep_numbers('dropped results', ARRAY[coalesce(so_far[1], 0) + freed, now, passed]);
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
  sweeps boolean;
  last_time bigint;
BEGIN
  PERFORM commit_quickly();
  SELECT * INTO c FROM cleaning WHERE goes_on OR abs(now - time) >= 4000 FOR UPDATE SKIP LOCKED;
  IF NOT FOUND THEN
    RETURN false;
  END IF;
  last_time := least(c.time, now);
  sweeps := must_sweep(c, now);
  IF sweeps THEN
    SELECT 0, 0, NULL, NULL, NULL INTO c.first_expiry, c.last_receipt, c.swept_at, c.places, c.places_seen;
  END IF;
  IF abs(now - c.time) >= 4000 THEN
    -- Counts up to the last result of the previous time, because results before that one are committed by now.
    c.result_bytes := c.result_bytes
      + (SELECT coalesce(sum(octet_length(data)), 0) FROM result WHERE n > c.counted AND n <= c.seen);
    c.counted := c.seen;
    c.seen := greatest(c.seen, (SELECT max(n) FROM result WHERE n > c.seen));
    c.time := now;
  END IF;
  WITH gone AS (
    DELETE FROM result WHERE n = ANY (ARRAY(
      SELECT n FROM result WHERE expires BETWEEN c.first_expiry AND now ORDER BY expires LIMIT step))
    RETURNING n, octet_length(data) AS bytes)
  SELECT count(*) = step, greatest(c.result_bytes - coalesce(sum(bytes) FILTER (WHERE n <= c.counted), 0), 0)
  INTO more, c.result_bytes FROM gone;
  IF NOT more AND c.result_bytes > cap THEN
    SELECT * INTO freed, more FROM drop_arguments(c.result_bytes, cap, c.counted);
    c.result_bytes := greatest(c.result_bytes - freed, 0);
  END IF;
  IF NOT more AND c.result_bytes > cap THEN
    SELECT * INTO freed, more FROM drop_early(c.result_bytes - cap, c.counted, step / 5);
    c.result_bytes := greatest(c.result_bytes - freed, 0);
  END IF;

  WITH gone AS (
    DELETE FROM receipt WHERE ctid = ANY (ARRAY(
      SELECT ctid FROM receipt WHERE expires = 0 AND token > c.last_receipt ORDER BY token LIMIT step FOR UPDATE SKIP LOCKED))
    RETURNING token, answer
  )
  SELECT count(*), string_agg(DISTINCT answer, ' ') FILTER (WHERE answer NOT LIKE 'priority/%'), coalesce(max(token), c.last_receipt)
  INTO removed, sent_to, c.last_receipt FROM gone;
  -- The queues of v1_publish_in_transaction.
  PERFORM announce(name) FROM (SELECT DISTINCT name FROM string_to_table(sent_to, ' ') name WHERE name <> '') names;
  more := more OR removed = step;
  DELETE FROM receipt WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM receipt WHERE expires BETWEEN greatest(c.first_expiry, 2) AND now  -- telling.sql uses 1
    ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := more OR removed = step;
  DELETE FROM once WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM once WHERE expires BETWEEN c.first_expiry AND now ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := more OR removed = step;
  DELETE FROM report WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM report
    WHERE expires BETWEEN c.first_expiry AND now
      AND id <> ALL (ARRAY(SELECT id FROM renewed_report WHERE kind = 'worker' AND beat IS NOT NULL))
    ORDER BY expires LIMIT step FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := more OR removed = step;
  more := let_out_told(step) OR more;
  more := clean_gates(c.first_expiry, now, step) OR more;
  IF sweeps THEN
    more := clean_cancelled(now, step) OR more;
    PERFORM clean_queues(now);
    IF NOT more THEN
      SELECT now, pg_current_xact_id(), server_id() INTO c.swept_at, c.swept_by, c.swept_on;
    END IF;
  ELSE
    -- It comes last, because a snapshot may count this transaction as ended.
    SELECT * INTO c.places, c.places_seen FROM next_places(c);
    -- The receipt of a late commit may have been passed over.
    PERFORM announce(name) FROM jsonb_object_keys(c.places) name;
  END IF;
  UPDATE cleaning SET time = c.time, result_bytes = c.result_bytes, counted = c.counted, seen = c.seen,
    swept_at = c.swept_at, swept_by = c.swept_by, swept_on = c.swept_on, places = c.places, places_seen = c.places_seen,
    last_receipt = c.last_receipt, first_expiry = CASE WHEN more THEN c.first_expiry ELSE last_time END;
  RETURN CASE WHEN more OR NOT EXISTS (
    SELECT FROM once WHERE key = 'dropped results' AND expires + 0 >= c.time + 7 * 86400000) THEN more END;
END $$;
-- )sql"
