"""What pyproject.toml says of the package, and how pip builds it from source."""

from __future__ import annotations

import importlib.metadata
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from typing import TYPE_CHECKING

import pytest
from support.paths import ROOT

if TYPE_CHECKING:
    from pathlib import Path

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def test_the_version_stands_once() -> None:
    header = (ROOT / "include/leveret/version.hpp").read_text()
    version = importlib.metadata.version("leveret")
    major, minor, patch = version.split(".")
    for line in (
        f'LEVERET_VERSION "{version}"',
        f"LEVERET_VERSION_MAJOR {major}",
        f"LEVERET_VERSION_MINOR {minor}",
        f"LEVERET_VERSION_PATCH {patch}",
        f"LEVERET_INLINE_NAMESPACE v{major}_{minor}",
    ):
        assert f"#define {line}\n" in header
    assert "version" not in PROJECT
    sections = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert sections[0] == version, "the changelog begins with another version than version.hpp has"


@pytest.mark.parametrize("compiler", [True, False], ids=["a library", "everything"])
def test_pip_is_told_in_one_line_which_packages_are_missing(tmp_path: Path, *, compiler: bool) -> None:
    programs = tmp_path / "bin"
    programs.mkdir()
    if compiler:
        for name in ("g++", "pkg-config"):
            (programs / name).symlink_to(str(shutil.which(name)))
    known = tmp_path / "known"
    known.mkdir()
    for module in ("hiredis", "librabbitmq", "sqlite3", "libssl"):
        (known / f"{module}.pc").write_text(f"Name: {module}\nDescription: here\nVersion: 9\n")
    environment = {
        name: value for name, value in os.environ.items() if name not in {"CXX", "CMAKE_ARGS", "CMAKE_PREFIX_PATH"}
    }
    answer = subprocess.run(
        [sys.executable, "-c", "import build_backend; build_backend.get_requires_for_build_wheel()"],
        check=False,
        cwd=ROOT / "scripts",
        env={**environment, "PATH": str(programs), "PKG_CONFIG_LIBDIR": str(known), "PKG_CONFIG_PATH": ""},
        capture_output=True,
        text=True,
    )
    assert answer.returncode == 1
    packages = "libsimdjson-dev" if compiler else "g++ pkg-config libhiredis-dev librabbitmq-dev libsimdjson-dev"
    expected = f"cannot build leveret: system packages are missing; run: apt-get install {packages}"
    assert answer.stderr.startswith(expected)
    assert answer.stderr.count("\n") == 1
    assert re.search(r"; or apk add [^;]*\bsimdjson-dev[^;]*; or dnf install [^;]*\bsimdjson-devel", answer.stderr)


@pytest.mark.parametrize("system", ["darwin", "win32"])
def test_pip_stops_at_once_on_another_system(monkeypatch, system) -> None:
    backend = runpy.run_path(str(ROOT / "scripts/build_backend.py"))
    with monkeypatch.context() as other:
        other.setattr(sys, "platform", system)
        with pytest.raises(SystemExit, match=r"only on Linux.*\.devcontainer/.*WSL"):
            backend["get_requires_for_build_wheel"]()
    assert json.loads((ROOT / ".devcontainer/devcontainer.json").read_text())["postCreateCommand"] == "make demo"


def test_the_manual_names_the_packages_of_a_build() -> None:
    backend = runpy.run_path(str(ROOT / "scripts/build_backend.py"))
    for manager, verb in backend["MANAGERS"].items():
        command = " ".join([manager, verb, *(need.name_for(manager) for need in backend["TO_BUILD"])])
        assert command in (ROOT / "docs/production/systems.md").read_text()
    assert "(docs/production/systems.md#build-from-source)" in (ROOT / "README.md").read_text()


def test_workflows_pin_the_actions_that_they_use() -> None:
    files = sorted((ROOT / ".github/workflows").glob("*.yml"))
    used = [line for file in files for line in re.findall(r"uses: (?!\./)(.*)", file.read_text())]
    assert used
    assert [line for line in used if not re.fullmatch(r"[\w./-]+@[0-9a-f]{40} # v[\d.]+", line)] == []


def test_the_nightly_workflow_runs_what_make_test_all_adds_to_ci():
    makefile = (ROOT / "Makefile").read_text()
    (targets,) = re.findall(r"^NIGHTLY = (.*)", makefile, re.MULTILINE)
    assert f"target: [{', '.join(targets.split())}]" in (ROOT / ".github/workflows/nightly.yml").read_text()
    assert [target for target in targets.split() if f"\n{target}: ##" not in makefile] == []


def test_make_help_lists_every_target_in_a_group():
    (targets,) = re.findall(r"^\.PHONY: (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    shown = subprocess.check_output(["make", "--no-print-directory", "help"], cwd=ROOT, text=True)
    assert sorted(re.findall(r"^ *make (\S+)", shown, re.MULTILINE)) == sorted(targets.split())
    assert "Get started:\n  make help " in shown
