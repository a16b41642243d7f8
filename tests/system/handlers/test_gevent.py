"""Programs on gevent: their handlers run as usual, and their calls yield while they wait for a server."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING
from urllib.parse import quote

import leveret
import pytest
from support.paths import ROOT
from support.processes import PATIENCE, Worker, until
from support.proxy import ProxyProcess

if TYPE_CHECKING:
    from pathlib import Path

    from support.postgresql_server import PostgresServer
    from support.rabbitmq_node import RabbitNode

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
    """A folder with gevent and gunicorn."""
    folder = tmp_path_factory.mktemp("packages")
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", folder, "gevent", "gunicorn"]
    install += ["--no-compile", "--constraint", ROOT / "tests/hosts/requirements.txt"]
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


@pytest.mark.parametrize("case", ["sends", "questions", "worker", "celery", "close", "killed", "few_threads"])
def test_calls_yield_while_they_wait(environment: dict[str, str], postgres: PostgresServer, case: str) -> None:
    run_case(case, postgres.new_url(), environment)


@pytest.mark.parametrize("case", ["sends", "questions", "celery", "close"])
def test_calls_yield_to_rabbitmq_too(
    environment: dict[str, str], node: RabbitNode, postgres: PostgresServer, case: str
) -> None:
    run_case(case, f"{node.url}?results={quote(postgres.new_url(), safe='/:')}", environment)


def run_case(case: str, url: str, environment: dict[str, str]) -> None:
    words = [sys.executable, ROOT / "tests/system/apps/green_calls.py", case, url]
    ran = subprocess.run(words, env=environment, timeout=PATIENCE, capture_output=True, text=True, check=False)
    assert (ran.returncode, "Traceback" in ran.stderr) == (0, False), ran.stderr


IN_A_JOB = """
from gevent import monkey; monkey.patch_all()
import gevent, leveret
app = leveret.App()

@app.task(max_retries=0)
def fan_out() -> list[int]:
    job, order = leveret.current_job(), []
    def send():
        order.append(0)
        app.send_task("mail", queue="mail")
        order.append(1)
    gevent.joinall([gevent.spawn(send), gevent.spawn(send)])
    return order + [step.get() for step in [gevent.spawn(job.step, str(n), abs, n) for n in (2, 3)]]

job = fan_out.send()
app.worker().run_until_idle()
print(job.result())
"""


def test_the_greenlets_of_a_job_send_side_by_side_and_store_steps(environment: dict[str, str]) -> None:
    assert printed(IN_A_JOB, environment) == "[0, 0, 1, 1, 2, 3]\n"


DURING_AN_IMPORT = """
from gevent import monkey; monkey.patch_all()
import gevent, leveret
new_lock, start_thread = monkey.get_original("_thread", ["allocate_lock", "start_new_thread"])
began, may_end = new_lock(), new_lock()
began.acquire(), may_end.acquire()
app = leveret.App()

@app.task(max_retries=0)
def fan_out() -> str:
    start_thread(__import__, ("slow",))
    began.acquire()
    waiting = gevent.spawn(__import__, "slow")
    timer = gevent.get_hub().loop.timer(0.2, ref=False)  # fires only if the loop goes on
    timer.start(may_end.release)
    name = waiting.get().__name__
    gevent.wait()
    return name

job = fan_out.send()
app.worker().run_until_idle()
print(job.result())
"""


def test_the_greenlets_of_a_job_wait_for_another_threads_import(environment: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "slow.py").write_text("from __main__ import began, may_end\nbegan.release()\nmay_end.acquire()")
    assert printed(DURING_AN_IMPORT, environment) == "slow\n"


SITE = """
import gevent, leveret
app = leveret.App(publish_deadline=600)
waiting = []

def site(environ, begin):
    begin("200 OK", [])
    if environ["PATH_INFO"] == "/waiting":  # by the threads that look up host names
        return [b"%d" % gevent.get_hub().threadpool.apply(len, [waiting])]
    waiting.append(1)
    job = app.send_task("mail", queue="mail")
    waiting.pop()
    return [job.id.encode()]
"""


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "locks-older-than-patches"])
def test_gunicorn_serves_others_while_requests_wait_for_a_silent_broker(
    environment: dict[str, str], postgres: PostgresServer, tmp_path: Path, options: list[str]
) -> None:
    (tmp_path / "web.py").write_text(SITE)
    with ExitStack() as stack:
        proxy = stack.enter_context(ProxyProcess(postgres.port))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        url = postgres.new_url().replace(f":{postgres.port}", f":{proxy.port}")
        words = [sys.executable, "-m", "gunicorn", "-k", "gevent", "-b", f"fd://{listener.fileno()}", *options]
        variables = environment | {"LEVERET_URL": url, "HOME": str(tmp_path)}
        server = subprocess.Popen([*words, "web:site"], env=variables, cwd=tmp_path, pass_fds=[listener.fileno()])
        stack.enter_context(server)
        stack.callback(server.terminate)

        def request(path: str) -> HTTPConnection:
            connection = stack.enter_context(closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)))
            connection.request("GET", path, headers={"Connection": "close"})
            return connection

        for _ in ("while it connects", "when it is connected"):
            proxy.tell("blackhole both")
            sends = [request("/send") for _ in range(40)]  # gevent's pool has ten threads
            until(lambda: request("/waiting").getresponse().read() == b"40", "all sends wait")
            proxy.tell("pass")
            answers = [each.getresponse() for each in sends]
            assert len({each.read() for each in answers if each.status == 200}) == 40
