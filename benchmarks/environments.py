"""A separate virtual environment under build/bench for each other task queue, so that requirements never conflict."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

from measure import PYTHON, ROOT, NotMeasuredError

FOLDER = ROOT / "build/bench"
OLDER_PYTHON = "3.14"
NEED_OLDER_PYTHON = {"flexiq", "onnxruntime"}
"""The environments whose packages have no build for Leveret's Python."""


def install(command: list[str], what: str) -> None:
    """Run an installer.

    Raises:
        NotMeasuredError: it failed.
    """
    answer = subprocess.run(command, capture_output=True, text=True, check=False)
    if answer.returncode != 0:
        lines = answer.stderr.strip().splitlines() or ["no reason given"]
        errors = [line for line in lines if line.lower().startswith("error")]  # pip ends with hints
        raise NotMeasuredError(f"cannot install {what}: {(errors or lines)[-1]}")


def older_python() -> str:
    """Return OLDER_PYTHON: one from the PATH, or else that of conda-forge.

    Raises:
        NotMeasuredError: there is none, and it can't be installed.
    """
    name = f"python{OLDER_PYTHON}"
    home = FOLDER / name
    of_conda = str(home / "bin" / name)
    for python in (name, of_conda):
        # pyenv puts programs on the PATH that fail unless their version is chosen.
        if shutil.which(python) and subprocess.run([python, "-V"], capture_output=True, check=False).returncode == 0:
            return python
    conda = os.environ.get("CONDA_EXE") or shutil.which("micromamba") or shutil.which("conda")
    if conda is None:
        raise NotMeasuredError(f"it needs Python {OLDER_PYTHON}; put {name}, micromamba or conda on the PATH")
    shutil.rmtree(home, ignore_errors=True)  # what an interrupted run has left
    package = ["--override-channels", "--channel", "conda-forge", f"python={OLDER_PYTHON}"]
    install([conda, "create", "--quiet", "--yes", "--prefix", str(home), *package], f"Python {OLDER_PYTHON}")
    return of_conda


def environment(name: str, packages: list[str]) -> str:
    """Make an environment with the current versions of some packages, once for each Python; return its Python.

    Raises:
        NotMeasuredError: they can't be installed.
    """
    folder = FOLDER / name
    python = folder / "bin/python"
    done = folder / "installed"
    is_older = name in NEED_OLDER_PYTHON
    contents = " ".join([OLDER_PYTHON if is_older else sys.version, *packages])
    if done.exists() and done.read_text() == contents:
        return str(python)
    for command in (
        [older_python() if is_older else sys.executable, "-m", "venv", "--clear", str(folder)],
        [str(python), "-m", "pip", "install", "-q", "--disable-pip-version-check", *packages],
    ):
        install(command, " ".join(packages))
    done.write_text(contents)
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
