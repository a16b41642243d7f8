"""The build backend for pip: checks the system and its packages, then builds with scikit-build-core.

Missing packages are listed in one line before anything is compiled. CMake and Ninja are not checked, because pip gets
them from PyPI.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class Need(NamedTuple):
    """A system requirement: its Debian package, and a probe for whether it is installed."""

    package: str
    here: Callable[[], bool]
    apk: str = ""
    dnf: str = ""
    oldest: tuple[str, str] | None = None
    """A library's pkg-config name, and its oldest version that works."""

    def name_for(self, manager: str) -> str:
        """Return the package for `apt-get`, `apk` or `dnf`."""
        return {"apk": self.apk, "dnf": self.dnf}.get(manager) or self.package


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
    Need("g++", program("g++"), "g++", "gcc-c++"),
    Need("pkg-config", program("pkg-config"), "pkgconf", "pkgconf-pkg-config"),
    Need("libhiredis-dev", library("hiredis"), "hiredis-dev", "hiredis-devel", ("hiredis", "0.14")),
    Need("librabbitmq-dev", library("librabbitmq"), "rabbitmq-c-dev", "librabbitmq-devel", ("librabbitmq", "0.11")),
    Need("libsimdjson-dev", library("simdjson"), "simdjson-dev", "simdjson-devel", ("simdjson", "3")),
    Need("libsqlite3-dev", library("sqlite3"), "sqlite-dev", "sqlite-devel", ("sqlite3", "3.40")),
    Need("libssl-dev", library("libssl"), "openssl-dev", "openssl-devel", ("libssl", "3")),
    Need("libcli11-dev", header("CLI/CLI.hpp"), "cli11-dev", "cli11-devel"),
    Need("python3-dev", python_headers, "python3-dev", "python3-devel"),
)
OLDEST_CMAKE = (3, 25)
MANAGERS = {"apt-get": "install", "apk": "add", "dnf": "install"}


def managers() -> list[str]:
    """Return this system's package manager, or all that we know if it has none of them."""
    return [each for each in MANAGERS if shutil.which(each)][:1] or list(MANAGERS)


def how_to_install(needs: Sequence[Need]) -> str:
    """Return the command that installs these packages on this system, and the versions that they must have."""
    commands = (" ".join([each, MANAGERS[each], *(need.name_for(each) for need in needs)]) for each in managers())
    versions = ", ".join(" ".join(need.oldest) for need in needs if need.oldest)
    return "; or ".join(commands) + (f"  # at least {versions}" if versions else "")


def too_old(needs: Sequence[Need]) -> str:
    """Return an error that names the installed libraries that are too old, or an empty string."""
    found = []
    for need in needs:
        if need.oldest and library(" < ".join(need.oldest))():
            module, oldest = need.oldest
            version = subprocess.check_output(["pkg-config", "--modversion", module], text=True).strip()
            found.append(f"{module} {oldest} or newer, but {need.name_for(managers()[0])} has version {version}")
    remedy = (
        "use a newer system (see docs/production/systems.md), or build a newer version and add it to PKG_CONFIG_PATH"
    )
    return f"leveret needs {'; and '.join(found)}: {remedy}" if found else ""


def recent_cmake() -> bool:
    """Return whether a recent enough CMake is installed."""
    path = shutil.which("cmake")
    if path is None:
        return False
    answer = subprocess.run([path, "--version"], check=False, capture_output=True, text=True).stdout
    version = re.search(r"version (\d+)\.(\d+)", answer)
    return version is not None and (int(version[1]), int(version[2])) >= OLDEST_CMAKE


def tools_from_pip() -> list[str]:
    """Return pip's requirements for the build tools that this system lacks."""
    return ([] if recent_cmake() else ["cmake==4.5.2"]) + ([] if shutil.which("ninja") else ["ninja==1.13.2"])


def stop_unless_linux() -> None:
    """Stop the build before it compiles anything that cannot work."""
    if not sys.platform.startswith("linux"):
        raise SystemExit(
            "cannot build leveret: it runs only on Linux; open its repository in the dev container of .devcontainer/, "
            "or on Windows use WSL"
        )


def stop_if_packages_are_missing() -> None:
    """Stop the build with one line that lists the missing packages, if there are any."""
    if os.environ.keys() & {"CXX", "CMAKE_ARGS", "CMAKE_PREFIX_PATH"}:
        return  # the requirements may be in places that only CMake searches
    if error := too_old(TO_BUILD):
        raise SystemExit(error)
    if missing := [need for need in TO_BUILD if not need.here()]:
        raise SystemExit(f"cannot build leveret: system packages are missing; run: {how_to_install(missing)}")


def get_requires_for_build_wheel(config_settings: dict[str, str | list[str]] | None = None) -> list[str]:
    """Check the system packages and return the build requirements. pip calls this hook first."""
    stop_unless_linux()
    stop_if_packages_are_missing()
    from scikit_build_core import build  # noqa: PLC0415 - scripts/setup reads this file before it has that package

    return build.get_requires_for_build_wheel(config_settings)


def __getattr__(name: str) -> object:
    """Forward all other hooks to scikit-build-core."""
    if name.startswith("__"):  # a lookup by Python itself, not a hook
        raise AttributeError(name)
    from scikit_build_core import build  # noqa: PLC0415 - as above

    return getattr(build, name)
