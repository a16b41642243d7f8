"""`leveret doctor` on PostgreSQL: each problem is made on a real server, and found by a role with few rights."""

from __future__ import annotations

import json
import re
import subprocess
import time
from contextlib import contextmanager
from types import SimpleNamespace

import leveret as library
import pytest
from leveret._admin.postgresql import Database
from leveret.cli import _postgresql_server as server_checks
from leveret.cli import doctor
from support.ports import free_port
from support.postgresql_server import PostgresServer, _program, new_schema
from support.processes import leveret, until

pytestmark = pytest.mark.more

PASSWORD = "canary-8"  # noqa: S105 - of a role of a private server


@pytest.fixture(scope="module")
def server():
    """Tests change its settings, so it is not the one that all tests share."""
    with PostgresServer("max_prepared_transactions = 2", "max_connections = 30", fsync=True, tls=True) as running:
        running.add_role("guest", PASSWORD)
        Database(running.url).set_up([], {})
        yield running


def checked(url):
    checks = doctor.Checks()
    doctor.examine_postgresql(checks, Database(url))
    return {each["check"]: (each["status"], each["detail"]) for each in checks.found}


def check(name, url):
    return server_checks.CHECKS[name](Database(url))


@contextmanager
def setting(server, name, value):
    before = server.sql(f"SHOW {name}")
    server.sql(f"ALTER SYSTEM SET {name} = '{value}'; SELECT pg_reload_conf()")
    until(lambda: server.sql(f"SHOW {name}") == value, "the setting applies")
    try:
        yield
    finally:
        server.sql(f"ALTER SYSTEM RESET {name}; SELECT pg_reload_conf()")
        until(lambda: server.sql(f"SHOW {name}") == before, "the setting is as before")


@contextmanager
def session(url, statements):
    """Keep a session open after its statements, and give its pid."""
    words = [_program("psql"), "-XAtq", url]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        psql.stdin.write(f"{statements}; SELECT pg_backend_pid();\n")
        psql.stdin.flush()
        yield psql.stdout.readline().strip()


def test_a_healthy_server_passes_and_gets_no_schema(server):
    url = server.new_url()
    answer = json.loads(leveret("doctor", "--url", url.replace("postgresql:", "postgres+asyncpg:"), "--json").stdout)
    found = {each["check"]: each for each in answer["checks"]}
    names = ["libpq", "server", "schema", *server_checks.CHECKS]
    assert [(name, found[name]["status"]) for name in list(found)[-len(names) :]] == [(name, "ok") for name in names]
    assert re.match(r"\d\d\.\d+, /.*libpq", found["libpq"]["detail"])
    assert server.sql(f"SELECT to_regnamespace('{Database(url).schema}') IS NULL") == "t"


def test_rights_are_told_and_their_remedy_works(server):
    url = server.add_role("new one", PASSWORD)
    said = leveret("doctor", "--url", f"{url}?password={PASSWORD}", "--json", expect=1).stdout
    assert PASSWORD not in said
    [failed] = [each for each in json.loads(said)["checks"] if each["status"] == "failed"]
    assert failed["check"] == "rights"
    assert "leveret setup --worker 'new one'" in failed["detail"]
    server.sql("SELECT leveret.allow('new one', 'reader')", role="app")
    assert "may look at queues, but not send" in checked(url)["rights"][1]
    assert "is connected" in leveret("doctor", "--url", url).stdout
    server.sql(failed["detail"].partition("in SQL: ")[2], role="app")
    assert checked(url)["rights"] == ("ok", "the role new one may send jobs and run workers")


