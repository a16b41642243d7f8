R"sql(
-- SQL for people: `send` and four views. Their names, parameters and columns are public;
-- docs/production/postgresql.md has them.
--
-- Functions in a view run with the reader's rights and search_path. So those below read no table.

CREATE OR REPLACE FUNCTION as_text(bytes bytea) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
  RETURN convert_from(bytes, 'UTF8');
EXCEPTION WHEN data_exception THEN
  RETURN encode(bytes, 'escape');
END $$;

-- Null if it is not JSON. A character that jsonb or the database's encoding refuses becomes '?'.
CREATE OR REPLACE FUNCTION as_json(bytes bytea) RETURNS jsonb LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
  escaped text;  -- has \\ for a backslash, and \ooo for a byte that is not ASCII
BEGIN
  FOR attempt IN 1..3 LOOP
    BEGIN
      RETURN convert_from(coalesce(decode(escaped, 'escape'), bytes), 'UTF8')::jsonb;
    EXCEPTION WHEN data_exception OR program_limit_exceeded OR feature_not_supported THEN
      escaped := CASE attempt
        WHEN 1 THEN replace(replace(encode(bytes, 'escape'), $r$\\\\$r$, $r$\\u005c$r$), $r$\\u0000$r$, '?')
        ELSE regexp_replace(escaped, $r$\\3[0-7]{2}(\\2[0-7]{2})*|\\\\u(?!00[0-7])....$r$, '?', 'g') END;
    END;
  END LOOP;
  RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION as_number(digits text) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN CASE WHEN length(digits) BETWEEN 1 AND 15 AND ltrim(digits, '0123456789') = '' THEN digits::bigint END;

CREATE OR REPLACE FUNCTION as_time(ms bigint) RETURNS timestamptz LANGUAGE sql IMMUTABLE
RETURN to_timestamp(CASE WHEN ms > 9e15 THEN 'infinity' ELSE ms / 1000.0::float8 END);

-- ROWS keeps the planner from compiling a query that it takes for a huge one.
CREATE OR REPLACE FUNCTION lines_of(data bytea) RETURNS SETOF bytea LANGUAGE plpgsql IMMUTABLE ROWS 3 AS $$
BEGIN
  RETURN QUERY SELECT decode(line, 'escape') FROM string_to_table(rtrim(encode(data, 'escape'), chr(10)), chr(10)) line;
END $$;

-- An id that the application chose is stored with /1.
CREATE OR REPLACE FUNCTION shown_id(id text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN CASE WHEN right(id, 2) = '/1' AND id NOT LIKE '________-____-7___-____-____________%' THEN left(id, -2) ELSE id END;

CREATE OR REPLACE FUNCTION main_queue(part text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN regexp_replace(
  part, '([.](shard[.][0-9]+|ordered([.][0-9*]+)?|priority[.](high|low)|suspects|with-permit|strict-order|over-1mib))+$', '');

-- Jobs that have not finished. The notices for `Middleware.ended` are not jobs of users.
CREATE OR REPLACE VIEW jobs AS
SELECT shown_id(j.id) AS id, j.job ->> 'task' AS task, m.queue, m.priority, s.state,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'args', '[]')
            WHEN j.job IS NOT NULL THEN jsonb_build_array(j.job) END AS args,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'kwargs', '{}') END AS kwargs,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'headers', '{}') END AS headers,
       as_number(j.job ->> 'retry_count') AS retry_count, m.run_at,
       CASE WHEN s.state = 'running' THEN m.worker END AS worker
