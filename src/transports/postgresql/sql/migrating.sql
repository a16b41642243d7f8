R"sql(
-- Checks that the schema may be migrated, and prepares the list of its migrations.
--
-- A migration is a file in migrations/ with a row in schema.cpp. It only adds, so that earlier releases go on working, and
-- it can be repeated. It reads or rewrites no large table, because sends wait for its locks. A release that changes only
-- functions has an empty one, by which earlier releases know that they must leave its functions alone.
--
-- `schema_version` rises only if earlier releases can no longer set the schema up.
<<checks>>
DECLARE
  here oid := to_regnamespace(quote_ident(current_schema()));
  others name[];
  taken text;
BEGIN
  -- Tools for migrations have a table schema_version too.
  IF to_regclass('schema_version') IS NOT NULL AND to_regclass('last_notify') IS NOT NULL THEN
    IF (SELECT max(version) FROM schema_version) > 1 THEN
      RAISE 'a newer release of Leveret has set up the schema %; upgrade this program', current_schema();
    END IF;
    EXIT checks;
  END IF;
  -- `own_names` and `may_share` are variables of the whole script.
  others := ARRAY(SELECT relname FROM pg_class WHERE relnamespace = here UNION SELECT proname FROM pg_proc WHERE pronamespace = here);
  SELECT string_agg(name, ', ' ORDER BY name) INTO taken
  FROM (SELECT unnest(others) UNION SELECT typname FROM pg_type WHERE typnamespace = here) used (name) WHERE name = ANY (own_names);
  IF taken IS NOT NULL THEN
    RAISE 'the schema % has objects of another program with names that Leveret needs (%); choose another one with ?schema= in the URL', current_schema(), taken;
  ELSIF others <> '{}' AND NOT may_share THEN
    RAISE 'the schema % has objects of another program; choose another one with ?schema= in the URL, or run leveret setup to share it', current_schema();
  ELSIF others <> '{}' AND has_schema_privilege('public', here, 'CREATE') THEN
    RAISE 'every role may create functions in the schema %, which Leveret could call with its owner''s rights; choose another one with ?schema= in the URL, or REVOKE CREATE ON SCHEMA % FROM PUBLIC', current_schema(), current_schema();
  END IF;
END checks;

IF to_regclass('leveret_migration') IS NULL THEN
  CREATE TABLE leveret_migration (number int PRIMARY KEY, name text NOT NULL, applied timestamptz NOT NULL DEFAULT now());
ELSIF starts_with(obj_description('schema_version'::regclass, 'pg_class'), 'migrated ') IS NOT TRUE THEN
  -- A release that does not know the list has set the schema up since, or its dump was restored over the schema.
  DELETE FROM leveret_migration;
END IF;
-- )sql"
