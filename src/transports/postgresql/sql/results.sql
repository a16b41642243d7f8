R"sql(
-- Stores and reads results, and removes whatever has expired.

CREATE OR REPLACE FUNCTION v1_keep_results(results v1_result[], ends v1_entry[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF cardinality(ends) > 0 THEN
    PERFORM lock_gates(ARRAY(SELECT gate FROM unnest(ends))), put_ends(ends);
  END IF;
  PERFORM commit_durably(), store_results(results);
END $$;

CREATE OR REPLACE FUNCTION v1_fetch(ids bytea[])
RETURNS TABLE (id bytea, reply bytea, first_line bigint, last_line bigint, data bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT r.id, r.reply, r.first_line, r.last_line, r.data
  FROM unnest(ids) WITH ORDINALITY wanted (id, nth),
       LATERAL (SELECT * FROM result x WHERE x.id = wanted.id AND x.expires > now OFFSET 0) r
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

-- Removes up to 5,000 expired rows of each kind, and above `cap_bytes` the oldest records of finished jobs, then the
-- oldest results. Returns true if there may be more; then call it with `goes_on`. Otherwise it does nothing if any
-- program has cleaned in the last seconds.
CREATE OR REPLACE FUNCTION v1_clean(cap_bytes bigint, goes_on boolean) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  step CONSTANT bigint := 5000;
  month CONSTANT bigint := 30 * 86400000::bigint;
  now bigint := now_ms();
  c cleaning;
  r record;
  numbers bigint[] := '{}';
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
  FOR r IN SELECT n, expires, octet_length(data) AS bytes FROM result
           WHERE reply = 'leveret.records' AND n <= c.counted ORDER BY xid, n LIMIT step LOOP
    EXIT WHEN r.expires > now AND c.result_bytes <= cap_bytes;
    numbers := numbers || r.n;
    c.result_bytes := greatest(c.result_bytes - r.bytes, 0);
  END LOOP;
  DELETE FROM result WHERE n = ANY (numbers);
  more := cardinality(numbers) = step;
  numbers := '{}';
  FOR r IN SELECT n, expires, octet_length(data) AS bytes FROM result WHERE n <= c.counted ORDER BY n LIMIT step LOOP
    EXIT WHEN r.expires > now AND (more OR c.result_bytes <= cap_bytes);
    numbers := numbers || r.n;
    c.result_bytes := greatest(c.result_bytes - r.bytes, 0);
  END LOOP;
  DELETE FROM result WHERE n = ANY (numbers);
  more := more OR cardinality(numbers) = step;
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
  -- A cancellation stays as long as any message that was stored before it, or in the month after it.
  DELETE FROM cancelled WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM (SELECT ctid, time FROM cancelled ORDER BY n LIMIT step) oldest
    WHERE time + month < now AND time + month < least(now, (SELECT stored FROM body ORDER BY msg LIMIT 1))));
  GET DIAGNOSTICS removed = ROW_COUNT;
  more := let_out_told(step) OR more;
  RETURN clean_gates(now, step) OR more OR removed = step;
END $$;
-- )sql"
