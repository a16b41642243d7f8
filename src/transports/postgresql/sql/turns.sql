R"sql(
-- Jobs in strict order join their gates: see src/gates/turns.hpp.
--
-- A send on a transport's own connection parks its message. But an application's transaction must lock no gate, so its
-- message is first an *arrival*: a row of `delayed` that is due, has a gate, and is not parked. The next v1_publish for
-- its key parks it, or else a worker. Arrivals join in the order of their numbers, so none is overtaken by a later send.
--
-- Statistics may say that any partial index of `delayed` is empty. So each search for arrivals asks for an order that
-- only its own index has, and may not sort.

-- The functions of an earlier release know nothing of turns, numbers and priorities. They lack this one. If such a
-- release's setup has put them back, its list of functions lacks it.
CREATE OR REPLACE FUNCTION v1_orders_keys() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF 'v1_orders_keys()'::regprocedure <> ALL (own_functions()) THEN
    RAISE 'an earlier release has set up the schema' USING ERRCODE = 'undefined_function';
  END IF;
  RETURN true;
END $$;

-- The first header of an arrival has its gate, its `since` and its job. Null for other messages.
CREATE OR REPLACE FUNCTION arrival_in(headers bytea) RETURNS bytea[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN CASE WHEN substr(headers, 5, 15) = 'x-leveret-joins' THEN ARRAY(SELECT lines_of(header_field(headers, 19))) END;
END $$;

CREATE OR REPLACE FUNCTION without_arrival(headers bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN substr(headers, 24 + length(header_field(headers, 19)));

-- As lock_gates. Searches from the end, where a gate's row comes before the versions that an old snapshot keeps.
CREATE OR REPLACE FUNCTION lock_turns(names bytea[]) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
BEGIN
  IF cardinality(names) = 1 THEN
    PERFORM FROM gate WHERE name BETWEEN names[1] AND names[1] ORDER BY name DESC LIMIT 1 FOR NO KEY UPDATE;
  END IF;
  IF NOT FOUND THEN
    PERFORM lock_gates(names);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION oldest_arrivals(names bytea[], first bigint, last bigint, of_each bigint)
RETURNS TABLE (place tid, its_gate bytea, its_msg bigint) LANGUAGE plpgsql SET enable_sort = off AS $$
BEGIN
  RETURN QUERY
  SELECT d.* FROM unnest(names) name, LATERAL (
    SELECT ctid, gate, msg FROM delayed
    WHERE gate = name AND NOT parked AND msg BETWEEN first AND last
    ORDER BY gate, parked, msg LIMIT of_each FOR UPDATE) d;
END $$;

-- Parks about 1,000 arrivals with numbers from `first` to `last`: the same share for each of these gates, which are
-- locked. Returns the gates that may have more.
CREATE OR REPLACE FUNCTION park_arrivals(names bytea[], first bigint, last bigint) RETURNS bytea[] LANGUAGE plpgsql AS $$
DECLARE
  share CONSTANT bigint := 1000 / cardinality(names) + 1;
  a record;
  fields bytea[];
  its_ticket bytea;
  changes v1_limit_change[] := '{}';
BEGIN
  FOR a IN SELECT * FROM oldest_arrivals(names, first, last, share) LOOP
    SELECT arrival_in(headers), id INTO fields, its_ticket FROM body WHERE msg = a.its_msg;
    UPDATE body SET due = never_due(), headers = without_arrival(headers) WHERE msg = a.its_msg;
    UPDATE delayed SET due = never_due(), parked = true, job = fields[3], since = encode(fields[2], 'escape')::bigint,
                       entries = 0, from_key = '', to_key = '', ticket = its_ticket
    WHERE ctid = a.place;
    changes := changes || (a.its_gate, NULL, 1, 0, 1, a.its_msg)::v1_limit_change;
  END LOOP;
  IF NOT FOUND THEN
    RETURN '{}';
  END IF;
  PERFORM let_out(change_limits(changes));
  RETURN ARRAY(SELECT gate FROM unnest(changes) GROUP BY gate HAVING count(*) = share);
END $$;

-- As store_messages, if the gates `turns` are locked. A message is an arrival only behind other arrivals: during a dump,
-- each later send of its key would read the deleted row.
CREATE OR REPLACE FUNCTION store_in_turn(messages v1_message[], turns bytea[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  crowded bytea[] := park_arrivals(turns, 0, 9223372036854775807);
  m v1_message;
  fields bytea[];
  its_msg bigint;
  others v1_message[] := '{}';
  changes v1_limit_change[] := '{}';
BEGIN
  FOREACH m IN ARRAY messages LOOP
    fields := CASE WHEN m.due = never_due() THEN arrival_in(m.headers) END;
    IF fields IS NULL OR fields[1] = ANY (crowded) THEN
      others := others || m;
      CONTINUE;
    END IF;
    its_msg := nextval('numbers');
    INSERT INTO body (msg, stored, due, jobs, priority, queue, id, reply, key, job, headers, data)
    VALUES (its_msg, now_ms(), m.due, m.jobs, m.priority, m.queue, m.id, m.reply,
            CASE m.until WHEN 'window' THEN '' ELSE m.key END, m.job, without_arrival(m.headers), m.data)
    ON CONFLICT (id, queue) DO NOTHING;
    CONTINUE WHEN NOT FOUND;
    INSERT INTO delayed (due, msg, jobs, bytes, queue, parked, job, since, gate, entries, from_key, to_key, ticket)
    VALUES (m.due, its_msg, m.jobs, octet_length(m.data), m.queue, true, fields[3], encode(fields[2], 'escape')::bigint,
            fields[1], 0, '', '', m.id);
    changes := changes || (fields[1], NULL, 1, 0, 1, its_msg)::v1_limit_change;
  END LOOP;
  PERFORM let_out(change_limits(changes));
  IF cardinality(others) > 0 THEN
    PERFORM store_messages(others);
  END IF;
END $$;

-- Up to 50 gates with arrivals for each queue, however many arrivals each gate has.
CREATE OR REPLACE FUNCTION gates_of_each_queue() RETURNS SETOF bytea LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
  name bytea := '';
  behind_queue bytea := '';
  taken int;
BEGIN
  LOOP
    SELECT gate INTO name FROM delayed WHERE gate > name AND NOT parked ORDER BY gate, parked, msg LIMIT 1;
    EXIT WHEN NOT FOUND;
    RETURN NEXT name;
    taken := CASE WHEN name < behind_queue THEN taken + 1 ELSE 1 END;
    behind_queue := substr(name, 1, position(chr(9)::bytea IN name) - 1) || chr(10)::bytea;  -- a tab ends the queue's name
    IF taken = 50 THEN
      name := greatest(name, behind_queue);
    END IF;
  END LOOP;
END $$;

-- The gates whose arrivals join next, and the range of their numbers. No arrival that the snapshot `seen` shows is due
-- before `place`, so this search and the next begin behind the deleted rows.
CREATE OR REPLACE FUNCTION next_arrivals(place bigint, seen pg_snapshot, OUT names bytea[], OUT first bigint, OUT last bigint)
LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
  most CONSTANT int := 500;
BEGIN
  SELECT array_agg(gate), min(msg), max(msg) INTO names, first, last FROM (
    (SELECT gate, msg FROM delayed WHERE gate IS NOT NULL AND NOT parked AND (parked, due) >= (false, place)
     ORDER BY parked, due LIMIT most)
    UNION ALL
    SELECT gate, msg FROM ended_between(seen, pg_current_snapshot()) e,
           LATERAL (SELECT gate, msg, parked FROM delayed WHERE xid >= e.low AND xid < e.high OFFSET 0) since
    WHERE gate IS NOT NULL AND NOT parked
    LIMIT most) arrivals;
  IF cardinality(names) = most THEN  -- other keys and queues must not wait for a bulk
    SELECT names || ARRAY(SELECT gates_of_each_queue()), 0, 9223372036854775807 INTO names, first, last;
  END IF;
END $$;

-- For v1_look. Returns whether it has parked arrivals. One worker does it, and a locked gate does not fail its look.
CREATE OR REPLACE FUNCTION join_arrivals(place bigint, seen pg_snapshot) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  due record := next_arrivals(place, seen);
  names bytea[];
BEGIN
  IF due.names IS NULL OR NOT pg_try_advisory_xact_lock('delayed'::regclass::oid::int, 0) THEN
    RETURN false;
  END IF;
  names := ARRAY(SELECT DISTINCT unnest(due.names));
  BEGIN
    PERFORM lock_turns(names), park_arrivals(names, due.first, due.last);
    RETURN true;
  EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RETURN false;
  END;
END $$;
-- )sql"
