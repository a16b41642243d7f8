"""scripts/python, with which `make` finds a Python that is new enough."""

import shutil
import subprocess
import sys

import pytest
from support.paths import ROOT


@pytest.fixture
def run(tmp_path):
    """Runs the script of a clone, on a system without conda whose `python3` is too old."""
    for name in ("scripts", "bin", ".python/bin"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("scripts/python", ".python-version"):
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "bin/dirname").symlink_to(shutil.which("dirname"))
    (tmp_path / "bin/python3").symlink_to(shutil.which("false"))
    command = [tmp_path / "scripts/python", "-c", "import sys; print(sys.executable, sys.argv[1])", "two words"]
    return lambda: subprocess.run(command, env={"PATH": tmp_path / "bin"}, check=False, capture_output=True, text=True)


@pytest.mark.parametrize("place", ["bin/python3.15", ".python/bin/python3"])
def test_it_passes_over_an_older_python(run, tmp_path, place):
    (tmp_path / place).symlink_to(sys.executable)
    (tmp_path / ".python/installed").touch()
    ended = run()
    assert (ended.stdout, ended.stderr) == (f"{tmp_path / place} two words\n", "")


def test_it_names_the_remedy_and_does_not_run_a_python_that_is_half_installed(run, tmp_path):
    (tmp_path / ".python/bin/python3").symlink_to(sys.executable)
    ended = run()
    assert (ended.returncode, ended.stdout) == (2, "")
    assert "needs Python 3.15 or newer, and the PATH has none; put python3.15 on the PATH, or micro" in ended.stderr
