R"sql(
-- Parts of v1_clean, which has locked the row of `cleaning`: where it starts, old cancellations, and idle queues.
--
-- A *sweep* reads each index from its start. While an older snapshot is open, the next one would read all deleted rows
-- again. So cleaning then goes on where it was. A row that was locked, or was committed after its expiry, waits for the
-- next sweep. These columns of `cleaning` have the state:
--
--   swept_at, swept_by, swept_on  the time, transaction and server of the last sweep; `swept_at` is null during one
--   first_expiry                  rows that expired earlier have been removed
--   last_receipt                  the last token that was removed among the receipts of applications' transactions
--   places, places_seen           the first `seq` of each queue that had ready messages in a snapshot; null after a sweep

-- Sweeps are left out for at most an hour.
CREATE OR REPLACE FUNCTION must_sweep(c cleaning, now bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF c.swept_at IS NULL OR c.swept_on <> server_id() OR abs(now - least(c.swept_at, c.time)) >= 3600000 THEN
    RETURN true;
  END IF;
  RETURN pg_snapshot_xmin(pg_current_snapshot()) > c.swept_by AND NOT EXISTS (
    SELECT FROM (SELECT backend_xmin FROM pg_stat_activity WHERE datname IS NULL OR datname = current_database()
                 UNION ALL SELECT xmin FROM pg_replication_slots) snapshots (oldest)
    WHERE oldest IS NOT NULL AND age(oldest) >= age(c.swept_by::xid));
EXCEPTION WHEN insufficient_privilege THEN  -- some hosts hide these views
  RETURN true;
END $$;

CREATE OR REPLACE FUNCTION ready_since(seen pg_snapshot) RETURNS TABLE (queue text, seq bigint) LANGUAGE sql STABLE AS $$
  SELECT r.queue, r.seq FROM ended_between(seen, pg_current_snapshot()) e,
         LATERAL (SELECT queue, seq FROM ready WHERE xid >= e.low AND xid < e.high OFFSET 0) r
$$;

-- Moves `places` to the current snapshot. STABLE gives all queries that one.
CREATE OR REPLACE FUNCTION next_places(c cleaning, OUT places jsonb, OUT seen pg_snapshot) LANGUAGE plpgsql STABLE AS $$
BEGIN
  seen := pg_current_snapshot();
  IF c.places_seen IS NULL THEN
    WITH RECURSIVE head AS (
      (SELECT queue, seq FROM ready ORDER BY queue, seq LIMIT 1)
      UNION ALL
      SELECT r.* FROM head, LATERAL (SELECT queue, seq FROM ready WHERE queue > head.queue ORDER BY queue, seq LIMIT 1) r)
    SELECT jsonb_object_agg(queue, seq) INTO places FROM head;
  ELSE
    SELECT jsonb_object_agg(lowest.name, r.seq) INTO places
    FROM (SELECT name, min(place) AS place
          FROM (SELECT key, value::bigint FROM jsonb_each(c.places)
                UNION ALL SELECT * FROM ready_since(c.places_seen)) known (name, place)
          GROUP BY name) lowest,
         LATERAL (SELECT seq FROM ready WHERE queue = lowest.name AND seq >= lowest.place ORDER BY seq LIMIT 1) r;
  END IF;
END $$;

-- The values of all members "id" in a message. Some may be arguments.
CREATE OR REPLACE FUNCTION ids_in(data bytea) RETURNS SETOF bytea LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN QUERY
  SELECT CASE WHEN strpos(m[1], $r$\\$r$) = 0 THEN decode(m[1], 'escape')
              ELSE convert_to(as_json(decode('"' || m[1] || '"', 'escape')) #>> '{}', 'UTF8') END
  FROM regexp_matches(encode(data, 'escape'), $r$"id"\s*:\s*"((?:[^"\\]|\\[0-7]|\\\\(?:\\\\|[^\\]))*)"$r$, 'g') m;
END $$;

