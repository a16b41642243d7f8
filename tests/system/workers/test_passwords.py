"""A password changes while programs run: they back off, and a worker that needs a restart fails /livez."""

from __future__ import annotations

import http.client
import os
import select
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, closing

import leveret
import pytest
from support.ports import free_port
from support.postgresql_server import new_schema
from support.processes import PATIENCE, Worker, until
from support.redis_server import RedisServer

pytestmark = pytest.mark.more

TASKS = """
import os, time, leveret
app = leveret.App()

@app.task
def hold(file: str) -> None:
    open(file, "w").close()
    while os.path.exists(file):
        time.sleep(0.1)

@app.task(max_retries=0)
def forward() -> None:
    hold.options(queue="unread").send("")
"""


class Logins:
    """A user with the password `first` on each kind of server."""

    def __init__(self, postgres, node, redis):
        self.postgres, self.node, self.redis = postgres, node, redis
        self.user = user = new_schema()
        database = postgres.add_role(user, "first", "IN ROLE app") + f"?schema={user}"
        node.ctl("eval", f'rabbit_auth_backend_internal:add_user(<<"{user}">>, <<"first">>, <<"tests">>)')
        rabbitmq = node.add_vhost(user)
        node.ctl("set_permissions", "-p", user, user, ".*", ".*", ".*")
        redis.cli("ACL", "SETUSER", user, "on", ">first", "~*", "+@all")
        self.urls = {
            "postgresql": database,
            "rabbitmq": rabbitmq.replace("guest:guest", f"{user}:first"),
            "postgresql store": f"{rabbitmq}?results={database}_store",
            "redis store": f"{rabbitmq}?results=redis://{user}:first@127.0.0.1:{redis.port}",
        }

    def change(self, password):
        """Change the password, and close the user's connections."""
        user = self.user
        self.postgres.sql(f"ALTER ROLE {user} PASSWORD '{password}'")
        self.postgres.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'")  # noqa: S608
        self.node.ctl(
            "eval",
            f'rabbit_auth_backend_internal:change_password(<<"{user}">>, <<"{password}">>, <<"tests">>), '
            f'rabbit_networking:close_all_user_connections(<<"{user}">>, "rotation")',
        )
        self.redis.cli("ACL", "SETUSER", user, "resetpass", f">{password}")
        self.redis.cli("CLIENT", "KILL", "USER", user)

    def refusals(self):
        """Return how many logins PostgreSQL, RabbitMQ and Redis have refused."""
        return (
            self.postgres.log().count(f'authentication failed for user "{self.user}"'),
            self.node.log().count(f"user '{self.user}' - invalid credentials"),
            int([*self.redis.cli("ACL", "LOG").split(), 0, 0][1]),
        )


@pytest.fixture
def logins(postgres, node):
    with RedisServer() as redis:
        yield Logins(postgres, node, redis)


def passes(port, probe):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET", probe)
        answer = connection.getresponse()
        return answer.status == 200 or (probe == "/livez" and b"has not turned" in answer.read())  # a busy machine


def test_idle_senders_pause_between_refused_logins_and_come_back(logins):
    with ExitStack() as stack:
        apps = [
            stack.enter_context(leveret.App(url)) for kind, url in logins.urls.items() if kind != "postgresql store"
        ]
        for app in apps:
            app.send_task("hold")
        began = time.monotonic()
        logins.change("second")
        until(lambda: min(logins.refusals()) >= 2, "each has tried again")
        counts = logins.refusals()
        most = 1 + (time.monotonic() - began) / 1.6
        assert all(count <= connections * most for count, connections in zip(counts, (1, 2, 1), strict=True)), counts
        logins.change("first")
        for app in apps:
            app.send_task("hold", idempotency_key="a" if "results" in app.url else None)


