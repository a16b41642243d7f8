"""Ten times a large site, in each direction: everything works, and the cost grows no faster than the work.

Here are 5,000 tasks and 500 queues. The other directions are beside the fixtures that they need: 200,000 cancellations
in jobs/test_cancellations.py, 200,000 dead jobs in admin/test_many_dead.py, 20,000 schedules in schedules/test_many.py.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from typing import TYPE_CHECKING

import leveret as api
import pytest
from support.ports import free_port
from support.postgresql_site import TESTS, new_site
from support.processes import PATIENCE, Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path

    from support.rabbitmq_node import RabbitNode

APP = """
import os
import leveret

app = leveret.App()
queues = int(os.environ["QUEUES"])

tasks = []
for number in range(int(os.environ["TASKS"])):
    @app.task(name=f"shop.orders.tasks.task_{number}", queue=f"{os.environ['PREFIX']}{number % queues}")
    def task(n: int) -> int:
        return n
    tasks.append(task)
"""


def site(folder: Path, url: str, *, tasks: int, queues: int, prefix: str = "q") -> dict[str, str]:
    """Write the application large:app, and return the environment for its programs."""
    (folder / "large.py").write_text(APP)
    return {**os.environ, "LEVERET_URL": url, "TASKS": str(tasks), "QUEUES": str(queues), "PREFIX": prefix}


def send(url: str, queue: str, numbers: range) -> None:
    """Send a job for each of these tasks."""
    jobs = ({"task": f"shop.orders.tasks.task_{n}", "args": [n], "retry_count": 0} for n in numbers)
    leveret("send", "--from", "-", "--url", url, "--queue", queue, stdin="".join(json.dumps(j) + "\n" for j in jobs))


# Tasks


@pytest.mark.long("declares 5,000 tasks")
def test_a_worker_runs_and_reports_and_times_5000_tasks(tmp_path: Path) -> None:
    url, address = f"sqlite:///{tmp_path}/jobs.db", f"127.0.0.1:{free_port()}"
    environment = site(tmp_path, url, tasks=5_000, queues=1)
    words = ["--threads", "1", "--health", address]
    with Worker("large:app", *words, environment=environment, cwd=tmp_path) as worker, api.App(url) as app:
        assert max(map(len, worker.log)) < 2_500, "the banner names the first tasks"
        until(lambda: bool(app.workers()), "it reports")
        (report,) = json.loads(leveret("inspect", "workers", "--url", url, "--json").stdout)["workers"]
        assert len(report["tasks"].split(", ")) == 5_000

        send(url, "q0", range(5_000))

        def tasks_with_one(series: str) -> int:
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=PATIENCE) as answer:
                return len(re.findall(rf"^{series} 1$", answer.read().decode(), re.MULTILINE))

        until(lambda: [each.succeeded for each in app.workers()] == [5_000], "it reports that all jobs have run")
        assert tasks_with_one(r'leveret_run_seconds_count\{task="[^"]*"\}') == 5_000
        assert worker.stop()["succeeded"] == 5_000


@pytest.mark.long("declares 2,000 tasks three times")
def test_processes_that_start_later_report_thousands_of_tasks_too(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    environment = site(tmp_path, url, tasks=2_000, queues=1)
    words = ["--processes", "2", "--threads", "1", "--max-jobs-per-child", "1"]
    with Worker("large:app", *words, environment=environment, cwd=tmp_path) as worker:
        send(url, "q0", range(1))
        worker.wait_log("it ran 1 jobs")
        assert worker.stop()["succeeded"] == 1


# Queues

COUNTED = """
import ctypes, time

# Counts the statements that this process gives SQLite, and the rows that it gets.
sqlite = ctypes.CDLL("libsqlite3.so.0")
steps = []
count = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_uint, *[ctypes.c_void_p] * 3)(lambda *_: steps.append(1) or 0)
STATEMENTS_AND_ROWS = 1 | 4
on_open = ctypes.CFUNCTYPE(ctypes.c_int, *[ctypes.c_void_p] * 3)(
    lambda db, *_: sqlite.sqlite3_trace_v2(ctypes.c_void_p(db), STATEMENTS_AND_ROWS, count, None)
)
sqlite.sqlite3_auto_extension(on_open)

from large import app, tasks

with app:
    tasks[-1].send(1)
    assert app.worker().run_until_idle().succeeded == 1
    burst = len(steps)
    with app.worker():
        tasks[-1].send(1).result(120)
        steps.clear()
        began = time.monotonic()
        while len(steps) < 30:
            time.sleep(0.5)
        print(burst, len(steps) / (time.monotonic() - began))
