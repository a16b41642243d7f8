"""Finding the server and logging in: several hosts, restarts, and the URLs, variables and roles of applications."""

from __future__ import annotations

import ctypes
import os
import socket
import socketserver
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import leveret
import psycopg
import pytest
from leveret import _core
from leveret._admin.postgresql import Database, database_of
from support.ports import free_port
from support.postgresql_schema import do_the_main_job, query, schema_of, shop
from support.postgresql_server import PostgresServer, new_schema
from support.processes import LEVERET, PATIENCE, until

pytestmark = pytest.mark.more


@pytest.fixture
def silent():
    """A socket that accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE)
        yield listener


def hosts(*ports):
    return f"postgresql://app@{','.join(f'127.0.0.1:{port}' for port in ports)}/app?schema={new_schema()}"


def jobs_of(url):
    return f"SELECT id FROM {Database(url).schema}.jobs"  # noqa: S608


def send(url):
    with shop(url) as app:
        return app.tasks["echo"].send().id


def test_a_silent_first_host_is_passed_and_then_not_asked_again(postgres, silent):
    url = hosts(silent.getsockname()[1], postgres.port) + "&connect_timeout=3600"
    send(url)
    silent.accept()[0].close()
    silent.setblocking(False)  # noqa: FBT003
    send(url)
    with pytest.raises(BlockingIOError):
        silent.accept()


@pytest.mark.long("starts two servers")
def test_a_replica_that_is_promoted_is_found_while_the_old_primary_is_silent():
    with PostgresServer("log_connections = on") as old, ThreadPoolExecutor() as threads:
        new = old.replica()
        url = hosts(old.port, new.port) + "&connect_timeout=3600"
        first = send(url)
        old.pause()
        second = threads.submit(send, url)
        until(lambda: new.log().count("authorized: user=app") >= 2, "it has found a replica")
        new.promote()
        sent = {first, second.result(PATIENCE)}
        assert {id_ for (id_,) in query(new.url, jobs_of(url))} == sent


@pytest.mark.long("starts a server twice")
def test_a_program_that_starts_during_a_restart_waits():
    with PostgresServer() as server, ThreadPoolExecutor() as threads:
        server.stop_server()
        with socket.create_server(("127.0.0.1", server.port)) as ending:
            sent = threads.submit(send, f"{server.url}?connect_timeout={PATIENCE:.0f}")
            ending.accept()[0].close()
        server.start()
        assert [(sent.result(PATIENCE),)] == query(server.url, "SELECT id FROM leveret.jobs")


@contextmanager
def refusing(state):
    """Gives the URL of a server that refuses each login in German, and the logins. Few machines have that locale."""
    logins = []

    class Refusal(socketserver.BaseRequestHandler):
        def handle(self):
            logins.append(self.request.recv(1 << 16))
            fields = f"SFATAL\0C{state(len(logins))}\0Mgeht nicht\0Fauth.c\0L1\0\0".encode()
            self.request.sendall(b"E" + (len(fields) + 4).to_bytes(4) + fields)

    with socketserver.TCPServer(("127.0.0.1", 0), Refusal) as server, ThreadPoolExecutor() as threads:
        threads.submit(server.serve_forever, 0.01)
        try:
            yield hosts(server.server_address[1]) + "&sslmode=disable&connect_timeout=100", logins
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("state", "remedy"), [("28P01", "check the user"), ("3D000", "create the database"), ("53300", "raise max_conn")]
)
def test_a_refusal_in_another_language_has_its_remedy(state, remedy):
    with refusing(lambda _: state) as (url, logins), pytest.raises(leveret.BrokerUnavailable, match=f"nicht; {remedy}"):
        Database(url).version()
    assert len(logins) == 1


def test_a_warning_of_the_server_at_the_login_is_not_printed(postgres, capfd):
    role = new_schema()
    url = postgres.add_role(role, "secret", "IN ROLE app")
    postgres.sql(f"ALTER ROLE {role} SET default_text_search_config = {role}")
    send(f"{url}?schema={role}")
    assert f'WARNING:  invalid value for parameter "default_text_search_config": "{role}"' in postgres.log()
    assert capfd.readouterr().err == ""


def test_a_silent_address_that_only_libpq_knows_is_passed(postgres, silent, tmp_path, monkeypatch):
    (tmp_path / "services").write_text(
        f"[shop]\nhost=127.0.0.1,127.0.0.1\nport={silent.getsockname()[1]},{postgres.port}\n"
    )
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    send(f"postgresql://app@/app?schema={new_schema()}&service=shop&connect_timeout=5")


def test_a_login_at_a_silent_server_times_out(silent):
    with pytest.raises(leveret.BrokerUnavailable, match="timeout expired; check that PostgreSQL runs"):
        send(hosts(silent.getsockname()[1]) + "&connect_timeout=2")


def test_a_program_waits_for_a_server_that_starts_in_another_language():
    with refusing(lambda count: "57P03" if count <= 4 else "3D000") as (url, logins):
        with pytest.raises(leveret.BrokerUnavailable, match="create the database"):
            send(url)
        assert len(logins) == 5


def test_a_worker_logs_that_it_is_connected_again(postgres, caplog):
    name = new_schema()
    with shop(f"{postgres.new_url()}&application_name={name}") as app, app.worker():
        postgres.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{name}'")  # noqa: S608
        until(lambda: "connected to" in caplog.text, "it is back")
    events = [each.event for each in caplog.records if each.event.startswith("connection_")]
    assert events == ["connection_lost", "connection_restored"]


def test_a_program_waits_only_once_for_a_server_that_is_not_there():
    url = hosts(free_port()) + "&connect_timeout=2"
    seconds = []
    for _ in range(2):
        began = time.monotonic()
        with pytest.raises(leveret.BrokerUnavailable, match="check that PostgreSQL runs there"):
            send(url)
        seconds.append(time.monotonic() - began)
    assert seconds[0] >= 2 > seconds[1]


@pytest.mark.parametrize(
    "form",
    [
        "postgis://app@127.0.0.1:{port}/app?conn_max_age=600",
        "postgresql+asyncpg://app@127.0.0.1:{port}/app?ssl=prefer&prepared_statement_cache_size=0",
        "postgres://app@127.0.0.1:{port}/app?ssl=false&pgbouncer=true&connection_limit=1&pool_timeout=20",
        "postgres://app@127.0.0.1:{port}/app?supa=base-pooler.x&workaround=supabase-pooler.vercel&uselibpqcompat=true",
        "postgresql+psycopg://app@/app?host=127.0.0.1:{free}&host=127.0.0.1%3A{port}",
        "postgresql+psycopg://app@/app?host=127.0.0.1:{port}",
        "postgresql+psycopg://app@/app?host=127.0.0.1,127.0.0.1&port={free},{port}",
    ],
)
def test_the_url_of_an_application_works_as_it_is(postgres, form):
    url = form.format(port=postgres.port, free=free_port()) + f"&schema={new_schema()}"
    assert [(send(url),)] == query(postgres.url, jobs_of(url))
    assert database_of(url) is not None


def test_encryption_that_the_url_or_the_environment_requires_is_not_left_out(postgres, monkeypatch):
    with pytest.raises(leveret.BrokerUnavailable, match="SSL was required"):
        send(f"{postgres.url}?ssl=true")
    monkeypatch.setenv("PGGSSENCMODE", "require")
    with pytest.raises(leveret.BrokerUnavailable, match=r"GSSAPI.*change gssencmode or PGGSSENCMODE"):
        send(postgres.url)


def test_the_hosts_may_be_in_the_environment(postgres, silent, monkeypatch):
    monkeypatch.setenv("PGHOST", "127.0.0.1,127.0.0.1")
    monkeypatch.setenv("PGPORT", f"{silent.getsockname()[1]},{postgres.port}")
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "3600")
    send(f"postgresql://app@/app?schema={new_schema()}")


@pytest.mark.long("starts a server")
def test_the_library_is_as_new_as_that_of_psycopg():
    assert ctypes.CDLL(_core.libpq_path()).PQlibVersion() // 10_000 >= psycopg.pq.version() // 10_000
    with PostgresServer(tls=True) as server:
        words = [LEVERET, "queues", "--url", f"{server.url}?sslrootcert=system"]
        subprocess.run(words, env={**os.environ, "SSL_CERT_FILE": str(server.certificate)}, check=True)


def test_a_read_only_role_may_look_and_is_told_why_it_cannot_send(postgres):
    url = postgres.new_url()
    role = schema_of(url)
    readers = f"{postgres.add_role(role, 'canary-8')}?schema={role}"
    postgres.sql(f"ALTER ROLE {role} SET default_transaction_read_only = on")
    Database(url).set_up([], {"sender": [role]})
    job = send(url)
    with shop(readers) as app:
        assert [(queue.name, queue.ready) for queue in app.queues()] == [("default", 1)]
        assert app.job(job).state() == "queued"
        with pytest.raises(leveret.PublishRefused, match="this role has default_transaction_read_only"):
            app.tasks["echo"].send()


def test_a_database_that_was_made_read_only_is_passed(postgres):
    name = new_schema()
    url = postgres.add_database(name)
    postgres.sql(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
    with pytest.raises(leveret.BrokerUnavailable, match="name the primary server"):
        Database(url).version()


@pytest.mark.parametrize("pooled", [False, True])
def test_a_role_is_assumed_and_does_not_reach_other_clients_of_a_pooler(postgres, pooled):
    schema = new_schema()
    postgres.sql(f'CREATE ROLE "{schema} ""x" IN ROLE app')
    login = postgres.pooler("default_pool_size = 1").replace("app@", "postgres@") if pooled else postgres.superuser_url
    url = f"{login}?schema={schema}&role={schema}%20%22x"
    with shop(url) as app:
        do_the_main_job(app)
        assert query(login, "SELECT current_user") == [("postgres",)]
    Database(url).set_up([], {})
    assert Database(url).row("SELECT current_user AS role") == {"role": f'{schema} "x'}
    owners = "SELECT DISTINCT pg_get_userbyid(proowner) FROM pg_proc WHERE pronamespace = %s::regnamespace"
    assert query(postgres.url, owners, schema) == [(f'{schema} "x',)]


def test_a_proxy_that_keeps_sessions_counts_as_the_server_if_the_url_says_so(postgres):
    proxy = postgres.pooler("pool_mode = session")
    for more, is_direct in (("", False), ("&pooler=session", True)):
        url = f"{proxy}?schema={new_schema()}"
        with shop(url + more) as app, app.worker():
            assert app.tasks["echo"].send(1).result(PATIENCE) == [[1], {}]
            assert query(url, "SELECT has_lock FROM leveret.owner") == [(is_direct,)]


@pytest.mark.parametrize(
    ("state", "remedy"),
    [("23505", "run leveret doctor"), ("53100", "its free space"), ("57014", "raise the role's statement_timeout")],
)
def test_each_error_of_the_server_has_its_own_remedy(postgres, state, remedy):
    url = postgres.new_url()
    with shop(url, publish_deadline=2) as app:
        app.tasks["echo"].send()
        query(
            url,
            f"CREATE FUNCTION leveret.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '{state}'; "
            "END $$; CREATE TRIGGER fail BEFORE INSERT ON leveret.body EXECUTE FUNCTION leveret.fail()",
        )
        with pytest.raises(leveret.Error, match=remedy):
            app.tasks["echo"].send()
