"""The command lines of both workers, `leveret worker PLUGIN` and a program with the tasks in it, do the same."""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
from contextlib import closing
from typing import TYPE_CHECKING

import pytest
from support.processes import LEVERET, PATIENCE, leveret

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long("compiles programs and plugins")

SOURCE = """
#include <leveret/worker.hpp>
LEVERET_TASKS(tasks) {
  tasks.add("end", [] {});
}
#ifdef PROGRAM
int main(int argc, char** argv) { return leveret::run_worker(argc, argv); }
#endif
"""


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """What starts each of them."""
    folder = tmp_path_factory.mktemp("commands")
    (folder / "work.cpp").write_text(SOURCE)
    leveret("build", folder / "work.cpp", "-o", folder / "work.so")
    leveret("build", "--exe", folder / "work.cpp", "-o", folder / "work", "--", "-DPROGRAM")
    return {"plugin": [str(LEVERET), "worker", str(folder / "work.so")], "program": [str(folder / "work")]}


@pytest.fixture(params=["plugin", "program"])
def command(
    request: pytest.FixtureRequest, built: dict[str, list[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> list[str]:
    """One of them, in an empty folder without other configuration."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LEVERET_URL", raising=False)
    return built[request.param]


def ready(queue: str) -> int:
    return int(json.loads(leveret("queues", queue, "--json").stdout)["queues"][0]["ready_jobs"])


def test_a_variable_names_several_queues(command: list[str]) -> None:
    for queue in ("a", "b", "c", "d"):
        leveret("send", "end", "--queue", queue)
    done = subprocess.run(
        [*command, "--burst", "--json"],
        env={**os.environ, "LEVERET_QUEUE": "a,b c"},
        capture_output=True,
        timeout=PATIENCE,
        check=True,
    )
    assert json.loads(done.stdout)["succeeded"] == 3
    assert [ready(queue) for queue in ("a", "b", "c", "d")] == [0, 0, 0, 1]


def test_values_are_read_as_people_write_them(command: list[str]) -> None:
    leveret("send", "end", "--queue", "b")
    typed = {
        "URL": "sqlite:///leveret.db",
        "GRACE": "1m 30s",
        "LOG_LEVEL": "WARN",
        "LOG_FORMAT": "Text",
        "THREADS": "3",
    }
    done = subprocess.run(
        [*command, "--burst", "--json", "--queue", "a,b", "--max-memory", "1.5Gi"],
        env={**os.environ, **{f"LEVERET_{name}": f"{value}\r" for name, value in typed.items()}},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=True,
    )
    assert json.loads(done.stdout)["succeeded"] == 1
    assert "running jobs get 90 s" in done.stderr
    assert "threads  3" in done.stderr


@pytest.mark.parametrize(("name", "value"), [("GRACE", "2d"), ("MAX_MEMORY", "1,5GB"), ("THREADS", "0")])
def test_an_invalid_variable_is_refused(command: list[str], name: str, value: str) -> None:
    environment = {**os.environ, f"LEVERET_{name}": value}
    done = subprocess.run([*command, "--burst"], env=environment, capture_output=True, timeout=PATIENCE, check=False)
    assert done.returncode == 2
    assert name.lower().replace("_", "-") in done.stderr.decode()


def test_nan_is_no_number_of_seconds(command: list[str]) -> None:
    done = subprocess.run([*command, "--grace", "nan"], capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 2
    assert "number of seconds" in done.stderr
    assert done.stderr.count("\n") == 1


def test_what_is_printed_never_goes_into_the_database(command: list[str]) -> None:
    """Where the standard files are closed, the broker's would get their numbers."""
    leveret("send", "end")
    done = subprocess.run(["sh", "-c", '"$@" <&- >&- 2>&-', "sh", *command, "--burst"], timeout=PATIENCE, check=False)
    assert done.returncode == 0
    with closing(sqlite3.connect("leveret.db")) as file:
        assert file.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    assert ready("native") == 0
