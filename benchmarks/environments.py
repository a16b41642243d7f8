"""A separate virtual environment under build/bench for each other task queue, so that requirements never conflict."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

from measure import PYTHON, ROOT, NotMeasuredError

FOLDER = ROOT / "build/bench"
NEED_NEWER_PYTHON = {"ardiq", "oban"}


def install(command: list[str], what: str) -> None:
    """Run an installer.

    Raises:
        NotMeasuredError: it failed.
    """
    answer = subprocess.run(command, capture_output=True, text=True, check=False)
    if answer.returncode != 0:
        why = (answer.stderr.strip().splitlines() or ["no reason given"])[-1]
        raise NotMeasuredError(f"cannot install {what}: {why}")


def newer_python() -> str:
    """Return a Python of at least 3.12: this one, one on the PATH, or that of conda-forge.

    Raises:
        NotMeasuredError: there is none.
    """
    home = FOLDER / "conda-python"
    of_conda = str(home / "bin/python")
    for name in (sys.executable, "python3.14", "python3.13", "python3.12", of_conda):
        probe = [name, "-c", "import sys; sys.exit(sys.version_info < (3, 12))"]
        if shutil.which(name) and subprocess.run(probe, capture_output=True, check=False).returncode == 0:
            return name
    conda = os.environ.get("CONDA_EXE") or shutil.which("micromamba") or shutil.which("conda")
    if conda is None:
        raise NotMeasuredError("it needs Python 3.12 or newer; put that, micromamba or conda on the PATH")
    shutil.rmtree(home, ignore_errors=True)  # what an interrupted run has left
    channel = ["--override-channels", "--channel", "conda-forge"]
    install([conda, "create", "--quiet", "--yes", "--prefix", str(home), *channel, "python=3.13"], "Python 3.13")
    return of_conda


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
        [newer_python() if name in NEED_NEWER_PYTHON else sys.executable, "-m", "venv", "--clear", str(folder)],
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
