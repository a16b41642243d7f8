R"sql(
-- Lets children out, and stores how they have ended.

-- Puts the ends of children, whose gates are locked, and lets their parents out.
CREATE OR REPLACE FUNCTION put_ends(ends v1_entry[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM put_entries(ends);
  PERFORM let_out(satisfied_at(ARRAY(SELECT DISTINCT gate FROM unnest(ends))));
END $$;

-- Returns the number of an `opening_status`, and for `id_taken` the child's id.
CREATE OR REPLACE FUNCTION open_group(o v1_opening, OUT status bigint, OUT taken_id bytea) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  staged_messages bigint;
  keys bigint;
  claimed bigint;
  s staged;
  messages v1_message[] := '{}';
  results v1_result[] := '{}';
  bytes bigint := 0;
BEGIN
  -- The locks keep v1_clean away.
  SELECT count(*), count(*) FILTER (WHERE key <> '') INTO staged_messages, keys
  FROM (SELECT key FROM staged WHERE of_group = o.of_group FOR UPDATE) locked;
  status := CASE
    WHEN EXISTS (SELECT FROM entry WHERE gate = (o.step[1]).gate AND key = (o.step[1]).key) THEN 1
    WHEN was_cancelled((o.ends[1]).job, o.since) THEN 2
    WHEN staged_messages <> o.messages THEN 3 ELSE 0 END;
  IF status <> 0 THEN
    RETURN;
  END IF;
  IF keys > 0 THEN
    SELECT job INTO taken_id FROM (
      SELECT number, key, job, row_number() OVER (PARTITION BY key ORDER BY number) AS nth
      FROM staged WHERE of_group = o.of_group AND key <> '') k
    WHERE nth > 1 OR EXISTS (SELECT FROM once WHERE once.key = k.key AND once.expires + 0 > now OFFSET 0)
    ORDER BY number LIMIT 1;
    IF FOUND THEN
      status := 4;
      RETURN;
    END IF;
    INSERT INTO once AS old
    SELECT key, o.claim_prefix || job, now + key_ms FROM staged WHERE of_group = o.of_group AND key <> '' ORDER BY key
    ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires WHERE old.expires <= now;
    GET DIAGNOSTICS claimed = ROW_COUNT;
    IF claimed < keys THEN  -- the transport tries again, and then finds which
      RAISE 'another job has just taken the id of a child' USING ERRCODE = 'serialization_failure';
    END IF;
  END IF;

  PERFORM put_entries(o.step), keep_gates(o.ends);
  UPDATE gate SET most = o.children WHERE name = (o.ends[1]).gate;
  FOR s IN SELECT * FROM staged WHERE of_group = o.of_group ORDER BY number LOOP
    messages := messages || s.message[1];
    IF cardinality(s.restarted) > 0 THEN
      results := results || s.restarted[1];
    END IF;
    bytes := bytes + octet_length((s.message[1]).data) + 1000;
    CONTINUE WHEN bytes < 1 << 20;
    PERFORM store_results(results), store_messages(messages), wake_queues(ARRAY(SELECT queue FROM unnest(messages)));
    SELECT '{}', '{}', 0 INTO messages, results, bytes;
  END LOOP;
  PERFORM store_results(results), store_messages(messages), wake_queues(ARRAY(SELECT queue FROM unnest(messages)));
END $$;
-- )sql"
