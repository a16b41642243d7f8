"""Programs and data of earlier releases go on working: tests/released has a folder for each, named by its commit."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import leveret as package
import pytest
from released import api
from support.paths import ROOT
from support.processes import LEVERET, PATIENCE, leveret

if TYPE_CHECKING:
    from pathlib import Path

RELEASED = ROOT / "tests/released"
RELEASES = sorted(folder.name for folder in RELEASED.iterdir() if (folder / "api.json").exists())


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest) -> Path:
    name: str = request.param
    return RELEASED / name


def build(release: Path, built: Path, *more: str) -> Path:
    """Compile the release's C++ program with the release's own headers."""
    command = ["g++", "-std=c++17", "-I", release / "include", release / "plugin.cpp", "-o", built, *more]
    subprocess.run(command, check=True)
    return built


def test_a_release_is_kept() -> None:
    assert "e3af0a2" in RELEASES


def test_names_parameters_commands_and_options_are_there(release: Path) -> None:
    offered = {**api.of_python(), **api.of_commands()}
    known = json.loads((release / "api.json").read_text())
    missing = [name for name in known if name not in offered]
    changed = {name: api.broken(was, offered[name]) for name, was in known.items() if name in offered}
    assert (missing, {name: why for name, why in changed.items() if why}) == ([], {})


def test_a_call_that_was_right_and_is_not_is_noticed() -> None:
    def old(first: int, second: int = 2) -> None: ...
    def renamed(first: int, other: int = 2) -> None: ...
    def swapped(second: int = 2, first: int = 1) -> None: ...
    def required(first: int, second: int) -> None: ...
    def longer(first: int, second: int = 2, *, third: int) -> None: ...
    def wider(first: int, second: int = 2, *, third: int = 3) -> None: ...

    was = api.parameters(old)
    assert api.broken(was, was) is None
    assert api.broken(was, api.parameters(wider)) is None
    for now in (renamed, swapped, required, longer):
        assert api.broken(was, api.parameters(now)), now


def test_stored_jobs_run_and_records_are_read(release: Path, tmp_path: Path) -> None:
    for name in ("tasks.py", "read.py"):
        shutil.copy(release / name, tmp_path)
    shutil.copy(release / "jobs.sqlite", tmp_path / "jobs.db")
    environment = {
        **os.environ,
        "PATH": f"{LEVERET.parent}{os.pathsep}{os.environ['PATH']}",
        "RELEASED_URL": f"sqlite:///{tmp_path}/jobs.db",
    }
    command = [sys.executable, "read.py", release / "jobs.json"]
    read = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert read.returncode == 0, read.stderr


@pytest.mark.parametrize("how", ["plugin", "program"])
def test_cpp_that_was_built_with_the_headers_runs(release: Path, tmp_path: Path, how: str) -> None:
    if how == "plugin":
        built = build(release, tmp_path / "work.so", "-shared", "-fPIC", "-fvisibility=hidden")
        worker = [LEVERET, "worker", built]
    else:
        built = build(release, tmp_path / "work", *shlex.split(leveret("config", "--libs").stdout))
        worker = [built]
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        area = app.send_task("area", [{"x": 6, "y": 7}])
        shrink = app.send_task("shrink", ["a.png"], {"width": 20})
        refused = app.send_task("shrink", [""])
        infer = app.send_task("infer", [[1.5, 2.5]])
        subprocess.run([*worker, "--url", url, "--burst"], check=True, capture_output=True, timeout=PATIENCE)
        assert (area.result(timeout=PATIENCE), infer.result(timeout=PATIENCE)) == (42, 2)
        assert shrink.result(timeout=PATIENCE) == "a.png 20"
        with pytest.raises(package.JobDead, match="no path"):
            refused.result(timeout=PATIENCE)
