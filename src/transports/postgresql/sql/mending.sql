R"sql(
-- What a copy or a move of the database can leave wrong. `leveret doctor` asks for it, and `leveret setup` mends it.
--
-- Each function returns a text for each fault that it finds. With `mends`, it also removes the fault.

-- A restore adds the keys last. That fails if a running program has stored a row twice by then.
CREATE OR REPLACE FUNCTION mend_keys(mends boolean) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  k record;
BEGIN
  FOR k IN
    SELECT name, columns, format('%s (%s)', kind, columns) AS definition FROM (
      SELECT 'PRIMARY KEY', * FROM (VALUES
        ('schema_version', 'version'), ('queue', 'name'), ('body', 'msg'), ('ready', 'queue, seq'),
        ('delayed', 'due, msg'), ('leased', 'msg'), ('owner', 'owner'), ('receipt', 'expires, token'), ('result', 'n'),
        ('dead', 'queue, n'), ('once', 'key'), ('gate', 'name'), ('entry', 'gate, key'), ('permit', 'gate, ticket'),
        ('rest', 'gate, until, n'), ('staged', 'of_group, number'), ('counter', 'name'), ('cancelled', 'id'),
        ('fact', 'name'), ('leader', 'role'), ('report', 'kind, id'), ('cleaning', 'one'),
        ('leveret_migration', 'number')) primary_keys
      UNION ALL
      SELECT 'UNIQUE', * FROM (VALUES ('body', 'id, queue'), ('cancelled', 'n'), ('fact', 'revision')) others
    ) keys (kind, name, columns)
  LOOP
    CONTINUE WHEN EXISTS (
      SELECT FROM pg_constraint WHERE conrelid = k.name::regclass AND replace(pg_get_constraintdef(oid), '"', '') = k.definition);
    RETURN NEXT format('the table %s lacks its key (%s)', k.name, k.columns);
    CONTINUE WHEN NOT mends;
    EXECUTE format('LOCK TABLE %I', k.name);
    -- Of rows with one key, the last one stays. But a row of a job goes only if another one is the same in all columns.
    EXECUTE format(
      'DELETE FROM %1$I WHERE ctid = ANY (ARRAY(SELECT ctid FROM (SELECT ctid, row_number() OVER '
      '(PARTITION BY %2$s ORDER BY ctid DESC) AS nth FROM %1$I whole) numbered WHERE nth > 1))',
      k.name, CASE WHEN k.name IN ('body', 'ready', 'delayed', 'result', 'dead') THEN 'md5(whole::text)' ELSE k.columns END);
    IF k.name IN ('result', 'dead') THEN
      EXECUTE format('UPDATE %1$I SET n = DEFAULT WHERE n IN (SELECT n FROM %1$I GROUP BY n HAVING count(*) > 1)', k.name);
    END IF;
    EXECUTE format('ALTER TABLE %I ADD %s', k.name, k.definition);
  END LOOP;
END $$;

-- Logical replication copies rows, but no sequences.
CREATE OR REPLACE FUNCTION mend_sequences(mends boolean) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  -- It is read before the sequence, so that sends in between cannot make the sequence look late.
  highest bigint := greatest(
    (SELECT max(msg) FROM body), (SELECT max(seq) FROM ready WHERE msg <> seq), (SELECT max(seq) FROM leased),
    (SELECT max(n) FROM result), (SELECT max(n) FROM dead), (SELECT max(n) FROM rest),
    (SELECT max(token) FROM receipt WHERE expires = 0), (SELECT nullif(max(seen), 0) FROM cleaning));
BEGIN
  IF highest > (SELECT last_value - (NOT is_called)::int FROM numbers) THEN
    RETURN NEXT 'its sequence is behind its rows, so sends fail with duplicate keys';
    -- With room for the numbers that running programs take during this statement.
    PERFORM setval('numbers', highest + 1000000) WHERE mends;
  END IF;
  IF NOT (SELECT is_called FROM schema_id) THEN
    RETURN NEXT 'the sequence with its id is not set';
    PERFORM setval('schema_id', 1 + (random() * 1e15)::bigint) WHERE mends;
  END IF;
END $$;

CREATE OR REPLACE FUNCTION mend_rows(mends boolean) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  counters CONSTANT text[] := '{cancelled,fact,forgotten_fact}';
  last_foreign bigint;
BEGIN
  IF NOT (EXISTS (SELECT FROM schema_version) AND EXISTS (SELECT FROM cleaning)
          AND counters <@ ARRAY(SELECT name FROM counter)) THEN
    RETURN NEXT 'it lacks its first rows, so cancelling, pausing and priorities fail';
    IF mends THEN
      INSERT INTO schema_version SELECT 1 WHERE NOT EXISTS (SELECT FROM schema_version);
      INSERT INTO cleaning VALUES (1, 0, 0, 0, 0) ON CONFLICT DO NOTHING;
      INSERT INTO counter SELECT unnest(counters), now_ms() * 1000 ON CONFLICT DO NOTHING;
    END IF;
  END IF;
  -- Records are listed and removed in the order of their transactions, and a dump brings those of another server.
  SELECT max(n) INTO last_foreign FROM result
  WHERE reply = 'leveret.records' AND xid >= pg_snapshot_xmax(pg_current_snapshot());
  IF last_foreign IS NOT NULL THEN
    RETURN NEXT 'finished jobs from another server are listed as the newest';
    UPDATE result SET xid = '3' WHERE mends AND n <= last_foreign;  -- the first id of any server
  END IF;
END $$;

CREATE OR REPLACE FUNCTION mend(mends boolean) RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY SELECT mend_sequences(mends);
  RETURN QUERY SELECT mend_keys(mends);
  RETURN QUERY SELECT mend_rows(mends);
  RETURN QUERY SELECT mend_indexes(mends);
END $$;

CREATE OR REPLACE FUNCTION v1_damage() RETURNS SETOF text LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY SELECT mend(false);
  -- A restore without privileges does that. rights.sql mends it.
  RETURN QUERY SELECT 'every role that may use it may call all its functions' FROM pg_proc
               WHERE oid = ANY ((SELECT own_functions())::oid[]) AND proname = 'v1_round' AND proacl IS NULL;
END $$;
-- )sql"
