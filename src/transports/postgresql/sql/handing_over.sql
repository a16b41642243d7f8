R"sql(
-- For a store next to RabbitMQ: takes over the jobs that do not end at their first delivery.

-- As hand_over_store::hand_over. The first four arguments have an element for each note. Returns the index, from 0, and
-- the value of each note that has another value than the expected one. If there is such a note, nothing is stored.
CREATE OR REPLACE FUNCTION v1_hand_over(
  note_keys bytea[], expected bytea[], new_values bytea[], keep_ms bigint[], messages v1_message[], results v1_result[],
  dead_jobs v1_dead_job[], keys v1_released_key[], gates v1_gate_changes[])
RETURNS TABLE (nth bigint, other_value bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  i int;
  added bytea[] := '{}';
  changing int[] := '{}';
  is_overtaken boolean := false;
BEGIN
  PERFORM commit_durably();
  -- In the order of the keys, so that two workers cannot deadlock. A row that is there already is locked.
  FOR i IN SELECT place FROM unnest(note_keys) WITH ORDINALITY note (name, place) ORDER BY name LOOP
    INSERT INTO once VALUES (note_keys[i], new_values[i], now + keep_ms[i])
    ON CONFLICT (key) DO UPDATE SET value = '' WHERE false;
    IF FOUND THEN
      added := added || note_keys[i];
    ELSE
      changing := changing || i;
      SELECT i - 1, value INTO nth, other_value FROM once WHERE key = note_keys[i] AND expires + 0 > now;
      CONTINUE WHEN NOT FOUND OR other_value = expected[i];
      RETURN NEXT;
      is_overtaken := true;
    END IF;
  END LOOP;
  IF is_overtaken THEN
    DELETE FROM once WHERE key = ANY (added);
    RETURN;
  END IF;
  FOREACH i IN ARRAY changing LOOP
    UPDATE once SET value = new_values[i], expires = now + keep_ms[i] WHERE key = note_keys[i];
  END LOOP;
  IF cardinality(gates) > 0 THEN
    PERFORM lock_for(gates[1], NULL);
  END IF;
  PERFORM settle('{}', '{}', '{}', messages, results, dead_jobs, keys);
  IF cardinality(gates) > 0 THEN
    PERFORM fill_gates(gates[1]), move_messages(gates[1]);
  END IF;
END $$;
-- )sql"
