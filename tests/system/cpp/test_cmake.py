"""The project of docs/cpp/cmake.md with Leveret's source inside it, and on a machine that does not have its build."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.pages import blocks
from support.paths import ROOT
from support.processes import PATIENCE, Worker

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.nightly("compiles the whole core once more")


def run(*command: str | Path, cwd: Path, **environment: str) -> str:
    done = subprocess.run(
        command, check=False, cwd=cwd, env={**os.environ, **environment}, capture_output=True, text=True
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def test_a_project_compiles_leveret_as_a_part_of_itself_and_runs_elsewhere(tmp_path: Path) -> None:
    project = tmp_path / "physics"
    (project / "third_party").mkdir(parents=True)
    (project / "third_party/leveret").symlink_to(ROOT)
    for block in blocks((ROOT / "docs/cpp/cmake.md").read_text()):
        if "." in block.title:
            (project / block.title).write_text(block.text)
    listed = project / "CMakeLists.txt"
    found, added = "find_package(leveret REQUIRED)", "add_subdirectory(third_party/leveret EXCLUDE_FROM_ALL)"
    assert found in listed.read_text()
    listed.write_text(listed.read_text().replace(found, added))

    run("cmake", "-B", "build", "-G", "Ninja", cwd=project)
    run("cmake", "--build", "build", cwd=project)
    run("ctest", "--test-dir", "build", "--output-on-failure", cwd=project)
    run("cmake", "--install", "build", "--prefix", tmp_path / "dist", cwd=project)
    assert {path.name for path in (tmp_path / "dist").iterdir()} == {"libtasks.so", "send", "libleveret.so.0"}

    shutil.rmtree(project)
    shutil.move(tmp_path / "dist", tmp_path / "elsewhere")
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Worker(str(tmp_path / "elsewhere/libtasks.so"), "--url", url):
        done = subprocess.run(
            [tmp_path / "elsewhere/send"],
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
            env={"LEVERET_URL": url},
        )
    assert (done.stdout, done.stderr) == ("12.5\n", "")
