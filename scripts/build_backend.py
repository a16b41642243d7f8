"""The build backend for pip: checks for the required Debian packages, then builds with scikit-build-core.

Missing packages are listed in one line before anything is compiled. CMake and Ninja are not checked, because pip gets
them from PyPI.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable


class Need(NamedTuple):
    """A system requirement: its Debian package, and a probe for whether it is installed."""

    package: str
    here: Callable[[], bool]


def program(*names: str) -> Callable[[], bool]:
    """Return a probe for any of these programs."""
    return lambda: any(shutil.which(name) for name in names)


def library(module: str) -> Callable[[], bool]:
    """Return a probe for a library, given its pkg-config name."""
    return lambda: (
        shutil.which("pkg-config") is not None
        and subprocess.run(["pkg-config", "--exists", module], check=False, capture_output=True).returncode == 0
    )


def header(name: str) -> Callable[[], bool]:
    """Return a probe for whether the compiler finds a C++ header."""
    return lambda: (
        shutil.which("g++") is not None
        and subprocess.run(
            ["g++", "-E", "-x", "c++", "-"], input=f"#include <{name}>\n", text=True, check=False, capture_output=True
        ).returncode
        == 0
    )


def python_headers() -> bool:
    """Return whether this Python has the headers for building extension modules."""
    return (Path(sysconfig.get_paths()["include"]) / "Python.h").exists()


TO_BUILD = (
    Need("g++", program("g++")),
    Need("pkg-config", program("pkg-config")),
    Need("libhiredis-dev", library("hiredis")),
    Need("librabbitmq-dev", library("librabbitmq")),
    Need("libsimdjson-dev", library("simdjson")),
    Need("libsqlite3-dev", library("sqlite3")),
    Need("libssl-dev", library("libssl")),
    Need("libcli11-dev", header("CLI/CLI.hpp")),
    Need("python3-dev", python_headers),
)


def stop_if_packages_are_missing() -> None:
    """Stop the build with one line that lists the missing packages, if there are any."""
    if os.environ.keys() & {"CXX", "CMAKE_ARGS", "CMAKE_PREFIX_PATH"}:
        return  # the requirements may be in places that only CMake searches
    missing = " ".join(need.package for need in TO_BUILD if not need.here())
    if missing:
        raise SystemExit(f"cannot build leveret: Debian packages are missing; run: apt-get install {missing}")


def get_requires_for_build_wheel(config_settings: dict[str, str | list[str]] | None = None) -> list[str]:
    """Check the system packages and return the build requirements. pip calls this hook first."""
    stop_if_packages_are_missing()
    from scikit_build_core import build  # noqa: PLC0415 - scripts/setup reads this file before it has that package

    return build.get_requires_for_build_wheel(config_settings)


def __getattr__(name: str) -> object:
    """Forward all other hooks to scikit-build-core."""
    if name.startswith("__"):  # a lookup by Python itself, not a hook
        raise AttributeError(name)
    from scikit_build_core import build  # noqa: PLC0415 - as above

    return getattr(build, name)
