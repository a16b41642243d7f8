"""Programs on gevent: their handlers run as usual, by `leveret worker` and by a worker inside the program."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING

import leveret
import pytest
from support.processes import PATIENCE, Worker

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long("installs gevent")

TASKS = """
import time
import leveret

app = leveret.App()

@app.task
def work(seconds: float) -> str:
    time.sleep(seconds)
    return "done"
"""
WORKS = """
from gevent import monkey; monkey.patch_all()
from tasks import app, work

with app, app.worker():
    print(work.send(0).result(timeout=100))
"""


PATCHED = """
from gevent import monkey; monkey.patch_all()
import asyncio
import leveret

app = leveret.App()

@app.task
async def nap() -> str:
    await asyncio.sleep(0.01)
    return "napped"

@app.task(soft_limit=0.2, max_retries=0)
def spin() -> None:
    while True:
        pass
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with gevent."""
    folder = tmp_path_factory.mktemp("packages")
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", folder, "gevent"]
    subprocess.run(install, check=True, timeout=PATIENCE * 4)
    return folder


@pytest.fixture
def environment(tmp_path: Path, packages: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The variables of programs that find gevent, the tasks and a database."""
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "patched.py").write_text(PATCHED)
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    return {**os.environ, "PYTHONPATH": f"{tmp_path}:{packages}"}


def printed(program: str, environment: dict[str, str]) -> str:
    words = [sys.executable, "-c", program]
    return subprocess.check_output(words, env=environment, timeout=PATIENCE, text=True)


def test_a_worker_inside_the_program_runs(environment: dict[str, str]) -> None:
    assert printed(WORKS, environment) == "done\n"


def test_coroutines_and_limits_of_an_app_on_gevent_work(environment: dict[str, str]) -> None:
    with Worker("patched:app", "--threads", "1", environment=environment), leveret.App() as app:
        assert app.send_task("nap", queue="default").result(PATIENCE) == "napped"
        with pytest.raises(leveret.JobDead, match="SoftTimeLimit"):
            app.send_task("spin", queue="default").result(PATIENCE)