FROM (
  SELECT as_text(b.id) AS id, b.data, main_queue(b.queue) AS queue,
         coalesce(substring(b.queue FROM '[.]priority[.](high|low)(?:[.]with-permit)?(?:[.]suspects|[.]over-1mib)?$'), 'normal') AS priority,
         CASE WHEN l.owner IS NOT NULL THEN 'running'
              WHEN as_time(b.due) <= statement_timestamp() THEN 'queued'
              WHEN (SELECT parked FROM delayed WHERE due = b.due AND msg = b.msg) THEN 'parked' ELSE 'scheduled' END AS state,
         as_time(nullif(greatest(b.due, b.stored), never_due())) AS run_at,
         (SELECT as_text(o.name) FROM owner o WHERE o.owner = l.owner) AS worker,
         -- The jobs that the worker runs, if it reports that others of this queue wait.
         (SELECT jsonb_path_query_array(w, '$.running[*].id')
          FROM owner o, LATERAL (
            SELECT as_json(body) AS w FROM report
            WHERE kind = 'worker' AND time >= greatest(b.due, b.stored)
              AND (id = o.name OR position('{"name":"'::bytea || o.name || '",'::bytea IN body) = 1)
            ORDER BY time DESC LIMIT 1) r
          WHERE o.owner = l.owner
            AND jsonb_path_exists(w, '$.held[*] ? (@.queue == $q && @.waiting > 0)', jsonb_build_object('q', b.queue), true)
         ) AS begun
  FROM body b LEFT JOIN LATERAL (SELECT owner FROM leased WHERE msg = b.msg OFFSET 0) l ON true
  WHERE NOT starts_with(b.queue || '.', 'leveret.ended.') OFFSET 0
) m, LATERAL (
  SELECT job, coalesce(CASE WHEN job ? 'task' THEN job ->> 'id' END, m.id || '/' || n) AS id
  FROM (SELECT as_json(line) AS job, n FROM lines_of(m.data) WITH ORDINALITY lines (line, n) OFFSET 0) parsed
) j, LATERAL (SELECT CASE WHEN NOT m.begun ?| ARRAY[j.id, shown_id(j.id)] THEN 'queued' ELSE m.state END AS state) s
-- A job that was cancelled while a worker had its message stays there until a worker drops it. One that catches its
-- cancellation goes on.
WHERE s.state = 'running' OR NOT EXISTS (
  SELECT FROM cancelled c
  WHERE c.id = convert_to(j.id, 'UTF8') AND c.time >= coalesce(as_number(j.job ->> 'id_since'), 0)
    AND (c.terminate OR NOT EXISTS (
      SELECT FROM gate g WHERE g.name = convert_to(
        'catch ' || j.id || ' ' || CASE WHEN j.id = shown_id(j.id) THEN '0'
                                        ELSE coalesce(j.job ->> 'first_since', j.job ->> 'id_since', '0') END, 'UTF8')))
  OFFSET 0);

CREATE OR REPLACE VIEW dead_jobs AS
SELECT shown_id(as_text(d.id)) AS id, r.record ->> 'task' AS task, main_queue(d.queue) AS queue,
       r.record ->> 'reason' AS reason, r.record ->> 'error' AS error,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'args', '[]')
            WHEN j.job IS NOT NULL THEN jsonb_build_array(j.job) END AS args,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'kwargs', '{}') END AS kwargs,
       CASE WHEN j.job ? 'task' THEN coalesce(j.job -> 'headers', '{}') END AS headers,
       r.record -> 'attempts' AS attempts, as_time(as_number(r.record ->> 'died')) AS died_at
FROM dead d, LATERAL (SELECT as_json(d.record) AS record OFFSET 0) r,
     LATERAL (SELECT as_json(convert_to(r.record ->> 'body', 'UTF8')) AS job OFFSET 0) j;

