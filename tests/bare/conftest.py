"""Empty environments with the wheel, and the lowest versions of its dependencies that it allows."""

import os
import re
import subprocess
import sys
import tomllib
import venv

import pytest
from support.paths import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PINNED = dict(re.findall(r"^([\w-]+)(==.+)", (ROOT / "requirements-test.txt").read_text(), re.MULTILINE))
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "-q")


def lowest(requirement):
    """Return `click==8.2` for `click>=8.2`."""
    bound = re.match(r"([\w-]+)>=(.+)", requirement)
    assert bound, f"{requirement} has no lower bound"
    return f"{bound[1]}=={bound[2]}"


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    """The wheel. It has the build directory and the options of scripts/setup, so nothing is compiled again."""
    folder = tmp_path_factory.mktemp("wheel")
    command = [*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, ROOT]
    subprocess.run(command, check=True, env={"CXX": "g++", **os.environ})
    (built,) = folder.iterdir()
    return built


@pytest.fixture(scope="session")
def install(wheel, tmp_path_factory):
    """Makes an environment and returns its Python. Further packages have the versions of the other tests."""

    def make(*packages, extra=None):
        folder = tmp_path_factory.mktemp("environment")
        venv.create(folder, symlinks=True)
        python = folder / "bin/python"
        ours = PROJECT["dependencies"] + (PROJECT["optional-dependencies"][extra] if extra else [])
        wanted = [*map(lowest, ours), *(each + PINNED[each] for each in packages)]
        subprocess.run([*PIP, "--python", python, "install", "--no-compile", wheel, *wanted], check=True)
        return python

    return make


@pytest.fixture(scope="session")
def bare(install):
    """The Python of an environment without any optional package."""
    return install()


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.delenv("PYTHONPATH", raising=False)


@pytest.fixture
def run():
    """Runs a program to its end, and checks its exit code."""

    def to_its_end(*words, expect=0):
        ended = subprocess.run(words, check=False, capture_output=True, text=True, stdin=subprocess.DEVNULL)
        assert ended.returncode == expect, ended.stdout + ended.stderr
        assert "Traceback" not in ended.stderr
        return ended

    return to_its_end