def test_a_schema_that_cannot_be_created_is_foreign_or_is_outdated(server):
    schema = new_schema()
    url = f"{server.url_of('guest')}?schema={schema}"
    status, text = checked(url)["schema"]
    assert (status, text.rpartition(", or ")[2]) == ("failed", "GRANT CREATE ON DATABASE app TO guest")
    server.sql(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.orders ()", role="app")
    assert "another program" in checked(url)["schema"][1]
    server.sql(f"DROP TABLE {schema}.orders")
    Database(f"{server.url}?schema={schema}").set_up([], {})
    assert checked(url)["schema"] == ("ok", f"{schema} is up to date, and belongs to the role app")
    server.sql(f"CREATE OR REPLACE FUNCTION {schema}.now_ms() RETURNS bigint LANGUAGE sql AS 'SELECT 12345'")
    assert checked(url)["schema"][0] == "warning"
    server.sql(f"DROP FUNCTION {schema}.v1_glance")
    status, text = checked(url)["schema"]
    assert (status, "such as v1_glance: run leveret setup" in text) == ("failed", True)


def test_a_missing_server_or_library_and_a_wrong_password_fail(server, monkeypatch):
    status, text = checked(f"postgresql://app:{PASSWORD}@127.0.0.1:{free_port()}/app")["server"]
    assert (status, "check that PostgreSQL runs" in text, PASSWORD in text) == ("failed", True, False)
    assert "check the user and the password" in checked(server.url_of("guest").replace(PASSWORD, "x"))["server"][1]
    monkeypatch.setenv("LEVERET_LIBPQ", "/nonexistent/libpq.so.5")
    assert "apt-get install libpq5" in leveret("doctor", "--url", server.url, "--json", expect=1).stdout


def test_autovacuum_that_is_off_and_dead_rows(server):
    url = server.url_of("guest")
    with setting(server, "autovacuum", "off"):
        assert "ALTER SYSTEM SET autovacuum = on" in check("vacuum", url)[1]
    server.sql("ALTER TABLE leveret.receipt SET (autovacuum_enabled = off)")
    server.sql("BEGIN; INSERT INTO leveret.receipt SELECT 0, generate_series(1, 50001), ''; ROLLBACK")
    until(lambda: "50,001 dead rows wait" in check("vacuum", url)[1], "the server has counted them")
    for remedy in re.findall(r"(?:ALTER TABLE|VACUUM) [^;]+", check("vacuum", url)[1]):
        server.sql(remedy, role="app")
    until(lambda: check("vacuum", url)[0] == "ok", "the remedies have helped")


def test_old_sessions_and_prepared_transactions_are_named(server, monkeypatch):
    with session(server.url, "BEGIN ISOLATION LEVEL REPEATABLE READ") as pid:
        server.sql("SELECT pg_current_xact_id()")
        status, text = check("snapshots", server.url)
        assert (status, f"pid {pid} of the role app" in text) == ("ok", True)
        monkeypatch.setattr(server_checks, "_OLD_SECONDS", 0)
        status, text = check("snapshots", server.url)
        assert status == "warning"
        assert re.search(
            rf"pid {pid} of the role app \(.*s and \d+ transactions old\).*terminate_backend\({pid}\)", text
        )
        # Another role cannot see when it began.
        assert check("snapshots", server.url_of("guest"))[0] == "ok"
        monkeypatch.setattr(server_checks, "_OLD_TRANSACTIONS", 1)
        assert f"pg_terminate_backend({pid})" in check("snapshots", server.url_of("guest"))[1]
    server.sql("BEGIN; PREPARE TRANSACTION 'it''s'")
    try:
        assert "ROLLBACK PREPARED 'it''s'" in check("snapshots", server.url_of("guest"))[1]
    finally:
        server.sql("ROLLBACK PREPARED 'it''s'")


def test_connections_near_a_limit(server):
    url = server.add_role("limited", PASSWORD, "CONNECTION LIMIT 2")
    with session(url, "BEGIN"):
        status, text = check("connections", url)
    assert status == "warning"
    assert re.match(r"the server has \d of 27, the role has 2 of 2, .*ALTER ROLE limited CONNECTION LIMIT", text)


def test_fsync_that_is_off(server):
    with setting(server, "fsync", "off"):
        status, text = check("fsync", server.url_of("guest"))
    assert (status, "ALTER SYSTEM SET fsync = on" in text) == ("warning", True)


def test_a_pooler_is_noticed(server):
    assert check("pooler", server.url)[1].startswith("none")
    found = checked(server.pooler())
    assert {status for status, _ in found.values()} == {"ok"}
    assert "leads to a pooler" in found["pooler"][1]
    assert found["TLS"][1].startswith("not checked")


def test_tls(server, monkeypatch):
    url = server.url_of("guest")
    assert check("TLS", url)[1].startswith("TLSv1.")
    assert "is checked" in checked(f"{url}?sslmode=verify-full&sslrootcert={server.certificate}")["TLS"][1]
    assert check("TLS", f"{url}?sslmode=disable") == ("ok", "none, and the server is on this machine")
    monkeypatch.setattr(server_checks, "_is_loopback", lambda _: False)
    assert check("TLS", f"{url}?sslmode=disable")[0] == "warning"


@pytest.mark.parametrize(("seconds", "said"), [(3600, "behind"), (-3600, "ahead of")])
def test_clocks_that_differ(server, monkeypatch, seconds, said):
    monkeypatch.setattr(server_checks, "time", SimpleNamespace(time=lambda: time.time() + seconds))
    status, text = check("clock", server.url_of("guest"))
    assert status == "warning"
    assert re.match(rf"the server's is 3,[56]\d\d\.\d s {said} this machine's", text)


@pytest.mark.long("starts a server and a replica")
def test_replicas_and_the_slot_of_one_that_is_gone():
    with PostgresServer("hot_standby_feedback = on", "primary_slot_name = 'second'") as primary:
        url = primary.add_role("guest", PASSWORD)
        primary.sql("SELECT pg_create_physical_replication_slot('second', true)")
        replica = primary.replica()
        assert check("replicas", url) == ("ok", "1 connected, and commits wait for these: *")
        until(lambda: primary.sql("SELECT xmin IS NOT NULL FROM pg_replication_slots") == "t", "it gives feedback")
        replica.stop_server()
        until(lambda: check("replicas", url)[0] == "failed", "the replica is gone")
        until(lambda: "pg_drop_replication_slot('second')" in check("snapshots", url)[1], "its slot is unused")
        primary.sql(check("replicas", url)[1].partition("start it, or ")[2])
        replica.start()
        until(lambda: check("replicas", url)[1].startswith("1 asynchronous"), "commits do not wait for it")


@pytest.mark.long("runs the checks of two servers twice, and sets both up")
def test_a_store_beside_rabbitmq_is_checked_and_set_up(server, node):
    schema, queue = new_schema(), new_schema()
    store = f"postgresql://guest@127.0.0.1:{server.port}/app?schema={schema}&sslmode=require&password={PASSWORD}"
    words = ["--queue", queue, "--management", f"http://127.0.0.1:{free_port()}", "--json"]
    owners = f"{node.url}?results={server.url}?sslmode=require&schema={schema}"
    found = {each["check"]: each for each in json.loads(leveret("doctor", "--url", owners, *words).stdout)["checks"]}
    assert "is not set up yet" in found["results: schema"]["detail"]
    assert found["broker"]["status"] == found["results: vacuum"]["status"] == "ok"
    assert server.sql(f"SELECT to_regnamespace('{schema}') IS NULL") == "t"
    said = json.loads(leveret("setup", owners, "--worker", "guest", "--yes", *words).stdout)
    assert (said["queues"], said["results"]["schema"]) == ([queue], schema)
    said = leveret("doctor", "--url", f"{node.url}?results={store}", *words).stdout
    assert "the role guest may send jobs and run workers" in said
    assert PASSWORD not in said
    with library.App(node.url, results=store) as app:
        first, again = (app.send_task("greet", queue=queue, idempotency_key="k") for _ in range(2))
        assert first.id == again.id
    assert server.sql(f"SELECT count(*) FROM {schema}.once") == "2"  # noqa: S608 - and the store's owner
