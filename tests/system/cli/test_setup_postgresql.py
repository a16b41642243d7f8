"""`leveret setup` on PostgreSQL."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import leveret as library
import pytest
import sqlalchemy
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine
from support.postgresql_schema import connect, do_the_main_job, query, shop
from support.postgresql_server import new_schema
from support.processes import leveret, until

pytestmark = pytest.mark.more


def parts(postgres, schema, role):
    """Return whether a role may read, send and work."""
    name = role.replace("'", "''")
    return postgres.sql(
        f"SELECT string_agg(has_function_privilege('{name}', oid, 'EXECUTE')::text, ' ' ORDER BY proname) FROM pg_proc "  # noqa: S608
        f"WHERE pronamespace = '{schema}'::regnamespace AND proname IN ('v1_hello', 'v1_publish', 'v1_round')"
    )


def test_setup_gives_each_role_its_part(postgres):
    schema = new_schema()
    roles = {"reader": [f"{schema} O'Neil\\\"; --"], "sender": [f"{schema}_web"], "worker": [f"{schema}_jobs"]}
    urls = {part: f"{postgres.add_role(role, 'canary-8')}?schema={schema}" for part, [role] in roles.items()}
    words = [word for part, [role] in roles.items() for word in (f"--{part}", role)]
    said = json.loads(leveret("setup", f"{postgres.url}?schema={schema}", "--queue", "mail", *words, "--json").stdout)
    assert said.pop("server").startswith("PostgreSQL 1")
    assert said == {"schema": schema, "queues": ["mail"], "roles": roles}
    found = [parts(postgres, schema, role) for [role] in roles.values()]
    assert found == ["true false false", "true true false", "true true true"]
    with library.App(urls["sender"]) as app:
        app.send_task("greet", queue="mail")
    with library.App(urls["reader"]) as app:
        assert [(queue.name, queue.ready) for queue in app.queues()] == [("mail", 1)]


def test_setup_replaces_functions_and_keeps_jobs_and_rights(postgres):
    schema = new_schema()
    url = f"{postgres.url}?schema={schema}"
    postgres.add_role(schema, "canary-8")
    with library.App(url) as app:
        job = app.send_task("greet", queue="mail")
        postgres.sql(f"SELECT {schema}.allow('{schema}', 'sender')")
        postgres.sql(f"CREATE OR REPLACE FUNCTION {schema}.now_ms() RETURNS bigint LANGUAGE sql AS 'SELECT 0'")
        assert f"The schema {schema} is up to date." in leveret("setup", "--url", url).stdout
        assert postgres.sql(f"SELECT {schema}.now_ms() > 0") == "t"
        assert job.state() == "queued"
    assert parts(postgres, schema, schema) == "true true false"


def test_the_printed_sql_needs_no_server_and_runs_in_psql(postgres):
    schema = new_schema()
    postgres.add_role(schema, "canary-8")
    nowhere = f"postgres://owner:canary-8@/shop?schema={schema}&host=/nonexistent"
    script = leveret("setup", nowhere, "--sql", "--worker", schema).stdout
    assert "canary" not in script
    postgres.sql(script, role="app")
    with library.App(f"{postgres.url_of(schema)}?schema={schema}") as app:
        assert [queue.name for queue in app.queues()] == ["default", "native"]


def test_the_printed_sql_is_one_step_of_a_migration(postgres):
    url, role = postgres.add_database(new_schema()), f"{new_schema()} :role $leveret$ 100%"
    postgres.add_role(role, "canary-8")
    script = leveret("setup", url, "--sql", "--queue", "mail-:eu", "--reader", role).stdout
    settings = "SELECT current_setting('search_path'), current_setting('lock_timeout')"
    with connect(url) as connection:
        connection.execute("CREATE TABLE earlier (); SET LOCAL lock_timeout = '7s'")
        before = connection.execute(settings).fetchall()
        connection.execute(script)
        assert connection.execute(settings).fetchall() == before
        connection.rollback()
    assert query(url, "SELECT to_regclass('earlier'), to_regnamespace('leveret')") == [(None, None)]

    def upgrade(connection):
        Operations(MigrationContext.configure(connection)).execute(script)

    async def migrate():  # asyncpg takes only one statement
        engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:"))
        async with engine.begin() as connection:
            await connection.run_sync(upgrade)
        await engine.dispose()

    asyncio.run(migrate())
    for driver in ("psycopg", "psycopg2"):
        engine = sqlalchemy.create_engine(url.replace("postgresql:", f"postgresql+{driver}:"))
        with engine.begin() as connection:
            upgrade(connection)
        engine.dispose()
    assert query(url, "SELECT name FROM leveret.queues") == [("mail-:eu",)]
    assert "is up to date" in leveret("doctor", "--url", url).stdout


WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()"


def test_a_migration_can_send_a_job_before_its_setup_is_committed(postgres):
    url = postgres.add_database(new_schema())
    with connect(url) as connection, library.App(url) as app:
        connection.execute(leveret("setup", url, "--sql").stdout)
        app.send_task("backfill", transaction=connection)
        assert query(url, WAITING) == []
        connection.commit()
    assert query(url, "SELECT task FROM leveret.jobs") == [("backfill",)]


def test_a_program_does_not_wait_behind_a_migration_that_runs_a_later_statement(postgres):
    url = postgres.add_database(new_schema())
    with connect(url) as migration, ThreadPoolExecutor(1) as pool, connect(url) as holder:
        holder.execute("SELECT pg_advisory_xact_lock(1)")
        migration.execute(leveret("setup", url, "--sql").stdout)
        pool.submit(migration.execute, "SELECT pg_advisory_xact_lock(1)")
        until(lambda: query(url, WAITING), "the later statement")
        with library.App(url, publish_deadline=1) as app, pytest.raises(library.Error, match="open transaction"):
            app.send_task("backfill")
        assert len(query(url, WAITING)) == 1


def test_unusual_settings_and_urls_of_an_application_disturb_neither_setup_nor_doctor(postgres):
    name = new_schema()
    url = postgres.add_database(name) + "?currentSchema=a&search_path=a&encoding=unicode"
    url += "&options=-c+quote_all_identifiers%3Don+-c+extra_float_digits%3D-10"
    leveret("setup", url)
    said = leveret("doctor", "--url", url).stdout
    assert "no copy or move has damaged" in said
    assert " ahead" not in said
    assert " behind" not in said


def test_doctor_names_the_role_that_has_set_up_the_schema_of_another(postgres):
    schema = new_schema()
    postgres.sql(f"CREATE SCHEMA {schema} AUTHORIZATION app")
    leveret("setup", f"{postgres.superuser_url}?schema={schema}")
    said = leveret("doctor", "--url", f"{postgres.url}?schema={schema}", "--json", expect=1).stdout
    assert "the role postgres can allow that" in said


@pytest.mark.long("runs many commands")
@pytest.mark.each_broker_in_ci
def test_setup_mends_missing_indexes_and_a_renamed_schema(postgres):
    url = postgres.add_database(new_schema())
    with library.App(f"{url}?schema=first") as app:
        app.queues()
    query(url, "ALTER SCHEMA first RENAME TO leveret")
    plain = "SELECT indexname, indexdef FROM pg_indexes WHERE schemaname = 'leveret' AND indexdef !~ 'UNIQUE'"
    indexes = set(query(url, plain))
    assert "it was renamed" in leveret("doctor", "--url", url, "--json", expect=1).stdout
    leveret("setup", url)
    assert set(query(url, plain)) == indexes
    query(url, "DROP INDEX " + ", ".join(f"leveret.{name}" for name, _ in indexes))
    assert len(query(url, "SELECT leveret.v1_damage()")) == len(indexes)
    leveret("setup", url)
    assert set(query(url, plain)) == indexes


APPLICATION = """
CREATE TABLE orders (id serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES; GRANT SELECT ON orders TO pg_monitor;
CREATE FUNCTION total(n int) RETURNS int LANGUAGE sql RETURN n;
CREATE FUNCTION v1_orders() RETURNS int LANGUAGE sql RETURN 1;
CREATE FUNCTION v1_stats(day date) RETURNS int LANGUAGE sql RETURN 1;
CREATE FUNCTION send(mail int) RETURNS int LANGUAGE sql RETURN 1; GRANT EXECUTE ON FUNCTION send(int) TO pg_monitor;
CREATE EXTENSION pgcrypto"""
OBJECTS = """
SELECT oid, xmin::text FROM pg_proc WHERE pronamespace = 'public'::regnamespace
UNION ALL SELECT oid, xmin::text FROM pg_class WHERE relnamespace = 'public'::regnamespace"""
"""Any change of an object or of its rights gives it another `xmin`."""


@pytest.mark.long("runs many commands")
def test_the_objects_of_an_application_in_the_same_schema_stay_as_they_are(postgres):
    role = new_schema()
    url = postgres.add_database(role) + "?schema=public"
    postgres.add_role(role, "canary-8")
    postgres.sql("ALTER SCHEMA public OWNER TO app", database=role)
    leveret("setup", url)
    ours = set(query(url, OBJECTS))
    query(url, APPLICATION)
    theirs = set(query(url, OBJECTS)) - ours
    leveret("setup", url, "--worker", role)
    query(url, "DROP FUNCTION v1_hello")  # the next program sets the schema up
    with shop(url) as app:
        do_the_main_job(app)
    for words in ("doctor", "queues", "pause default", "purge default --yes", "dead drop --queue default --all --yes"):
        leveret(*words.split(), "--url", url)
    assert theirs <= set(query(url, OBJECTS))
    assert query(url, "SELECT id FROM orders") == [(1,)]


def test_only_setup_joins_the_schema_of_an_application_and_only_if_that_is_safe(postgres):
    name = new_schema()
    url = postgres.add_database(name) + "?schema=public"
    postgres.sql("ALTER SCHEMA public OWNER TO app; GRANT CREATE ON SCHEMA public TO PUBLIC", database=name)
    query(url, APPLICATION + "; CREATE VIEW jobs AS SELECT 1")
    assert "names that Leveret needs (jobs, send, v1_stats)" in leveret("setup", url, expect=1).stderr
    query(url, "DROP VIEW jobs; DROP FUNCTION send, v1_stats")
    assert "REVOKE CREATE ON SCHEMA public FROM PUBLIC" in leveret("setup", url, expect=1).stderr
    query(url, "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    theirs = set(query(url, OBJECTS))
    with shop(url) as app, pytest.raises(library.Error, match="run leveret setup to share it"):
        app.queues()
    leveret("setup", url)
    with shop(url) as app:
        do_the_main_job(app)
    assert theirs < set(query(url, OBJECTS))


def test_a_table_of_migrations_is_not_taken_for_that_of_leveret(postgres):
    schema = new_schema()
    postgres.sql(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.schema_version AS SELECT 7 AS version", role="app")
    assert "objects of another program" in leveret("setup", f"{postgres.url}?schema={schema}", expect=1).stderr


def test_a_setup_that_fails_says_what_to_do_and_changes_nothing(postgres):
    schema = new_schema()
    said = leveret("setup", f"{postgres.url}?schema={schema}", "--sender", "nobody_has_it", expect=1).stderr
    assert 'role "nobody_has_it" does not exist; correct its name, or create it' in said
    said = leveret("setup", f"{postgres.add_role(schema, 'canary-8')}?schema={schema}", expect=1).stderr
    assert "permission denied for database app; run leveret setup as" in said
    assert "canary" not in said
    assert postgres.sql(f"SELECT to_regnamespace('{schema}') IS NULL") == "t"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["postgresql:///shop?host=/nonexistent", "--queue", "a'b", "--sql"], "a'b"),
        (["amqp://127.0.0.1:1", "--sql"], "are for PostgreSQL"),
    ],
)
def test_wrong_options_are_refused(words, said):
    assert said in leveret("setup", *words, expect=2).stderr
