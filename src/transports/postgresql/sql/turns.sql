R"sql(
-- Jobs in strict order join their gates: see src/message/turns.hpp.
--
-- A send only inserts, because an application's transaction must lock no gate. So such a message is first an *arrival*: a
-- row of `delayed` that is due, has a gate, and is not parked. The next v1_publish for its key parks it, or else the
-- worker that finds it due. Arrivals join in the order of their numbers, so none is overtaken by a later send.

-- The functions of an earlier release know nothing of turns, numbers and priorities. They lack this one, unless
-- an earlier release's setup has replaced the others.
CREATE OR REPLACE FUNCTION v1_orders_keys() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF (SELECT strpos(prosrc, 'arrival_in') = 0 FROM pg_proc WHERE oid = 'store_messages(v1_message[])'::regprocedure) THEN
    RAISE 'an earlier release has set up the schema' USING ERRCODE = 'undefined_function';
  END IF;
  RETURN true;
END $$;

-- The first header of an arrival has its gate, its `since` and its job. Null for other messages.
CREATE OR REPLACE FUNCTION arrival_in(headers bytea) RETURNS bytea[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN CASE WHEN substr(headers, 5, 15) = 'x-leveret-joins' THEN ARRAY(SELECT lines_of(header_field(headers, 19))) END;
END $$;

-- Parks the oldest arrivals at gates that are locked. Returns true if there may be more.
CREATE OR REPLACE FUNCTION join_turns(names bytea[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  step CONSTANT bigint := 2000;
  a record;
  fields bytea[];
  its_ticket bytea;
  changes v1_limit_change[] := '{}';
BEGIN
  FOR a IN
    SELECT d.* FROM unnest(names) name, LATERAL (
      SELECT ctid, gate, msg FROM delayed WHERE gate = name AND NOT parked ORDER BY gate, parked, msg FOR UPDATE) d
    LIMIT step
  LOOP
    SELECT arrival_in(headers), id INTO fields, its_ticket FROM body WHERE msg = a.msg;
    UPDATE body SET due = never_due(), headers = substr(headers, 24 + length(header_field(headers, 19))) WHERE msg = a.msg;
    UPDATE delayed SET due = never_due(), parked = true, job = fields[3], since = encode(fields[2], 'escape')::bigint,
                       entries = 0, from_key = '', to_key = '', ticket = its_ticket
    WHERE ctid = a.ctid;
    changes := changes || (a.gate, NULL, 1, 0, 1, a.msg)::v1_limit_change;
  END LOOP;
  PERFORM let_out(change_limits(changes));
  RETURN cardinality(changes) = step;
END $$;

-- For v1_look. Returns whether it has parked arrivals. One worker does it, and a locked gate does not fail its look.
CREATE OR REPLACE FUNCTION join_due_turns(place bigint, now bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  names bytea[] := ARRAY(
    SELECT DISTINCT gate FROM (SELECT gate, parked FROM delayed WHERE due BETWEEN place AND now ORDER BY due, msg LIMIT 1000) d
    WHERE gate IS NOT NULL AND NOT parked);
BEGIN
  IF names = '{}' OR NOT pg_try_advisory_xact_lock('delayed'::regclass::oid::int, 0) THEN
    RETURN false;
  END IF;
  BEGIN
    PERFORM lock_gates(names), join_turns(names);
    RETURN true;
  EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RETURN false;
  END;
END $$;
-- )sql"
