"""The Python package with a core that has the fault points of src/base/faults.hpp. The installed core has none."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

import leveret._core
from support.paths import ROOT

BUILD = ROOT / "build/pointed"


def pointed_package() -> Path:
    """Return a directory for PYTHONPATH. With ccache, only src/base/faults.cpp is compiled again."""
    installed = Path(leveret._core.__file__)  # noqa: SLF001 - the file to replace
    if b"LEVERET_FAULT_POINT" in installed.read_bytes():
        return installed.parent.parent
    BUILD.mkdir(parents=True, exist_ok=True)
    with (BUILD / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        options = ["-DLEVERET_PYTHON=ON", f"-DPython_EXECUTABLE={sys.executable}"]
        for command in (["--preset", "release", "-B", str(BUILD), *options], ["--build", str(BUILD), "-t", "_core"]):
            subprocess.run(["cmake", *command], check=True, cwd=ROOT, env={"CXX": "g++", **os.environ}, stdout=2)
        package = BUILD / "package/leveret"
        shutil.rmtree(package, ignore_errors=True)
        shutil.copytree(installed.parent, package, symlinks=True, ignore=shutil.ignore_patterns(installed.name))
        (core,) = BUILD.glob("_core*.so")
        shutil.copy(core, package)
    return package.parent
