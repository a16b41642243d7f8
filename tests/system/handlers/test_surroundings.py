"""What a handler finds around it: the worker's broker for what it sends, and signals that end what it starts."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.processes import LEVERET, PATIENCE, Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path

    from support.rabbitmq_node import RabbitNode

pytestmark = pytest.mark.more

APP = """
import leveret, signal, subprocess
app = leveret.App({url})

@app.task
def first() -> str:
    return second.send().id

@app.task
def second() -> None: ...

@app.task
def end_another() -> list[int]:
    ended = []
    for number in (signal.SIGTERM, signal.SIGINT):
        other = subprocess.Popen(["sleep", "3600"])
        other.send_signal(number)
        ended.append(other.wait(60))
    return ended

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
    with app.worker():
        print(end_another.send().result(100))
"""
PLUGIN = """
#include <cstdlib>
#include <filesystem>
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>
LEVERET_TASKS(tasks) {
  tasks.add("relay", [] {
    std::filesystem::create_directory("checkout");
    std::filesystem::current_path("checkout");
    unsetenv("LEVERET_URL");
    return leveret::producer().send("end");
  });
  tasks.add("end", [] {});
}
"""


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty folder to work in, and no other configuration."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LEVERET_URL", raising=False)
    return tmp_path


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The compiled plugin."""
    folder = tmp_path_factory.mktemp("relay")
    (folder / "relay.cpp").write_text(PLUGIN)
    leveret("build", folder / "relay.cpp", "-o", folder / "relay.so")
    return folder / "relay.so"


def files(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("*.db")}


@pytest.mark.parametrize("own", ["", "'sqlite:///own.db'"])
def test_what_handlers_send_goes_to_the_broker_that_the_worker_was_given(here: Path, own: str) -> None:
    (here / "tasks.py").write_text(APP.format(url=own))
    leveret("send", "first", "--queue", "default", "--url", "sqlite:///given.db")
    with Worker("tasks:app", "--url", "sqlite:///given.db", "--burst") as worker:
        assert worker.summary()["succeeded"] == 2
    assert files(here) == {"given.db"}


@pytest.mark.parametrize("given", ["", "?results=sqlite:///results.db"])
def test_results_elsewhere_stay_there_for_what_handlers_send(here: Path, node: RabbitNode, given: str) -> None:
    (here / "tasks.py").write_text(APP.format(url="results='sqlite:///results.db'"))
    program = "import sys, tasks; print(tasks.app.job(tasks.first.send().result(100)).state())"
    environment = {**os.environ, "LEVERET_URL": node.url}
    url = ["--url", f"{node.url}{given}"] if given else []
    with Worker("tasks:app", *url, environment=environment) as worker:
        found = subprocess.run(
            [LEVERET.with_name("python"), "-c", program], env=environment, capture_output=True, text=True, check=False
        )
        assert (found.returncode, found.stderr) == (0, "")
        assert worker.stop()["succeeded"] == 2


def test_an_apps_own_broker_counts_for_its_worker_whatever_the_variable_says(here: Path) -> None:
    (here / "tasks.py").write_text(APP.format(url="'sqlite:///own.db'"))
    leveret("send", "first", "--queue", "default", "--url", "sqlite:///own.db")
    with Worker("tasks:app", "--burst", environment={**os.environ, "LEVERET_URL": "sqlite:///other.db"}) as worker:
        assert worker.summary()["succeeded"] == 2
    assert files(here) == {"own.db"}


@pytest.mark.parametrize("pool", ["processes", "threads"])
@pytest.mark.long("compiles programs and plugins")
def test_what_plugins_send_goes_to_the_workers_broker_too(here: Path, plugin: Path, pool: str) -> None:
    leveret("send", "relay", "--url", "sqlite:///given.db")
    with Worker(plugin, "--url", "sqlite:///given.db", "--burst", "--pool", pool) as worker:
        assert worker.summary()["succeeded"] == 2
    assert files(here) == {"given.db"}


@pytest.mark.long("compiles programs and plugins")
def test_a_plugin_beside_an_app_sends_where_the_app_does(here: Path, plugin: Path) -> None:
    (here / "tasks.py").write_text(APP.format(url="'sqlite:///own.db'"))
    leveret("send", "relay", "--url", "sqlite:///own.db")
    with Worker("tasks:app", str(plugin), "--burst") as worker:
        assert worker.summary()["succeeded"] == 2
    assert files(here) == {"own.db"}


def test_signals_end_the_programs_that_handlers_start(here: Path) -> None:
    (here / "tasks.py").write_text(APP.format(url=""))
    ended = f"[-{signal.SIGTERM:d}, -{signal.SIGINT:d}]"
    with Worker("tasks:app"):
        sent = leveret("send", "end_another", "--queue", "default", "--wait", "100")
        assert sent.stdout == f"{ended}\n"
    alone = subprocess.run(
        [LEVERET.with_name("python"), "tasks.py"], capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert (alone.stdout, alone.stderr) == (f"{ended}\n", "")


def test_ctrl_c_while_an_app_is_imported_ends_the_worker_quietly(here: Path) -> None:
    (here / "slow.py").write_text("import time, pathlib\npathlib.Path('there').touch()\ntime.sleep(3600)\n")
    with subprocess.Popen(
        [LEVERET, "worker", "slow:app"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
    ) as worker:
        until((here / "there").exists, "the import has begun")
        os.killpg(worker.pid, signal.SIGINT)
        _, said = worker.communicate(timeout=PATIENCE)
    assert b"Traceback" not in said
    assert worker.returncode == 0, said


def test_ctrl_c_leaves_a_running_job_what_it_started(here: Path) -> None:
    (here / "tasks.py").write_text(
        "import leveret, pathlib, subprocess\napp = leveret.App()\n"
        "@app.task\ndef wait() -> int:\n"
        "    with subprocess.Popen(['sh', '-c', 'read line'], stdin=subprocess.PIPE) as other:\n"
        "        pathlib.Path('there').touch()\n"
        "        while not leveret.current_job().stopping: pass\n"
        "        other.communicate(b'end\\n')\n"
        "    return other.returncode\n"
    )
    leveret("send", "wait", "--queue", "default")
    with subprocess.Popen(
        [LEVERET, "worker", "tasks:app", "--json"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
    ) as worker:
        until((here / "there").exists, "the job runs")
        os.killpg(worker.pid, signal.SIGINT)
        out, said = worker.communicate(timeout=PATIENCE)
    assert json.loads(out)["succeeded"] == 1, said
