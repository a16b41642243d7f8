R"sql(
-- Who may call what. Other roles than the schema's owner get no rights on tables, only on functions and views.
--
-- An application may have functions in this schema too, even with our names. So only `own_functions` are changed.

-- Lets a role do what a 'reader', a 'sender' or a 'worker' does. Each includes the ones before it.
CREATE OR REPLACE FUNCTION allow(role name, part text) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
  functions text[] := '{v1_hello, v1_has_queue, v1_glance, v1_stats, v1_browse, v1_find, v1_bodies, v1_dead,
                        v1_dead_by_id, v1_fetch, v1_records, v1_facts, v1_reports, v1_gates, v1_entries, v1_parked,
                        v1_job_stats, v1_find_message, v1_damage, v1_dead_that_fit, v1_gates_with_oldest,
                        v1_limit_gates, v1_longest_waits, v1_orders_keys, v1_place_at_gate, v1_blocked_by, missing_indexes,
                        v1_most_parked,
                        as_text, as_json, as_number, as_time, lines_of, shown_id, main_queue, never_due, v1_without_record}';
  each regprocedure;
  own CONSTANT regprocedure[] := own_functions();  -- a query would call it for each function of each schema
  who oid := to_regrole(quote_ident(role));
BEGIN
  IF part IS NULL OR part NOT IN ('reader', 'sender', 'worker') THEN
    RAISE 'cannot allow % to be a %: choose reader, sender or worker', role, part;
  END IF;
  IF part <> 'reader' THEN
    functions := functions || '{v1_declare, v1_publish, v1_publish_in_transaction, v1_receipt, v1_exchange, v1_results,
                                v1_keep_results, v1_bodies_by_id, v1_cancel, v1_end_delay, v1_set_facts,
                                v1_change_gates, v1_end_waiting, v1_tell_in_transaction, v1_replace_waiting, send}';
  END IF;
  IF part = 'worker' THEN
    functions := functions || '{v1_join, v1_consume, v1_leave, v1_look, v1_round, v1_cancelled, v1_clean, v1_lead,
                                v1_returns_in_place,
                                v1_stop_leading, v1_report, v1_last_number, v1_purge, v1_revise_dead, v1_erase,
                                v1_news, v1_pass_on, v1_keep_report, v1_stay_alive, v1_hand_over, v1_counts_costs,
                                v1_full_round, v1_vouch}';
  END IF;
  -- GRANT is DDL even if it changes nothing.
  IF NOT EXISTS (SELECT FROM pg_namespace, aclexplode(nspacl)
                 WHERE nspname = current_schema() AND grantee = who AND privilege_type = 'USAGE') THEN
    EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I', current_schema(), role);
  END IF;
  IF EXISTS (SELECT FROM pg_class WHERE oid = ANY ('{jobs, dead_jobs, queues, workers}'::text[]::regclass[])
             AND NOT EXISTS (SELECT FROM aclexplode(relacl) WHERE grantee = who AND privilege_type = 'SELECT')) THEN
    EXECUTE format('GRANT SELECT ON jobs, dead_jobs, queues, workers TO %I', role);
  END IF;
  FOR each IN SELECT oid FROM pg_proc WHERE oid = ANY (own) AND proname = ANY (functions)
              AND NOT EXISTS (SELECT FROM aclexplode(proacl) WHERE grantee = who) LOOP
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %I', each, role);
  END LOOP;
END $$;

DO $$
DECLARE
  own CONSTANT regprocedure[] := own_functions();
  f record;
BEGIN
  EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', array_to_string(own, ', '));
  -- A role that got its rights from an earlier release gets the functions that were added since.
  FOR f IN
    SELECT new.oid::regprocedure AS added, acl.grantee::regrole AS role
    FROM (VALUES ('v1_job_stats', 'v1_stats'), ('v1_find_message', 'v1_find'), ('v1_end_waiting', 'v1_cancel'),
                 ('v1_erase', 'v1_purge'), ('v1_damage', 'v1_hello'), ('v1_news', 'v1_look'),
                 ('v1_returns_in_place', 'v1_look'), ('missing_indexes', 'v1_hello'), ('v1_without_record', 'v1_records'),
                 ('v1_pass_on', 'v1_look'), ('v1_keep_report', 'v1_look'), ('v1_stay_alive', 'v1_look'),
                 ('v1_dead_that_fit', 'v1_dead'), ('v1_hand_over', 'v1_look'), ('v1_gates_with_oldest', 'v1_gates'),
                 ('v1_limit_gates', 'v1_gates'), ('v1_longest_waits', 'v1_gates'), ('v1_blocked_by', 'v1_gates'),
                 ('v1_most_parked', 'v1_gates'), ('v1_vouch', 'v1_look'),
                 ('v1_orders_keys', 'v1_hello'), ('v1_place_at_gate', 'v1_parked'),
                 ('v1_tell_in_transaction', 'v1_change_gates'), ('v1_counts_costs', 'v1_look'),
                 ('v1_replace_waiting', 'v1_cancel'), ('v1_full_round', 'v1_round')) like_it (added, earlier),
         pg_proc new, pg_proc old, aclexplode(old.proacl) acl
    WHERE new.oid = ANY (own) AND new.proname = added AND old.oid = ANY (own) AND old.proname = earlier
      AND acl.grantee <> 0
  LOOP
    EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %s', f.added, f.role);
  END LOOP;
  FOR f IN
    SELECT oid::regprocedure AS signature, proname FROM pg_proc
    WHERE oid = ANY (own) AND (starts_with(proname, 'v1_') OR proname IN ('send', 'announce_priority'))
  LOOP
    EXECUTE format('ALTER FUNCTION %s SECURITY DEFINER SET search_path FROM CURRENT SET jit = off '
                   'SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off',
                   f.signature);
    -- A transport has one connection for everything, so it must not wait for an application's open transaction.
    CONTINUE WHEN f.proname IN (
      'v1_publish_in_transaction', 'v1_tell_in_transaction', 'v1_wake_at_commit', 'send', 'announce_priority');
    EXECUTE format('ALTER FUNCTION %s SET lock_timeout = %s', f.signature,
                   CASE WHEN f.proname IN ('v1_publish', 'v1_change_gates') THEN 50
                        WHEN f.proname IN ('v1_cancel', 'v1_purge', 'v1_end_waiting', 'v1_exchange', 'v1_replace_waiting')
                        THEN 100 ELSE 500 END);
  END LOOP;
END $$;
-- )sql"