def test_sends_fail_with_the_next_refused_login(logins):
    with ThreadPoolExecutor(100) as threads, ExitStack() as stack:
        sends = []
        for kind, url in logins.urls.items():
            own_store = url.replace(f"amqp://{logins.user}:first", "amqp://guest:guest")
            app = stack.enter_context(leveret.App(own_store if "store" in kind else url, publish_deadline=3600))
            app.send_task("hold")
            ways = [{"idempotency_key": "a"}] if "store" in kind else [{}, {"delay": 60}, {"queue": "new"}]
            plain = app.task(name="plain")(lambda: None)
            sends += [plain.options(**way).send for way in ways]
            if kind != "redis store":  # each of these waits for the one before it
                order = {"ordered": True, "max_crashes": 1} if kind == "rabbitmq" else {"ordered": "strict"}
                in_order = app.task(name="in_order", key=lambda: 1, **order)(lambda: None)
                in_order.send()
                sends += 20 * [in_order.send]
        logins.change("second")
        until(lambda: min(logins.refusals()) > 0, "they have lost their connections")
        for sent in as_completed([threads.submit(send) for send in sends], PATIENCE):
            with pytest.raises((leveret.PublishRefused, leveret.BrokerUnavailable), match="password"):
                sent.result()


def test_a_send_waits_for_a_password_file_to_change(logins, tmp_path):
    passfile = tmp_path / "pgpass"
    passfile.touch(0o600)
    passfile.write_text("*:*:*:*:first")
    url = logins.urls["postgresql"].replace(":first", "") + f"&passfile={passfile}"
    with ThreadPoolExecutor() as threads, leveret.App(url, publish_deadline=3600) as app:
        app.send_task("hold")
        logins.change("second")
        sent, before = threads.submit(app.send_task, "hold"), logins.refusals()[0]
        until(lambda: logins.refusals()[0] > before, "another login is refused")
        passfile.write_text("*:*:*:*:second")
        sent.result(PATIENCE)


