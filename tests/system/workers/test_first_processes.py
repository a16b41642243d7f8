"""A worker's first processes are forks of it, which an app cannot tell from new programs."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import leveret
import pytest
from support.processes import LEVERET, PATIENCE

pytestmark = pytest.mark.more

APP = """
import json, os, signal, sys, time
import click, leveret

sys.stdout.reconfigure(encoding="utf-16")  # it asks for the position, if the stream can seek
seen = [
    sys.argv[:-1], sys.path, sys.modules["__main__"].__spec__.name, repr(sys.stdout), repr(sys.exception()),
    sys.stdin.read(), sorted(os.listdir("/proc/self/fd")), os.getsid(0) == os.getpid(),
    repr(click.get_current_context(silent=True)), repr(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
    {name: value for name, value in os.environ.items() if value not in set("012")},  # without its number
]
with open("seen", "a") as file:
    file.write(json.dumps(seen) + "\\n")
app = leveret.App("sqlite:///jobs.db")

@app.task(name="wait")
def wait(processes: int) -> None:
    while len(open("seen").readlines()) < processes:
        time.sleep(0.05)
"""
COUNT_STARTS = """
import os
open("starts", "a").write(".")
own, __file__ = __file__, os.path.dirname(os.__file__) + "/sitecustomize.py"  # as Debian's, which is no agent
"""
AGENT = "__file__ = own"
THREAD = "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()"
ONE_FORK = "from leveret._programs import forks; forks._MOST_FORKS = 1"
NO_FORK = "import os\ndef fork(): raise BlockingIOError\nos.fork = fork"


@pytest.mark.parametrize(
    ("command", "at_start", "starts"),
    [
        pytest.param([LEVERET], "", 1, id="the command"),
        pytest.param([sys.executable, "-m", "leveret"], "", 1, id="the module"),
        pytest.param([LEVERET], ONE_FORK, 3, id="more processes than forks"),
        pytest.param([LEVERET], NO_FORK, 4, id="a fork fails"),
        pytest.param([LEVERET], AGENT, 4, id="an agent in sitecustomize"),
        pytest.param([LEVERET], THREAD, 4, id="an agent's thread"),
        pytest.param([sys.executable, "-c", "from leveret.cli import main; main()"], "", 4, id="another program"),
    ],
)
def test_python_starts_once_if_that_is_safe_and_all_processes_are_alike(tmp_path, command, at_start, starts) -> None:
    (tmp_path / "shop.py").write_text(APP)
    (tmp_path / "agent").mkdir()
    (tmp_path / "agent/sitecustomize.py").write_text(COUNT_STARTS + at_start)
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        app.send_task("wait", [3], queue="default")
    done = subprocess.run(
        [*command, "worker", "shop", "--burst", "--processes", "3"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(tmp_path / "agent")},
        input=b"for the worker",
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert len((tmp_path / "starts").read_text()) == starts
    first, *others = map(json.loads, (tmp_path / "seen").read_text().splitlines())
    assert others == [first, first]
