R"sql(
-- The indexes that are not keys. Queries work without them, only more slowly, so large tables get them while jobs run.

-- The indexes that are missing, or that an interrupted build has left invalid. `commands` make one without holding up a
-- send; each must run outside a transaction. `is_small`: a build takes about a tenth of a second at most.
--
-- If an application's object has an index's name, PostgreSQL chooses the same name with a number.
CREATE OR REPLACE FUNCTION missing_indexes() RETURNS TABLE (name text, of_table oid, is_small boolean, commands text[])
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
  table_name text;
  definition text;
  present record;
BEGIN
  FOR name, table_name, definition IN
    VALUES
      ('cancelled_greatest_idx', 'cancelled', '(greatest(time, needed))'),
      ('dead_id_idx', 'dead', '(id)'),
      ('delayed_gate_entries_msg_idx', 'delayed', '(gate, entries, msg) WHERE ticket <> '''' AND entries > 0'),
      ('delayed_gate_idx', 'delayed', '(gate) WHERE ticket = '''''),
      ('delayed_gate_msg_idx', 'delayed', '(gate, msg) WHERE ticket <> '''''),
      ('delayed_gate_parked_msg_idx', 'delayed', '(gate, parked, msg) WHERE gate IS NOT NULL AND NOT parked'),
      ('delayed_job_idx', 'delayed', '(job) WHERE job IS NOT NULL'),
      ('delayed_parked_due_idx', 'delayed', '(parked, due) WHERE gate IS NOT NULL AND NOT parked'),
      ('delayed_queue_due_msg_idx', 'delayed', '(queue, due, msg) WHERE NOT parked'),
      ('delayed_queue_msg_idx', 'delayed', '(queue, msg) WHERE parked'),
      ('delayed_xid_idx', 'delayed', '(xid)'),
      ('fact_revision_idx', 'fact', '(revision) WHERE value IS NULL'),
      ('gate_expires_idx', 'gate', '(expires) WHERE expires IS NOT NULL'),
      ('gate_job_idx', 'gate', '(job) WHERE job <> '''''),
      ('gate_owner_idx', 'gate', '(owner) WHERE owner <> '''''),
      ('leased_queue_seq_idx', 'leased', '(queue, seq) WHERE ordered'),
      ('once_expires_idx', 'once', '(expires)'),
      ('ready_msg_idx', 'ready', '(msg) WHERE msg <> seq'),
      ('ready_xid_idx', 'ready', '(xid)'),
      ('report_expires_idx', 'report', '(expires)'),
      ('result_expires_idx', 'result', '(expires)'),
      ('result_id_idx', 'result', '(id)'),
      ('result_reply_xid_n_idx', 'result', '(reply, xid, n)'),
      ('staged_expires_idx', 'staged', '(expires)'),
      ('body_by_job_id', 'body', 'USING gin (' || quote_ident(current_schema()) || '.id_keys(id, data)) '
                                 || 'WITH (fastupdate = off) WHERE position(''"id"''::bytea IN data) > 0')
  LOOP
    of_table := table_name::regclass;
    SELECT relname, indisvalid INTO present FROM pg_index, LATERAL (SELECT relname FROM pg_class WHERE oid = indexrelid OFFSET 0) c
    WHERE indrelid = of_table AND rtrim(relname, '0123456789') = name ORDER BY indisvalid DESC;
    CONTINUE WHEN present.indisvalid;
    is_small := NOT FOUND AND pg_table_size(of_table) <= CASE WHEN table_name = 'body' THEN 256 << 10 ELSE 4 << 20 END;
    commands := ARRAY[format('CREATE INDEX CONCURRENTLY %s ON %I.%I %s',
                             CASE WHEN to_regclass(name) IS NULL THEN name ELSE present.relname END,
                             current_schema(), table_name, definition)];
    IF FOUND THEN
      commands := format('DROP INDEX CONCURRENTLY %I.%I', current_schema(), present.relname) || commands;
    END IF;
    RETURN NEXT;
  END LOOP;
END $$;

-- As the functions of mending.sql. Sends wait while this builds an index, so it is only for small tables.
CREATE OR REPLACE FUNCTION mend_indexes(mends boolean) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  wanted record;
BEGIN
  FOR wanted IN SELECT * FROM missing_indexes() WHERE is_small LOOP
    RETURN NEXT 'it lacks the index ' || wanted.name;
    CONTINUE WHEN NOT mends;
    EXECUTE replace(wanted.commands[1], ' CONCURRENTLY', '');
  END LOOP;
END $$;
-- )sql"
