"""scripts/python, with which `make` finds a Python that is new enough."""

import os
import shutil
import subprocess
import sys

import pytest
from support.paths import ROOT


@pytest.fixture
def start(tmp_path):
    """Starts the script of a clone, on a system without conda whose `python3` is too old."""
    for name in ("scripts", "bin", ".python/bin"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("scripts/python", "scripts/setup", "scripts/build_backend.py", ".python-version"):
        shutil.copy(ROOT / name, tmp_path / name)
    for name in ("dirname", "flock", "rm", "touch"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    (tmp_path / "bin/python3").symlink_to(shutil.which("false"))
    command = [tmp_path / "scripts/python", "-c", "import sys; print(sys.executable, sys.argv[1])", "two words"]
    environment = {**os.environ, "PATH": tmp_path / "bin", "PYTHONPATH": tmp_path, "CONDA_EXE": ""}
    return lambda: subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.fixture
def run(start):
    def run():
        process = start()
        printed = process.communicate()
        return subprocess.CompletedProcess(process.args, process.returncode, *printed)

    return run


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
    assert "needs Python 3.15 or newer, and installing it failed; put python3.15 on the PATH" in ended.stderr
    assert not (tmp_path / ".python/installed").exists()


def test_it_waits_for_the_python_that_another_run_is_installing(start, tmp_path):
    began, go_on = tmp_path / "began", tmp_path / "go-on"
    os.mkfifo(began)
    os.mkfifo(go_on)
    (tmp_path / "bin/conda").write_text(
        f"#!/bin/sh\nPATH={os.defpath}\nmkdir {tmp_path}/only-once || exit 1\necho >{began}\nread line <{go_on}\n"
        f"mkdir -p {tmp_path}/.python/bin\nln -s {sys.executable} {tmp_path}/.python/bin/python3\n"
    )
    (tmp_path / "bin/conda").chmod(0o755)
    first = start()
    began.read_text()
    second = start()
    said = second.stderr.readline()
    go_on.write_text("\n")
    printed = [each.communicate()[0] for each in (first, second)]
    assert said == "waiting for another run that installs Python in .python\n"
    assert printed == [f"{tmp_path}/.python/bin/python3 two words\n"] * 2


@pytest.mark.long("it downloads Python")
def test_it_installs_python_once_without_conda(run, tmp_path):
    # With Debian's Pythons, rattler aborts the shutdown now and then. Here it does so each time.
    abort = "import atexit, os, sys; atexit.register(lambda: 'rattler' in sys.modules and os.abort())"
    (tmp_path / "sitecustomize.py").write_text(abort)
    older = tmp_path / "bin/python3"
    older.unlink()
    older.write_text(f'#!/bin/sh\ncase $2 in *version_info*) exit 1; esac\nexec {sys.executable} "$@"\n')
    older.chmod(0o755)
    first, second = run(), run()
    assert first.stdout == f"{tmp_path}/.python/bin/python3 two words\n", first.stderr
    assert (second.stdout, second.stderr) == (first.stdout, "")
