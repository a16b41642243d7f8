"""`make demo-rabbitmq` runs its jobs, and leaves neither a process nor a file."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support.paths import ROOT
from support.processes import PATIENCE, until

pytestmark = pytest.mark.long("starts a RabbitMQ for each test")


def commands_in(folder):
    """Return the command lines of the processes whose environment names this directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if bytes(folder) in (process / "environ").read_bytes():
                found.append((process / "cmdline").read_text().replace("\0", " "))
    return "\n".join(found)


@pytest.fixture
def start(tmp_path):
    yield lambda *words, **variables: subprocess.Popen(
        [sys.executable, ROOT / "scripts/demo_rabbitmq", *words],
        env={**os.environ, "TMPDIR": str(tmp_path), **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    assert list(tmp_path.iterdir()) == []
    until(lambda: not commands_in(tmp_path), "the end of all its processes")


def test_all_results_are_correct(start):
    demo = start()
    said, _ = demo.communicate(timeout=5 * PATIENCE)
    assert demo.returncode == 0, said
    assert "amqp://" in said
    assert "10,000 of 10,000 results are correct" in said


@pytest.mark.parametrize("running", ["beam", pytest.param("leveret worker", marks=pytest.mark.nightly("takes 15 s"))])
def test_ctrl_c_removes_everything(start, tmp_path, running):
    demo = start("--jobs", "300000")
    until(lambda: running in commands_in(tmp_path), running)
    os.killpg(demo.pid, signal.SIGINT)
    said, _ = demo.communicate(timeout=PATIENCE)
    assert demo.returncode == 130, said
    assert "Traceback" not in said


def test_a_missing_server_is_named(start):
    demo = start(LEVERET_RABBITMQ_SBIN="/missing")
    assert "install RabbitMQ" in demo.communicate(timeout=PATIENCE)[0]
    assert demo.returncode == 1
