"""A worker of `leveret celery` before its broker is there, and under REMAP_SIGTERM."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import contextmanager
from urllib.parse import urlsplit

import leveret
import pytest
from support.processes import LEVERET, PATIENCE, until
from support.proxy import ProxyProcess

pytestmark = pytest.mark.long("starts a worker")

SHOP = """
import pathlib, time
from leveret.celery import Celery, signals
app = Celery("shop", broker=URL, backend=BACKEND)
app.conf.update(SETTINGS)

@signals.worker_ready.connect
def ready(**_):
    pathlib.Path("ready").touch()

@app.task(acks_late=True)
def sleep(seconds):
    pathlib.Path("began").touch()
    time.sleep(seconds)
"""


@contextmanager
def worker(folder, url, *words, backend=None, environment=None, **settings):
    (folder / "shop.py").write_text(f"URL, BACKEND, SETTINGS = {(url, backend, settings)!r}\n{SHOP}")
    command = [LEVERET, "celery", "-A", "shop", "worker", "-c", "1", *words]
    with (folder / "log").open("w") as log:
        process = subprocess.Popen(command, cwd=folder, stderr=log, env=os.environ | (environment or {}))
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def log_of(folder):
    return (folder / "log").read_text()


@contextmanager
def refusing(url):
    """Yield a proxy for a server, which does not let connections through yet, and its URL."""
    server = urlsplit(url)
    with ProxyProcess(server.port) as proxy:
        proxy.tell("refuse")
        soon = "" if url.startswith("amqp") else f"{'&' if server.query else '?'}connect_timeout=2"
        yield proxy, url.replace(f":{server.port}", f":{proxy.port}") + soon


@pytest.mark.parametrize(
    "late",
    ["postgresql", *(pytest.param(each, marks=pytest.mark.nightly("starts RabbitMQ")) for each in ("amqp", "store"))],
)
def test_a_worker_waits_for_its_broker(late, url_on, tmp_path, request):
    """For a store it need not wait: it starts without one."""
    database = url_on("postgresql")
    url = database if late == "postgresql" else request.getfixturevalue("node").add_vhost(f"late_{late}")
    with refusing(database if late == "store" else url) as (proxy, through):
        broker, backend = (url, through) if late == "store" else (through, database)
        with worker(tmp_path, broker, backend=backend) as process:
            until(
                lambda: "trying again in 2 s (1/100)" in log_of(tmp_path) or (tmp_path / "ready").exists(),
                "it has tried",
            )
            assert late == "store" or not (tmp_path / "ready").exists()
            proxy.tell("accept")
            until(lambda: "  stop " in log_of(tmp_path) or process.poll() is not None, "it has started")
            with leveret.App(url, results=None if url == database else database) as app:
                app.send_task("shop.sleep", [0], queue="celery")
            until(lambda: (tmp_path / "began").exists() or process.poll() is not None, "the job runs")
            process.terminate()
            assert process.wait(PATIENCE) == 0, log_of(tmp_path)


@pytest.mark.parametrize(
    ("number", "words"),
    [
        pytest.param(signal.SIGTERM, [], marks=pytest.mark.nightly("a process that loads gets five seconds to end")),
        pytest.param(signal.SIGINT, ["--no-preload"], marks=pytest.mark.nightly("as with SIGTERM")),
        (signal.SIGTERM, ["--purge"]),
    ],
)
def test_a_signal_ends_the_wait(number, words, url_on, tmp_path):
    with refusing(url_on("postgresql")) as (_, url), worker(tmp_path, url, *words) as process:
        until(lambda: "trying again" in log_of(tmp_path), "it waits")
        process.send_signal(number)
        assert process.wait(PATIENCE) == 0, log_of(tmp_path)


@pytest.mark.parametrize(
    ("settings", "retries"),
    [
        ({"broker_connection_retry_on_startup": False}, 0),
        pytest.param({"broker_connection_retry": False}, 0, marks=pytest.mark.nightly("as the other setting")),
        pytest.param(
            {"broker_connection_retry": False, "broker_connection_retry_on_startup": True}
            | {"broker_connection_max_retries": 2},
            2,
            marks=pytest.mark.nightly("waits for six seconds"),
        ),
    ],
)
def test_celerys_settings_say_when_a_worker_gives_up(settings, retries, url_on, tmp_path):
    with refusing(url_on("postgresql")) as (_, url), worker(tmp_path, url, **settings) as process:
        assert (process.wait(PATIENCE), log_of(tmp_path).count("trying again in")) == (1, retries), log_of(tmp_path)


def test_with_remap_sigterm_a_running_job_returns_to_its_queue(url_on, tmp_path):
    url = url_on("sqlite")
    with leveret.App(url) as app, worker(tmp_path, url, environment={"REMAP_SIGTERM": "SIGQUIT"}) as process:
        job = app.send_task("shop.sleep", [10 * PATIENCE], queue="celery")
        until((tmp_path / "began").exists, "the job runs")
        process.terminate()
        assert (process.wait(PATIENCE), job.state()) == (1, "queued"), log_of(tmp_path)
