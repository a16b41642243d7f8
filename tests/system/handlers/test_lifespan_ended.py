"""A worker whose async lifespan has ended takes no more jobs."""

import runpy

import leveret
import pytest
from support.processes import PATIENCE, Worker

SERVICE = """
import asyncio, contextlib
import anyio, leveret

lost = asyncio.Event()

async def watch():
    await lost.wait()
    raise ConnectionError("the pool is gone")

@contextlib.asynccontextmanager
async def lifespan(app):
    async with anyio.create_task_group() as group:
        group.start_soon(watch)
        yield

app = leveret.App(lifespan=lifespan)

@app.task(max_retries=0)
async def lose() -> str:
    lost.set()
    async with asyncio.timeout(30):
        while not leveret.current_job().stopping:
            await asyncio.sleep(0.01)
    return "finished"
"""


@pytest.fixture
def service(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    (tmp_path / "service.py").write_text(SERVICE)
    names = runpy.run_path("service.py", run_name="service")
    with names["app"] as app:
        yield app, names["lose"]


def test_the_command_lets_running_jobs_finish_and_exits_with_an_error(service):
    _, lose = service
    with Worker("service:app") as worker:
        assert lose.send().result(PATIENCE) == "finished"
        worker.wait(expect=1)
        worker.wait_log("the pool is gone")


def test_a_worker_inside_a_program_leaves_later_jobs_waiting_and_its_stop_raises(service):
    app, lose = service
    worker = app.worker()
    worker.start()
    try:
        assert lose.send().result(PATIENCE) == "finished"
        later = lose.send()
    finally:
        with pytest.raises(ExceptionGroup):
            worker.stop()
    with pytest.raises(leveret.ResultTimeout):
        later.result(0)


def test_run_until_idle_raises_the_error_of_the_lifespan(service):
    app, lose = service
    job = lose.send()
    with pytest.raises(ExceptionGroup):
        app.worker().run_until_idle()
    assert job.result(0) == "finished"
