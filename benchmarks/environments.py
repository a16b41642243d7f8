"""A separate virtual environment under build/bench for each other task queue, so that requirements never conflict."""

from __future__ import annotations

import subprocess
import sys

from measure import PYTHON, ROOT, NotMeasuredError

FOLDER = ROOT / "build/bench"


def install(command: list[str], what: str) -> None:
    """Run an installer.

    Raises:
        NotMeasuredError: it failed.
    """
    answer = subprocess.run(command, capture_output=True, text=True, check=False)
    if answer.returncode != 0:
        why = (answer.stderr.strip().splitlines() or ["no reason given"])[-1]
        raise NotMeasuredError(f"cannot install {what}: {why}")


def environment(name: str, packages: list[str]) -> str:
    """Make an environment with the current versions of some packages, once; return its Python.

    Raises:
        NotMeasuredError: they can't be installed.
    """
    folder = FOLDER / name
    python = folder / "bin/python"
    done = folder / "installed"
    if done.exists() and done.read_text() == " ".join(packages):
        return str(python)
    for command in (
        [sys.executable, "-m", "venv", "--clear", str(folder)],
        [str(python), "-m", "pip", "install", "-q", "--disable-pip-version-check", *packages],
    ):
        install(command, " ".join(packages))
    done.write_text(" ".join(packages))
    return str(python)


def version_in(python: str, package: str) -> str:
    """Return the version of a package that is installed in an environment."""
    code = f"import importlib.metadata as m; print(m.version({package!r}))"
    return subprocess.run([python, "-c", code], capture_output=True, text=True, check=True).stdout.strip()


def python_and_version(name: str, packages: list[str]) -> tuple[str, str, str]:
    """Return a task queue's Python, its version, and why it can't be installed. Leveret needs no packages."""
    try:
        python = environment(name, packages) if packages else PYTHON
    except NotMeasuredError as why:
        return "", "", str(why)
    return python, version_in(python, name), ""