def test_a_stopping_worker_waits_for_its_jobs_but_not_for_its_password(logins, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    urls = {
        kind.replace(" ", "-"): url.replace(f"amqp://{logins.user}:first", "amqp://guest:guest")
        for kind, url in {**logins.urls, "last": logins.urls["postgresql"]}.items()
    } | {"rabbitmq": logins.urls["rabbitmq"]}
    with ExitStack() as stack:
        workers = {}
        for kind, url in urls.items():
            words = ["tasks:app", "--url", url, "--queue", kind, "--processes", "1", "--grace", "3600"]
            workers[kind] = stack.enter_context(Worker(*words, cwd=tmp_path))
            with leveret.App(url) as app:
                app.send_task("hold", [kind], queue=kind)
            until((tmp_path / kind).exists, "its job runs")
        logins.change("second")
        for worker in workers.values():
            worker.wait_log("login_refused")
            worker.signal(signal.SIGTERM)
        last = workers.pop("last")
        for kind in workers:
            (tmp_path / kind).unlink()
        workers.pop("rabbitmq").wait()  # its message has returned with the connection
        for worker in workers.values():
            worker.wait(expect=1)
            worker.wait_log("because the password is refused")
        logins.change("first")
        (tmp_path / "last").unlink()
        assert last.summary()["succeeded"] == 1


def test_a_sender_that_has_never_logged_in_pauses_too(logins):
    kinds = {"postgresql": 0, "rabbitmq": 1, "redis store": 2}
    for kind, server in kinds.items():
        head, _, tail = logins.urls[kind].rpartition(":first@")
        began = time.monotonic()
        with leveret.App(f"{head}:old@{tail}") as app:
            for _ in range(30):
                with pytest.raises(leveret.BrokerUnavailable, match="password"):
                    app.send_task("hold")
        until(lambda server=server: logins.refusals()[server] >= 3, "the server has logged the logins")
        assert logins.refusals()[server] <= 3 + (time.monotonic() - began) / 1.6
        with leveret.App(logins.urls[kind]) as app:
            app.send_task("hold")


@pytest.mark.nightly("waits 30 s for the probe")
def test_livez_fails_if_only_the_connections_of_jobs_are_refused(logins, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    url, port = logins.urls["postgresql"], free_port()
    words, environment = ["tasks:app", "--health", f"127.0.0.1:{port}"], {**os.environ, "LEVERET_URL": url}
    with leveret.App(url) as app, Worker(*words, cwd=tmp_path, environment=environment):
        until(app.workers, "both have logged in")
        logins.postgres.sql(f"ALTER ROLE {logins.user} PASSWORD 'second'")
        with pytest.raises(leveret.JobFailed, match="password"):
            app.send_task("forward", queue="default").result(PATIENCE)
        until(lambda: not passes(port, "/readyz"), "the worker knows")
        assert passes(port, "/livez")
        until(lambda: not passes(port, "/livez"), "it asks for a restart")


@pytest.mark.nightly("waits 30 s for the probe, and 20 s for the next login")
def test_livez_fails_if_only_a_restart_helps_and_no_job_runs(logins, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    passfile, held, database = tmp_path / "pgpass", tmp_path / "held", logins.urls["postgresql"]
    passfile.touch(0o600)
    passfile.write_text("*:*:*:*:first")
    urls = {"busy": f"{database}_busy", "file": database.replace(":first", "") + f"&passfile={passfile}", **logins.urls}
    ports = {kind: free_port() for kind in urls}
    pings = []

    def passing(probe):
        while select.select([systemd], [], [], 0)[0]:  # a full socket would block the worker
            pings.append(systemd.recv(100))
        return {kind for kind, port in ports.items() if passes(port, probe)}

    def start(kind):
        words = ["tasks:app", "--health", f"127.0.0.1:{ports[kind]}"]
        watched = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "100000"} if kind == "rabbitmq" else {}
        return Worker(*words, cwd=tmp_path, environment={**os.environ, **watched, "LEVERET_URL": urls[kind]})

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, ExitStack() as stack:
        systemd.bind(str(tmp_path / "notify"))
        workers = [stack.enter_context(start(kind)) for kind in urls]
        with leveret.App(urls["busy"]) as app:
            app.send_task("hold", [str(held)], queue="default")
        until(held.exists, "a job runs")
        began = time.monotonic()
        logins.change("second")
        for worker in workers:
            worker.wait_log("login_refused")
        until(lambda: passing("/livez") != urls.keys(), "a probe fails")
        assert time.monotonic() - began >= 30
        until(lambda: passing("/livez") == {"busy", "file"} and time.monotonic() > began + 35, "the others fail")
        held.unlink()
        until(lambda: passing("/livez") == {"file"}, "the job has ended")
        assert b"WATCHDOG=1" in pings
        pings.clear()
        passfile.write_text("*:*:*:*:second")
        until(lambda: passing("/readyz") == {"file"}, "the file is read again")
        assert pings == []
        logins.change("first")
        until(lambda: passing("/readyz") == urls.keys() - {"file"}, "the others are back")
        assert passing("/livez") == urls.keys()


def test_a_sender_starts_without_its_store_but_not_with_a_wrong_one(logins):
    broker = logins.urls["rabbitmq"]
    nameless = "a..b"  # no resolver is asked for an invalid name
    for scheme in ("postgresql", "redis"):
        for host in (nameless, f"127.0.0.1:{free_port()}"):
            with leveret.App(f"{broker}?results={scheme}://{host}") as app:
                app.send_task("hold", ignore_result=True)
    database, redis = logins.urls["postgresql store"], logins.urls["redis store"]
    wrong = [database.replace("/app", "/timed out"), f"{database}&sslmode=require", f"{database}&sslmode=unreachable"]
    for url in (*wrong, f"{redis}/99", redis.replace("first", "x"), database.replace("first", "x")):
        with leveret.App(url) as app, pytest.raises(leveret.BrokerUnavailable):
            app.send_task("hold", ignore_result=True)