-- A cancellation stays for 30 days, and for 30 more whenever a message still has its job. A search through all messages
-- finds that out in steps, at most once a day. Returns whether it goes on.
CREATE OR REPLACE FUNCTION clean_cancelled(now bigint, step bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  day CONSTANT bigint := 86400000;
  before bigint := coalesce((SELECT cancelled_before FROM cleaning), (now / day - 30) * day);
  last bigint := coalesce((SELECT searched FROM cleaning), 0);
  room bigint := 1 << 20;
  b record;
BEGIN
  IF NOT EXISTS (SELECT FROM cancelled WHERE greatest(time, needed) < before) THEN
    UPDATE cleaning SET cancelled_before = NULL, searched = NULL WHERE searched IS NOT NULL;
    RETURN false;
  END IF;
  -- A job is in its first message, or its line has its id.
  FOR b IN SELECT msg, id, data FROM body WHERE msg > last ORDER BY msg LIMIT step LOOP
    UPDATE cancelled SET needed = now WHERE id >= b.id || '/'::bytea AND id < b.id || '0'::bytea;
    UPDATE cancelled SET needed = now WHERE id = ANY (b.id || ARRAY(SELECT ids_in(b.data))) AND needed <> now;
    last := b.msg;
    room := room - octet_length(b.data) - 1000;
    EXIT WHEN room <= 0;
  END LOOP;
  UPDATE cleaning SET cancelled_before = before, searched = last;
  DELETE FROM cancelled WHERE room > 0 AND ctid = ANY (ARRAY(
    SELECT ctid FROM cancelled WHERE greatest(time, needed) < before LIMIT step FOR UPDATE SKIP LOCKED));
  RETURN room <= 0 OR FOUND;
END $$;

-- For `leveret setup`: `send` creates no queue, so one that was made for it must not be removed.
CREATE OR REPLACE FUNCTION declare_forever(wanted text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM v1_declare(database_id(), wanted);
  UPDATE queue SET stays = true WHERE name = wanted AND NOT stays;
END $$;

-- Once a minute, marks the queues that nothing uses, and removes those that have had the mark for 30 days. A queue goes
-- with all its parts. One with shards stays, because workers stop searching at the first missing shard.
--
-- Programs remember that a queue exists. v1_publish declares it again, and so does this function for any message.
CREATE OR REPLACE FUNCTION clean_queues(now bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  source text;
  found_name text;
  used text[] := '{}';
  gone text[];
BEGIN
  UPDATE cleaning SET queues_at = now WHERE abs(now - coalesce(queues_at, 0)) >= 60000;
  IF NOT FOUND THEN
    RETURN;
  END IF;
  FOREACH source IN ARRAY '{delayed WHERE parked AND, delayed WHERE NOT parked AND, ready WHERE, dead WHERE}'::text[] LOOP
    found_name := '';
    LOOP
      EXECUTE format('SELECT queue FROM %s queue > $1 ORDER BY queue LIMIT 1', source) INTO found_name USING found_name;
      EXIT WHEN found_name IS NULL;
      used := used || found_name;
    END LOOP;
  END LOOP;
  PERFORM announce(each) FROM unnest(used) each;
  used := ARRAY(SELECT DISTINCT main_queue(each) FROM (
    SELECT unnest(used) UNION SELECT queue FROM leased UNION SELECT unnest(queues) FROM owner
    UNION SELECT name FROM queue WHERE stays OR name ~ '[.]shard[.][0-9]+$'
    UNION SELECT split_part(as_text(name), '/', 2) FROM fact WHERE value IS NOT NULL AND (
      name BETWEEN 'declared/' AND 'declared0' OR name BETWEEN 'pause/' AND 'pause0'
      AND coalesce(as_number(as_json(value) ->> 'until'), now) >= now)) names (each));
  UPDATE queue SET idle_since = CASE WHEN idle_since IS NULL THEN now END WHERE name = ANY (ARRAY(
    SELECT name FROM queue WHERE (main_queue(name) IN (SELECT unnest(used))) <> (idle_since IS NULL)
    FOR NO KEY UPDATE SKIP LOCKED));
  WITH old AS (
    DELETE FROM queue WHERE idle_since < now - 30 * 86400000::bigint AND main_queue(name) NOT IN (
      SELECT main_queue(name) FROM queue WHERE coalesce(idle_since, now) >= now - 30 * 86400000::bigint)
    RETURNING name)
  SELECT array_agg(name) INTO gone FROM old;
  PERFORM v1_set_facts(ARRAY(SELECT (convert_to(kind || each, 'UTF8'), true, NULL)::v1_fact
                             FROM unnest(gone) each, unnest('{priority/, pause/, purged/}'::text[]) kind))
  WHERE gone IS NOT NULL;
END $$;
-- )sql"
