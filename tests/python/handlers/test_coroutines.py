"""Coroutine tasks: none of them can take the loop from the others, nor hold a worker that stops."""

from __future__ import annotations

import asyncio
import functools
import os
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import leveret
import pytest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


@pytest.fixture
def app(request: pytest.FixtureRequest) -> Iterator[leveret.App]:
    with leveret.App(f"memory://{request.node.name}") as made:
        yield made


def test_what_ends_an_event_loop_ends_one_job(app: leveret.App) -> None:
    async def exits() -> None:
        sys.exit(2)

    @app.task(max_retries=0)
    async def bad() -> None:
        await asyncio.wait_for(exits(), 60)

    @app.task
    async def stops() -> None:
        asyncio.get_running_loop().stop()

    @app.task
    async def good() -> int:
        return 1

    with app.worker():
        with pytest.raises(leveret.JobDead, match="SystemExit: 2"):
            bad.send().result(60)
        stops.send().result(60)
        assert good.send().result(60) == 1


def test_a_result_whose_error_cannot_be_told_costs_its_job_alone(app: leveret.App) -> None:
    class Odd:
        def __iter__(self) -> Iterator[int]:
            raise TypeError("\ud800")

        __str__ = __repr__ = __iter__  # type: ignore[assignment]

    @app.task(max_retries=0)
    async def odd() -> Any:
        return Odd()

    @app.task
    async def good() -> int:
        return 1

    with app.worker(concurrency=1):
        for _ in range(3):
            with pytest.raises(leveret.JobDead):
                odd.send().result(60)
        assert good.send().result(60) == 1


def test_a_coroutine_that_blocks_does_not_hold_a_worker_that_stops(app: leveret.App) -> None:
    ran: list[int] = []
    blocked, release = threading.Event(), threading.Event()

    @app.task(ignore_result=True)
    async def wait(n: int) -> None:
        ran.append(n)
        blocked.set()
        release.wait()

    worker = app.worker(threads=2, concurrency=1)
    worker.start()
    for n in range(2):
        wait.send(n)
    assert blocked.wait(60)
    worker.stop(grace=0.1)
    release.set()
    app.worker().run_until_idle(60)
    # Either job may get the room first, and runs twice. The one that waited was the next worker's alone.
    assert sorted(ran) == sorted([0, 1, ran[0]])


def test_who_ends_early_because_the_worker_stops_is_not_charged(app: leveret.App) -> None:
    started, enough = threading.Event(), threading.Event()

    @app.task(max_retries=0)
    def crawl() -> int:
        started.set()
        while not enough.wait(0.001):
            if leveret.current_job().stopping:
                raise leveret.RetryAfter(0)
        return leveret.current_job().retry_count

    job = crawl.send()
    for _ in range(2):
        with app.worker():
            assert started.wait(60)
            started.clear()
    enough.set()
    with app.worker():
        assert job.result(60) == 0


def test_a_function_whose_work_nobody_did_has_not_succeeded(app: leveret.App, caplog: pytest.LogCaptureFixture) -> None:
    def logged(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def wrapper(*args: Any) -> Any:
            made = function(*args)
            made.close()  # or Python warns that nobody awaited it
            return made

        return wrapper

    @app.task(ignore_result=True)
    @logged
    async def notify() -> None: ...

    @app.task(ignore_result=True)
    def rows() -> Iterator[int]:
        yield 1

    notify.send()
    rows.send()
    assert app.worker().run_until_idle(60).dead == 2
    assert "the function returned a coroutine; define it with" in caplog.text
    assert "the function is a generator, which workers cannot run" in caplog.text


@pytest.mark.parametrize(
    "body",
    [
        "app.worker().start(); report.send(); started.wait()",
        "[threading.Thread(target=send, daemon=True).start() for _ in range(4)]; started.wait()",
        "threading.Thread(target=wait, daemon=True).start(); started.wait()",
    ],
    ids=["a handler runs", "threads send", "a thread waits"],
)
def test_a_program_may_end_meanwhile(body: str) -> None:
    program = f"""
import leveret, threading
app = leveret.App("memory://end")
started = threading.Event()
@app.task(ignore_result=True)
def report():
    started.set()
    while True: pass
@app.task(ignore_result=True)
def nothing(): pass
def send():
    try:
        while True:
            nothing.send()
            started.set()
    except leveret.Closed: pass
def wait():
    job = app.task(lambda: None, name="f").send()
    started.set()
    try: job.result()
    except leveret.Closed: pass
{body}
"""
    for _ in range(4):
        done = subprocess.run(
            [sys.executable, "-c", program], env=os.environ, capture_output=True, timeout=120, check=False
        )
        assert (done.returncode, done.stderr) == (0, b"")
