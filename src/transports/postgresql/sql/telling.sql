R"sql(
-- Values that a job is told in a transaction of the application.
--
-- Such a transaction must not lock a gate, or workers would wait for it. So it inserts only the entry, whose key makes a
-- second answer wait, and a receipt that expires at 1 and names the gate. Its commit lets the job out if it can see it.
-- Otherwise v1_clean does that.

-- `place` has the gate and the key with a space between them. They and `told` are hexadecimal. The gate exists.
-- Returns null as v1_publish_in_transaction does. Otherwise returns the entry's time and, if another value was there
-- first, a space and that value.
CREATE OR REPLACE FUNCTION v1_tell_in_transaction(database text, place text, told text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  its_gate bytea := decode(split_part(place, ' ', 1), 'hex');
  its_key bytea := decode(split_part(place, ' ', 2), 'hex');
BEGIN
  IF database NOT IN ('', database_id()) THEN
    RETURN NULL;
  END IF;
  INSERT INTO entry (time, failed, gate, key, value) VALUES (now, false, its_gate, its_key, decode(told, 'hex'))
  ON CONFLICT DO NOTHING;
  IF NOT FOUND THEN
    RETURN (SELECT time || ' ' || encode(value, 'hex') FROM entry WHERE gate = its_gate AND key = its_key);
  END IF;
  INSERT INTO receipt VALUES (1, nextval('numbers'), encode(its_gate, 'hex'));
  RETURN now;
END $$;

-- Never waits. Under an older snapshot, a job that has left its gate would make the commit fail.
CREATE OR REPLACE FUNCTION let_out_at_commit(its_gate bytea) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('transaction_isolation') = 'read committed' THEN
    PERFORM let_out(ARRAY(
      SELECT ctid FROM delayed WHERE gate = its_gate AND ticket = '' AND is_met(gate, entries, from_key, to_key)
      FOR UPDATE SKIP LOCKED));
  END IF;
END $$;

-- One step of v1_clean, which also counts the entries. Returns true if there may be more.
CREATE OR REPLACE FUNCTION let_out_told(step bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  r record;
  done bigint := 0;
BEGIN
  FOR r IN SELECT token, decode(answer, 'hex') AS told FROM receipt WHERE expires = 1 ORDER BY expires, token LIMIT step LOOP
    PERFORM FROM gate WHERE name = r.told FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
      UPDATE gate SET entries = (SELECT count(*) FROM entry e WHERE e.gate = r.told) WHERE name = r.told;
      PERFORM let_out(satisfied_at(ARRAY[r.told]));
    ELSE
      CONTINUE WHEN EXISTS (SELECT FROM gate WHERE name = r.told);
      -- The job was erased before the commit.
      DELETE FROM entry e WHERE e.gate = r.told AND NOT EXISTS (SELECT FROM gate WHERE name = r.told);
    END IF;
    DELETE FROM receipt WHERE expires = 1 AND token = r.token;
    done := done + 1;
  END LOOP;
  RETURN done = step;
END $$;
-- )sql"
