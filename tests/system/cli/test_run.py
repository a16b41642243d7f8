"""`leveret run`: one job in the caller's process, without a worker."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import leveret as package
import pytest
from support.compiled import compiled
from support.paths import PLUGINS
from support.processes import PATIENCE, Worker, leveret

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long("compiles programs and plugins")

TASKS = """import leveret

app = leveret.App()


@app.task
def add(x: int, y: int = 1) -> int:
    return x + y


@app.task(max_retries=0)
def divide(x: int) -> float:
    return 1 / x
"""


@pytest.fixture(scope="module")
def plugin() -> Path:
    """The tasks of plugins/values.cpp."""
    return compiled(PLUGINS / "values.cpp")


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with tasks.py, and a broker of its own."""
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    (tmp_path / "tasks.py").write_text(TASKS)
    return tmp_path


def test_the_result_is_printed_as_json(plugin: Path, project: Path) -> None:
    assert leveret("run", plugin, "scale", "[2, 3]").stdout == "6.0\n"
    assert leveret("run", plugin, "echo", '[{"a": 1e2}]').stdout == '{"a":100.0}\n'
    assert leveret("run", "tasks:app", "add", "[2]", "--kwargs", '{"y": 5}', cwd=project).stdout == "7\n"
    said = leveret("run", "tasks:app", "add", "[2]", "--json", cwd=project).stdout
    assert json.loads(said) == {"state": "succeeded", "result": 3}
    assert not (project / "jobs.db").exists()


def test_the_compiler_lists_the_members_of_a_struct(tmp_path: Path) -> None:
    leveret("build", PLUGINS / "aggregates.cpp", "-o", tmp_path / "work.so", "--", "-std=c++20", "-Wall", "-Werror")
    order = {
        "name": "a",
        "at": {"x": 1.5, "y": 2.0},
        "what": {"x": 1.0, "y": 0.0},
        "groups": [[1, 2], []],
        "corners": {"a": {"x": 0.0, "y": 0.0}},
        "size": [1, 2],
        "pair": [1, True],
        "raw": "AAE=",
        "time": "PT1.5S",
        "file": "a/b",
        "paint": 1,
        "more": {"a": [1]},
        "root": {"value": 1, "children": [{"value": 2, "children": []}]},
        "weight": 0.1,
        "is_sent": True,
        "bits": [True, False],
    }
    assert json.loads(leveret("run", tmp_path / "work.so", "order", json.dumps([order])).stdout) == order
    assert "args[0].y: missing" in leveret("run", tmp_path / "work.so", "point", '[{"x": 1}]', expect=1).stderr


def test_a_failure_is_said_with_its_trace(plugin: Path, project: Path) -> None:
    said = leveret("run", plugin, "broken", expect=1).stderr
    assert said.startswith("rejected: (anonymous namespace)::no_such_image: a.png\n")
    assert said.count("a.png") == 1
    assert "broken() in values.so+0x" in said
    assert "ZeroDivisionError" in leveret("run", "tasks:app", "divide", "[0]", expect=1, cwd=project).stderr
    end = json.loads(leveret("run", "tasks:app", "divide", "[0]", "--json", expect=1, cwd=project).stdout)
    assert (end["state"], end["reason"]) == ("dead", "exception")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("scale", "[2, 3]"), "neither an app"),
        (("values.so", "collect", "[1]"), "asked to run again, or has failed after a new step; leveret run"),
        (("values.so",), "say which task"),
        (("values.so", "scale", "{}"), "args must be a JSON array"),
        (("values.so", "scale", "[2,"), "args are not JSON"),
        (("values.so", "skale", "[2, 3]"), 'there is no task "skale" here; there are: broken'),
    ],
)
def test_a_wrong_call_names_the_remedy(plugin: Path, words: tuple[str, ...], said: str) -> None:
    assert said in leveret("run", *words, expect=2, cwd=plugin.parent).stderr


@pytest.mark.usefixtures("project")
def test_a_dead_job_runs_again_with_its_arguments(plugin: Path) -> None:
    with package.App() as app, Worker(str(plugin), "--threads", "1"):
        app.send_task("scale", [2, 3], queue="native").result(PATIENCE)
        job = app.send_task("scale", ["x", 3], queue="native")
        with pytest.raises(package.JobDead):
            job.result(PATIENCE)
        said = leveret("run", "--dead", job.url_id, plugin, expect=1).stderr
        assert "bad_arguments: args[0]: expected number, got string" in said
        assert job.state() == "dead"
    assert "cannot find the job" in leveret("run", "--dead", f"{job.id}0", plugin, expect=2).stderr


def test_a_dead_job_of_python_runs_in_the_callers_code(project: Path) -> None:
    with package.App() as app, Worker("tasks:app", cwd=project):
        job = app.send_task("divide", [0], queue="default")
        with pytest.raises(package.JobDead):
            job.result(PATIENCE)
    (project / "tasks.py").write_text(TASKS.replace("1 / x", "1 / (x or 4)"))
    assert leveret("run", "--dead", job.id, "tasks:app", cwd=project).stdout == "0.25\n"
