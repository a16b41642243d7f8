"""A plugin that is built again while its worker runs: the worker's later processes keep the first build."""

from __future__ import annotations

import shutil
import subprocess
from typing import TYPE_CHECKING

import leveret as package
import pytest
from support.paths import PLUGINS
from support.processes import PATIENCE, Worker, leveret, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


pytestmark = pytest.mark.long("compiles programs and plugins")


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[package.App]:
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    with package.App() as made:
        yield made


@pytest.fixture(scope="module")
def builds(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """Two builds of a plugin, whose task `answer` returns 1 and 2."""
    folder = tmp_path_factory.mktemp("builds")
    made = [folder / f"{answer}.so" for answer in (1, 2)]
    for answer, plugin in enumerate(made, 1):
        leveret("build", PLUGINS / "native.cpp", "-o", plugin, "--", f"-DANSWER={answer}")
    return made


def answer(app: package.App) -> int:
    value: int = app.send_task("answer", queue="native").result(timeout=PATIENCE)
    return value


def crash(app: package.App) -> None:
    """Have the worker start another process."""
    job = app.send_task("crash", queue="native", max_retries=0)
    until(lambda: job.state() == "dead", "the job is dead")


@pytest.mark.parametrize("how", ["replaced", "overwritten", "removed"])
def test_a_worker_keeps_the_build_that_it_began_with(
    app: package.App, builds: list[Path], tmp_path: Path, how: str
) -> None:
    plugin = tmp_path / "work.so"
    shutil.copy(builds[0], plugin)
    with Worker(plugin, "--threads", "1") as worker:
        assert answer(app) == 1
        if how == "replaced":
            shutil.copy(builds[1], tmp_path / "next.so")
            (tmp_path / "next.so").replace(plugin)
        elif how == "overwritten":
            shutil.copy(builds[1], plugin)
        else:
            plugin.unlink()
        crash(app)
        assert answer(app) == 1
        worker.stop()


def test_a_plugins_own_libraries_are_kept_too(app: package.App, tmp_path: Path) -> None:
    (tmp_path / "common.hpp").write_text("int common();\n")
    (tmp_path / "common.cpp").write_text("int common() { return RESULT; }\n")
    library = tmp_path / "libcommon.so"
    compile_library = ["g++", "-fPIC", "-shared", "-Wl,-soname,libcommon.so", tmp_path / "common.cpp", "-o"]
    subprocess.run([*compile_library, library, "-DRESULT=1"], check=True)
    subprocess.run([*compile_library, tmp_path / "next.so", "-DRESULT=2"], check=True)
    plugin = tmp_path / "work.so"
    options = ("-DANSWER=common()", "-include", tmp_path / "common.hpp", library, "-Wl,-rpath,$ORIGIN")
    leveret("build", PLUGINS / "native.cpp", "-o", plugin, "--", *options)
    with Worker(plugin, "--threads", "1"):
        assert answer(app) == 1
        (tmp_path / "next.so").replace(library)
        crash(app)
        assert answer(app) == 1