"""


@pytest.mark.long("declares 500 queues twice")
def test_500_queues_cost_sqlite_a_few_statements_each_and_none_while_they_are_empty(tmp_path: Path) -> None:
    environment = site(tmp_path, f"sqlite:///{tmp_path}/jobs.db", tasks=500, queues=500)
    done = subprocess.run(
        [sys.executable, "-c", COUNTED],
        env=environment,
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        timeout=PATIENCE,
        check=True,
    )
    burst, idle_per_second = map(float, done.stdout.split())
    assert 500 < burst < 60 * 500
    assert idle_per_second < 100


@pytest.mark.long("declares 500 queues")
def test_a_burst_runs_the_jobs_of_500_queues(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    environment = site(tmp_path, url, tasks=500, queues=500)
    with api.App(url) as app:
        for n in range(500):
            app.send_task(f"shop.orders.tasks.task_{n}", [n], queue=f"q{n}")
    with Worker("large:app", "--burst", environment=environment, cwd=tmp_path) as worker:
        assert worker.summary()["succeeded"] == 500


class Relay:
    """Passes connections on to RabbitMQ, and counts what clients ask of it."""

    def __init__(self, node: RabbitNode, prefix: str) -> None:
        self._port, self._prefix = node.port, prefix.encode()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = node.url.replace(f":{node.port}", f":{self._listener.getsockname()[1]}")
        self.declares = 0
        """Declarations of queues whose names have the prefix. They are also the way to count a queue."""
        self.most_channels = 0
        """The most channels that one connection had open."""
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        opening, closing, declaring = (20, 10), ((20, 40), (20, 41)), (50, 10)
        channels = set()
        server = socket.create_connection(("127.0.0.1", self._port))
        with client, server, client.makefile("rb") as frames, contextlib.suppress(OSError):
            for each in (client, server):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._answer, args=(server, client), daemon=True).start()
            server.sendall(frames.read(8))
            while len(head := frames.read(7)) == 7:
                kind, channel, size = struct.unpack(">BHI", head)
                rest = frames.read(size + 1)
                method = struct.unpack_from(">HH", rest) if kind == 1 else None
                if method == opening:
                    channels.add(channel)
                elif method in closing:
                    channels.discard(channel)
                self.most_channels = max(self.most_channels, len(channels))
                self.declares += method == declaring and self._prefix in rest
                server.sendall(head + rest)
            server.shutdown(socket.SHUT_RDWR)

    @staticmethod
    def _answer(server: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(65_536):
                client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(
    "queues",
    [
        pytest.param(32, marks=pytest.mark.long("declares 96 quorum queues")),
        pytest.param(500, marks=pytest.mark.nightly("declares 1,500 quorum queues")),
    ],
)
def test_many_queues_cost_rabbitmq_a_few_questions_each(node: RabbitNode, tmp_path: Path, queues: int) -> None:
    prefix = f"site-{uuid.uuid4().hex[:8]}-"
    with contextlib.closing(Relay(node, prefix)) as relay:
        environment = site(tmp_path, relay.url, tasks=queues, queues=queues, prefix=prefix)
        send(node.url, f"{prefix}0", range(1))
        with Worker("large:app", "--burst", banner=False, environment=environment, cwd=tmp_path) as worker:
            worker.process.wait(PATIENCE * 8)
            assert worker.summary()["succeeded"] == 1
        assert relay.declares < 40 * queues
        assert relay.most_channels < 2 * queues + 32, "a queue and its suspects have one each, and 2,047 is the limit"

        with Worker("large:app", environment=environment, cwd=tmp_path):
            before, began = relay.declares, time.monotonic()
            until(lambda: relay.declares > before + 40, "it checks its consumers")
            rounds = (time.monotonic() - began) // 5 + 1
            assert relay.declares - before <= 40 * rounds


def test_a_worker_stops_while_it_declares_its_queues(node: RabbitNode, tmp_path: Path) -> None:
    prefix = f"site-{uuid.uuid4().hex[:8]}-"
    with contextlib.closing(Relay(node, prefix)) as relay:
        environment = site(tmp_path, relay.url, tasks=500, queues=500, prefix=prefix)
        with Worker("large:app", banner=False, environment=environment, cwd=tmp_path) as worker:
            until(lambda: relay.declares > 10, "it consumes the first queue")
            worker.signal(signal.SIGTERM)
            until(lambda: worker.process.poll() is not None or relay.declares > 500, "it exits")
            assert relay.declares <= 500
            assert worker.summary()["succeeded"] == 0


def test_a_worker_that_runs_a_job_reports_itself_before_it_has_declared_all_queues(postgres, tmp_path: Path) -> None:
    with new_site(postgres, tmp_path) as made:
        made.app.tasks["note"].send(made.file, 1, str(made.gate))
        made.sql(
            "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS "
            "$$ BEGIN PERFORM pg_sleep(1); RETURN NEW; END $$; CREATE TRIGGER slow BEFORE INSERT ON queue "
            "FOR EACH ROW WHEN (NEW.name > 'later') EXECUTE FUNCTION slow()"
        )
        words = ["--url", made.url(), "--processes", "1", "--grace", "3600", "--queue", "jobs"]
        words += [f"--queue=later-{n}" for n in range(500)]
        with Worker("support.postgresql_site:app", *words, banner=False, cwd=TESTS) as worker:
            until(made.runs, "its job runs")
            worker.signal(signal.SIGTERM)
            until(made.app.workers, "it reports itself")
            made.gate.touch()
            assert worker.summary()["succeeded"] == 1