CREATE OR REPLACE VIEW workers AS
SELECT w ->> 'name' AS name, w ->> 'host' AS host, as_number(w ->> 'pid') AS pid, w ->> 'version' AS version,
       w ->> 'state' AS state,
       ARRAY(SELECT DISTINCT main_queue(q #>> '{}') FROM jsonb_path_query(w, '$.queues[*]') q ORDER BY 1) AS queues,
       as_number(w ->> 'threads') AS threads, as_time(as_number(w ->> 'started')) AS started_at,
       as_time(r.time) AS reported_at, as_number(w ->> 'succeeded') AS succeeded,
       as_number(w ->> 'retried') AS retried, as_number(w ->> 'dead') AS dead,
       as_number(w ->> 'cancelled') AS cancelled
FROM renewed_report r, as_json(r.body) w
WHERE r.kind = 'worker' AND as_time(r.expires) > statement_timestamp() AND w ->> 'state' <> 'stopped';

-- Counts jobs without reading their lines. It divides those that workers have as python/leveret/_admin/queues/stats.py does.
CREATE OR REPLACE VIEW queues AS
WITH live AS MATERIALIZED (
  SELECT w, ARRAY(SELECT main_queue(q #>> '{}') FROM jsonb_path_query(w, '$.queues[*]') q) AS queues
  FROM renewed_report r, as_json(r.body) w
  WHERE r.kind = 'worker' AND as_time(r.expires) > statement_timestamp() AND w ->> 'state' <> 'stopped'
), held AS MATERIALIZED (
  SELECT l.queue, u.jobs, least(u.jobs, greatest(told.running, least(u.jobs - coalesce(told.waiting, 0), readers.threads))) AS running
  FROM (SELECT queue, sum(jobs) AS jobs FROM leased GROUP BY 1) l, LATERAL (
    SELECT sum(as_number(h ->> 'running')) AS running, sum(as_number(h ->> 'waiting')) AS waiting,
           coalesce(sum(as_number(h ->> 'cancelled')), 0) AS cancelled
    FROM live, jsonb_path_query(w, '$.held[*]') h WHERE h ->> 'queue' = l.queue) told, LATERAL (
    SELECT l.jobs - least(told.cancelled, greatest(l.jobs - told.waiting - told.running, 0)) AS jobs) u, LATERAL (
    SELECT CASE WHEN bool_and(w ? 'held') THEN sum(as_number(w ->> 'threads')) END AS threads
    FROM live WHERE main_queue(l.queue) = ANY (live.queues)) readers
), counted (queue, state, jobs) AS (
  SELECT name, '', 0 FROM queue
  UNION ALL SELECT queue, 'queued', sum(jobs) FROM ready GROUP BY 1
  UNION ALL SELECT queue, CASE WHEN as_time(due) <= statement_timestamp() THEN 'queued'
                               WHEN parked THEN 'parked' ELSE 'scheduled' END, sum(jobs)
            FROM delayed GROUP BY 1, 2
  UNION ALL SELECT queue, 'running', running FROM held
  UNION ALL SELECT queue, 'queued', jobs - running FROM held
  UNION ALL SELECT queue, 'dead', count(*) FROM dead GROUP BY 1
), summed AS (
  SELECT main_queue(queue) AS name,
         coalesce(sum(jobs) FILTER (WHERE state = 'queued'), 0)::bigint AS queued,
         coalesce(sum(jobs) FILTER (WHERE state = 'scheduled'), 0)::bigint AS scheduled,
         coalesce(sum(jobs) FILTER (WHERE state = 'parked'), 0)::bigint AS parked,
         coalesce(sum(jobs) FILTER (WHERE state = 'running'), 0)::bigint AS running,
         coalesce(sum(jobs) FILTER (WHERE state = 'dead'), 0)::bigint AS dead
  FROM counted GROUP BY 1
)
SELECT s.name, s.queued, s.scheduled, s.parked, s.running, s.dead,
       (SELECT count(*) FROM live WHERE s.name = ANY (live.queues)) AS workers,
       EXISTS (SELECT FROM fact f WHERE f.name = convert_to('pause/' || s.name, 'UTF8') AND f.value IS NOT NULL
               AND coalesce(as_time(as_number(as_json(f.value) ->> 'until')), 'infinity') > statement_timestamp()) AS paused
FROM summed s;

-- As src/transports/stored_headers.hpp, for a name and a value of less than 64 KiB.
CREATE OR REPLACE FUNCTION stored_header(name bytea, value bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN set_byte(int4send(0), 0, length(name)) || name
    || set_byte(set_byte(int4send(0), 0, length(value) % 256), 1, length(value) / 256) || value;

-- Why a worker would refuse a job that has the right fields, or null: see "Profile" in contracts/README.md.
CREATE OR REPLACE FUNCTION outside_profile(job jsonb, bytes bigint) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  RETURN CASE
    WHEN bytes > 64 << 20 THEN format('it has %s bytes, and the limit is 64 MiB; send the id of a row instead', bytes)
    WHEN job @? 'strict $.**{128} ? (@.type() == "array" || @.type() == "object")'
      THEN 'its JSON has more than 128 levels; send that value as text'
    WHEN EXISTS (
      SELECT FROM jsonb_path_query(
        job, 'strict $.** ? (@.type() == "number") ? (@ > 18446744073709551615 || @ < -9223372036854775808)') n
      WHERE scale(n::numeric) = 0 OR abs(n::numeric) > 1.7976931348623157e308)
      THEN 'it has a number that does not fit into 64 bits; send that value as text' END;
END $$;

-- It runs at the commit, because its locks stop all other changes of facts.
CREATE OR REPLACE FUNCTION announce_priority() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  PERFORM FROM counter WHERE name = 'fact' FOR UPDATE;
  PERFORM announce(split_part(NEW.answer, '/', 2));
  RETURN NULL;
END $$;

DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'receipt'::regclass AND tgname = 'announce_priority') THEN
    CREATE CONSTRAINT TRIGGER announce_priority AFTER INSERT ON receipt INITIALLY DEFERRED
    FOR EACH ROW WHEN (starts_with(NEW.answer, 'priority/')) EXECUTE FUNCTION announce_priority();
  END IF;
END $$;

-- Sends a job with the caller's transaction. Returns its id, or that of the job that has its idempotency key. Null
-- means the default, for all but `task`.
CREATE OR REPLACE FUNCTION send(
  task text, args jsonb DEFAULT NULL, kwargs jsonb DEFAULT NULL, queue text DEFAULT NULL, priority text DEFAULT NULL,
  run_at timestamptz DEFAULT NULL, expires_at timestamptz DEFAULT NULL, headers jsonb DEFAULT NULL,
  idempotency_key text DEFAULT NULL, idempotency_window interval DEFAULT NULL, unique_until text DEFAULT NULL,
  max_retries bigint DEFAULT NULL, max_crashes bigint DEFAULT NULL, ignore_result boolean DEFAULT NULL)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  -- A UUIDv7: the time, the version, and the rest of a random UUID.
  id text := overlay(lpad(to_hex(now), 12, '0') PLACING '-' FROM 9 FOR 0) || '-7' || substr(gen_random_uuid()::text, 16);
  name bytea := convert_to(task, 'UTF8');
  window_ms float8 := ceil(date_part('epoch', coalesce(idempotency_window, '1 day')) * 1000);
  line text;
  wrong text;
  m v1_message;
  holder text;
BEGIN
  queue := coalesce(queue, 'default');
  wrong := CASE
    WHEN coalesce(length(name), 0) NOT BETWEEN 1 AND 255 THEN 'the name of a task must have 1 to 255 bytes'
    WHEN jsonb_typeof(args) <> 'array' THEN 'args must be a JSON array; use jsonb_build_array(value)'
    WHEN jsonb_typeof(kwargs) <> 'object' THEN 'kwargs must be a JSON object; use jsonb_build_object(name, value)'
    WHEN jsonb_typeof(headers) <> 'object' THEN 'headers must be a JSON object; use jsonb_build_object(name, value)'
    WHEN main_queue(queue) <> queue THEN format('the queue "%s" is a part of "%s"; name that one', queue, main_queue(queue))
    WHEN NOT v1_has_queue(queue) THEN format(
      'there is no queue "%s"; correct the name, or create the queue with leveret setup or by starting a worker', queue)
    WHEN priority NOT IN ('high', 'normal', 'low') THEN 'priority must be high, normal or low'
    WHEN priority <> 'normal' AND length(queue || '.priority.' || priority) > 128
      THEN 'with its priority, the name of the queue has more than 128 bytes; use a shorter one'
    WHEN greatest(run_at, expires_at) >= '10000-01-01Z' THEN 'run_at and expires_at must be before the year 10000'
    WHEN length(convert_to(idempotency_key, 'UTF8')) NOT BETWEEN 1 AND 255
      THEN 'idempotency_key must have 1 to 255 bytes; use md5(key) for a longer one'
    WHEN window_ms NOT BETWEEN 1 AND 1e14 THEN 'idempotency_window must be more than 0 seconds, and at most 3000 years'
    WHEN unique_until NOT IN ('start', 'end') THEN 'unique_until must be start or end'
    WHEN unique_until IS NOT NULL AND idempotency_key IS NULL THEN 'unique_until needs an idempotency_key in SQL'
    WHEN max_retries NOT BETWEEN 0 AND 1000000 THEN 'max_retries must be from 0 to 1000000'
    WHEN max_crashes NOT BETWEEN 1 AND 1000000 THEN 'max_crashes must be from 1 to 1000000' END;
  IF wrong IS NULL THEN
    -- In the order in which Leveret writes the fields, which workers read fastest.
    line := concat(
      '{"task":', to_json(task), ',"args":' || nullif(args, '[]')::text, ',"kwargs":' || nullif(kwargs, '{}')::text,
      ',"retry_count":', 0, ',"max_retries":' || max_retries, ',"headers":' || nullif(headers, '{}')::text,
      CASE WHEN expires_at IS NOT NULL THEN ',"expires_at":' || greatest(date_part('epoch', expires_at) * 1000, 0)::bigint END,
      '}');
    m.data := convert_to(line || chr(10), 'UTF8');
    wrong := outside_profile(line::jsonb, length(m.data) - 1);
  END IF;
  IF wrong IS NOT NULL THEN
    RAISE 'cannot send a job of the task "%": %', left(task, 255), wrong USING ERRCODE = 'invalid_parameter_value';
  END IF;

  IF priority <> 'normal' OR length(m.data) > 1 << 20 THEN
    queue := concat(queue, '.priority.' || nullif(priority, 'normal'), CASE WHEN length(m.data) > 1 << 20 THEN '.over-1mib' END);
    INSERT INTO receipt SELECT 0, nextval('numbers'), 'priority/' || queue
    WHERE NOT EXISTS (SELECT FROM fact f WHERE f.name = convert_to('priority/' || queue, 'UTF8') AND f.value IS NOT NULL);
  END IF;
  -- Workers store results only for a message with an address.
  m := (0, queue, id, CASE WHEN ignore_result THEN '' ELSE 'sql' END, greatest(ceil(date_part('epoch', run_at) * 1000), 0),
        1, 0, coalesce(unique_until, 'window'), 0, '', '', '', m.data)::v1_message;
  IF max_crashes IS NOT NULL THEN
    m.headers := stored_header('x-leveret-max-crashes', max_crashes::text::bytea);
  END IF;
  IF idempotency_key IS NOT NULL THEN
    m.key_ms := window_ms;
    m.key := convert_to(format('%s:%s:%s', length(name), task, idempotency_key), 'UTF8');
    m.job := m.id || '/1'::bytea;
    m.headers := m.headers
      || stored_header('x-leveret-once', format('%s %s %s/1 ', m.until, now + m.key_ms, id)::bytea || m.key);
  END IF;
  holder := substring(publish_in_transaction(ARRAY[m], '{}') FROM ':(.*),');
  RETURN coalesce(shown_id(convert_from(decode(holder, 'hex'), 'UTF8')), id || '/1');
END $$;
-- )sql"
