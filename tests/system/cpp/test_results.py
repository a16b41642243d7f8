"""C++ programs that wait for results, and the values that cross between C++ handlers and Python."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import leveret as package
import pytest
from support.compiled import compiled
from support.paths import PLUGINS, PROGRAMS
from support.processes import PATIENCE, Worker, leveret
from support.redis_server import RedisServer

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.rabbitmq_node import RabbitNode


pytestmark = pytest.mark.long("compiles programs and plugins")


@pytest.fixture(scope="module")
def plugin() -> Path:
    """The tasks of plugins/values.cpp."""
    return compiled(PLUGINS / "values.cpp")


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The program programs/results.cpp."""
    made = tmp_path_factory.mktemp("program") / "results"
    words = leveret("config", "--cflags", "--libs").stdout.split()
    source = PROGRAMS / "results.cpp"
    subprocess.run(["g++", "-std=c++17", "-Wall", "-Wextra", "-Werror", source, "-o", made, *words], check=True)
    return made


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[package.App]:
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    with package.App() as made:
        yield made


@pytest.fixture(
    params=[
        "sqlite",
        "postgresql",
        "rabbitmq",
        "rabbitmq with sqlite",
        "rabbitmq with postgresql",
        "rabbitmq with redis",
    ]
)
def broker(request: pytest.FixtureRequest, url_on, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The name of a broker that LEVERET_URL is about."""
    name, _, store = request.param.partition(" with ")
    with contextlib.ExitStack() as servers:
        if name == "rabbitmq":
            # A host of its own: its jobs have a queue that all tests use.
            node: RabbitNode = request.getfixturevalue("node")
            url = node.add_vhost(f"results-{uuid.uuid4().hex[:12]}")
        else:
            url = url_on(name)
        if store:
            url += f"?results={servers.enter_context(RedisServer()).url if store == 'redis' else url_on(store)}"
        monkeypatch.setenv("LEVERET_URL", url)
        yield request.param


@pytest.mark.each_broker_in_ci
def test_a_program_gets_results_and_failures(plugin: Path, program: Path, broker: str) -> None:
    with Worker(str(plugin), "--threads", "2"):
        done = subprocess.run([program], capture_output=True, text=True, timeout=4 * PATIENCE, check=False)
    assert done.returncode == 0, done.stderr
    said = dict(line.split(" ", 1) for line in done.stdout.splitlines())
    late = said.pop("late")
    assert late.startswith('no result of job "')
    assert 'no worker takes jobs of queue "nobody"' in late
    assert 'no worker of queue "native" knows the task "absent"' in said.pop("absent")
    if not broker.startswith("rabbitmq"):
        assert "has no trace of the job" in said.pop("gone")
    assert "result: expected integer, got string" in said.pop("type")
    assert re.fullmatch(r'12 cannot ask for job ".*": the process was forked after .*', said.pop("child"))
    assert said.pop("broken").startswith("rejected|(anonymous namespace)::no_such_image|a.png|1")
    assert said.pop("failing").startswith("exception|(anonymous namespace)::no_such_image|a.png|1")
    assert said.pop("limit").startswith("time_limit||")
    assert said.pop("arguments") == "bad_arguments||args[0]: expected number, got string|1"
    if broker == "rabbitmq":
        assert "sends results only to the program that sent the job; keep them in a store" in said.pop("unsupported")
        assert "cannot tell whether another job has it" in said.pop("chosen")
    else:
        assert said.pop("chosen") == "4 order-17"
        assert said.pop("found") == "10"
    assert said.pop("state") == ("pending false" if broker in {"rabbitmq", "rabbitmq with redis"} else "scheduled true")
    assert said == {
        "one": "10 true succeeded",
        "json": "[1,2]",
        "many": "10000 19998",
        "threads": "0",
        "waiting": "cancelled",
        "expired": "expired",
        "soft": "true",
        "running": "0.25waiting false true",
        "seen": "first tenant=acme try=3 - succeeded",
        "priority": "68",
        "polite": "done",
        "parent": "0 2",
        "collected": "12345",
    }


def test_values_without_a_type_in_json_arrive_equal(app: package.App, plugin: Path) -> None:
    @app.native
    def turned(data: bytes) -> bytes: ...
    @app.native
    def parent(file: Path) -> Path: ...
    @app.native
    def twice(time: timedelta) -> timedelta: ...
    @app.native
    def later(moment: datetime, by: timedelta) -> datetime: ...

    noon = datetime(2026, 3, 1, 12, 0, 0, 250_000, UTC)
    with Worker(str(plugin), "--threads", "1"):
        assert turned.send(b"\0\1\xff").result(PATIENCE) == b"\xff\1\0"
        assert parent.send(Path("a/hare.png")).result(PATIENCE) == Path("a")
        assert twice.send(timedelta(days=-1, seconds=0.5)).result(PATIENCE) == timedelta(days=-2, seconds=1)
        assert later.send(noon, timedelta(days=1)).result(PATIENCE) == noon + timedelta(days=1)
        with package.App() as undeclared:
            assert undeclared.send_task("turned", [[1, 2]], queue="native").result(PATIENCE) == "AgE="
            assert undeclared.send_task("doubled", ["12 ct"], queue="native").result(PATIENCE) == "24 ct"
        with pytest.raises(package.JobDead, match="the time has no offset from UTC"):
            later.send(noon.replace(tzinfo=None), timedelta(0)).result(PATIENCE)


def test_check_knows_these_types(plugin: Path, tmp_path: Path) -> None:
    (tmp_path / "native.py").write_text(
        "import datetime, pathlib, leveret\n"
        "app = leveret.App()\n"
        "@app.native\n"
        "def turned(data: bytes) -> bytes: ...\n"
        "@app.native\n"
        "def parent(file: pathlib.Path) -> pathlib.Path: ...\n"
        "@app.native\n"
        "def later(moment: datetime.datetime, by: datetime.timedelta) -> datetime.datetime: ...\n"
        "@app.native\n"
        "def twice(time: float) -> datetime.timedelta: ...\n"
    )
    said = leveret("check", "native:app", plugin, "--json", expect=1, cwd=tmp_path).stdout
    assert [wrong["task"] for wrong in json.loads(said)["mismatches"]] == ["twice"]
