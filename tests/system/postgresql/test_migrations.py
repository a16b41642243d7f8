"""`leveret setup` migrates the schema of each release, and builds indexes while jobs run."""

import gzip
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from leveret._admin.postgresql import Database
from leveret._admin.postgresql_indexes import build_indexes, missing_indexes
from leveret.cli._postgresql_schema import Schema
from support.paths import ROOT
from support.postgresql_schema import connect, query, send, shop
from support.postgresql_server import new_schema
from support.processes import LEVERET, PATIENCE, until

pytestmark = pytest.mark.more

DUMPS = {file.parent.name: file for file in sorted(ROOT.glob("tests/released/*/jobs.sql.gz"))}
SCHEMA = """
WITH own AS (SELECT * FROM pg_class WHERE relnamespace = 'leveret'::regnamespace)
SELECT concat_ws(' ', relname, relkind, reloptions, pg_get_indexdef(oid), pg_get_viewdef(oid)) FROM own
UNION ALL SELECT concat_ws(' ', relname, attnum, attname, atttypid::regtype, attnotnull, attcollation,
                           pg_get_expr(adbin, adrelid))
  FROM own JOIN pg_attribute ON attrelid = own.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
UNION ALL SELECT pg_get_triggerdef(t.oid) FROM own JOIN pg_trigger t ON tgrelid = own.oid
UNION ALL SELECT pg_get_functiondef(oid) || proacl::text FROM pg_proc WHERE oid = ANY ((SELECT own_functions())::oid[])
UNION ALL SELECT number || name FROM leveret_migration"""
COLUMNS = """
SELECT relname, string_agg(quote_ident(attname), ', ') FROM pg_class JOIN pg_attribute ON attrelid = oid
WHERE relnamespace = 'leveret'::regnamespace AND relkind = 'r' AND attnum > 0 AND attname <> 'xid' GROUP BY 1"""
BUILDS = "FROM pg_stat_progress_create_index WHERE datname = current_database()"


def set_up(url):
    """Return the lines of its progress."""
    db, lines = Database(url), []
    db.set_up([], {})
    build_indexes(db, lines.append)
    db.close()
    return lines


def definitions(url):
    with connect(url) as connection:
        connection.execute("SET search_path = leveret")
        return set(connection.execute(SCHEMA))


def restored(postgres, release):
    url = postgres.add_database(name := new_schema())
    dump = gzip.decompress(DUMPS[release].read_bytes()).decode()
    postgres.sql(dump.replace("SET COMPRESSION lz4", "SET COMPRESSION DEFAULT"), role="app", database=name)
    return url


@pytest.fixture(scope="module")
def new_definitions(postgres):
    set_up(url := postgres.add_database(new_schema()))
    return definitions(url)


@pytest.fixture
def large(postgres):
    """The URL of a schema without the index of ids, and with too many jobs to build it in a transaction."""
    url = restored(postgres, "2fe2a03")
    query(url, "SELECT count(leveret.send('echo', run_at => now() + '1 day')) FROM generate_series(1, 2000)")
    Database(url).set_up([], {})
    assert [index.name for index in missing_indexes(Database(url))] == ["body_by_job_id"]
    return url


@contextmanager
def dumping(url):
    """Hold a snapshot and locks as pg_dump does."""
    with connect(url) as dump:
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET application_name = pg_dump")
        dump.execute("SELECT FROM leveret.body, leveret.gate, leveret.queue LIMIT 1")
        yield


@pytest.mark.parametrize("release", DUMPS)
def test_a_release_keeps_its_rows_and_gets_the_schema_of_a_new_database(postgres, release, new_definitions):
    url = restored(postgres, release)
    tables = [table for table in query(url, COLUMNS) if table[0] != "leveret_migration"]  # which this test empties

    def rows():
        with connect(url) as db:
            return {name: set(db.execute(f"SELECT ({each})::text FROM leveret.{name}")) for name, each in tables}  # noqa: S608

    before = rows()
    assert before["body"]
    set_up(url)
    assert definitions(url) == new_definitions
    query(url, "DELETE FROM leveret.leveret_migration")  # each migration can be repeated
    set_up(url)
    assert definitions(url) == new_definitions
    assert rows() == before


def test_a_newer_schema_is_left_alone_unless_an_earlier_release_has_set_it_up_since(postgres, new_definitions):
    set_up(url := postgres.add_database(new_schema()))
    query(url, "INSERT INTO leveret.leveret_migration VALUES (99, 'newer'); ALTER FUNCTION leveret.now_ms COST 7")
    newer = definitions(url)
    set_up(url)
    assert definitions(url) == newer
    query(url, "COMMENT ON TABLE leveret.schema_version IS '123 abc'")
    set_up(url)
    assert definitions(url) == new_definitions


def test_a_migration_that_waits_for_a_dump_lets_sends_pass(postgres, new_definitions):
    url = restored(postgres, "2fe2a03")
    pauses = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()"
    with ThreadPoolExecutor() as pool, dumping(url):
        done = pool.submit(set_up, url)
        until(lambda: query(url, pauses), "the migration has given its locks back")
        send(url, "'echo'")
        assert not done.done()
    done.result()
    assert definitions(url) == new_definitions


@pytest.mark.parametrize("server", ["goes on", "stops too"])
def test_jobs_run_during_a_build_and_an_interrupted_setup_can_be_run_again(large, server, new_definitions):
    with ThreadPoolExecutor() as pool, dumping(large):
        with subprocess.Popen([LEVERET, "setup", large], stderr=subprocess.PIPE, text=True) as setup:
            assert any("waiting for the end of a dump" in line and "(pg_dump)" in line for line in setup.stderr)
            setup.kill()
        with shop(large) as app, app.worker(queues=["mail"]):
            assert app.tasks["echo"].options(queue="mail").send(7).result(PATIENCE) == [[7], {}]
        lines = []
        if server == "stops too":
            assert query(large, f"SELECT pg_terminate_backend(pid, 60000) {BUILDS}") == [(True,)]
        again = pool.submit(build_indexes, Database(large), lines.append)
        until(lambda: lines, "the second setup has begun")
        assert ("another build is running" in lines[0]) == (server == "goes on")
    again.result()
    assert query(large, "SELECT indexrelid FROM pg_index WHERE NOT indisvalid") == []
    assert definitions(large) == new_definitions


def test_doctor_prints_the_commands_that_the_script_leaves_out(large, new_definitions):
    status, text = Schema(Database(large)).index_status()
    assert status == "warning"
    query(large, text.partition("outside a transaction: ")[2])
    assert Schema(Database(large)).index_status()[0] == "ok"
    assert definitions(large) == new_definitions
