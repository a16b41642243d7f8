"""Soft time limits of handlers."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import subprocess
import sys
import threading
import time
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from leveret._handlers import interrupts as limits
from leveret._handlers.interrupts import limited

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_names = itertools.count()


@pytest.fixture
def app() -> Iterator[leveret.App]:
    """An app on a broker of its own in this process."""
    with leveret.App(f"memory://limits-{next(_names)}") as opened:
        yield opened


def spin() -> None:
    """Run Python code for ever."""
    while True:
        pass


def test_a_handler_that_runs_too_long_is_interrupted_and_may_end_in_its_own_way(app: leveret.App) -> None:
    # Long enough for the handler to be where it catches the interrupt.
    @app.task(soft_limit=1, max_retries=0)
    def tidy() -> str:
        try:
            spin()
        except leveret.SoftTimeLimit:
            return "tidied up"

    @app.task(soft_limit=0.05, max_retries=0)
    def late() -> None:
        spin()

    jobs: list[Any] = [tidy.send(), late.send()]
    app.worker().run_until_idle(30)
    assert jobs[0].result(0) == "tidied up"
    with pytest.raises(leveret.JobDead) as caught:
        jobs[1].result(0)
    assert (caught.value.type, caught.value.message) == (
        "leveret.errors.SoftTimeLimit",
        "the handler ran for longer than the task's soft_limit",
    )


def test_a_handler_that_takes_its_limit_for_an_items_error_is_interrupted_again(app: leveret.App) -> None:
    ends = threading.Event()

    @app.task(soft_limit=0.2, max_retries=0)
    def crawl() -> None:
        while not ends.is_set():
            with contextlib.suppress(Exception):
                spin()

    job = crawl.send()
    try:
        app.worker().run_until_idle(30)
    finally:
        ends.set()
    with pytest.raises(leveret.JobDead, match="SoftTimeLimit"):
        job.result(0)


def test_a_handler_may_end_in_its_own_way_by_except_exception_however_long_that_takes(app: leveret.App) -> None:
    @app.task(soft_limit=0.2, max_retries=0)
    def tidy() -> str:
        try:
            spin()
        except Exception as error:  # noqa: BLE001 - that is the point
            end = time.monotonic() + 2.5
            while time.monotonic() < end:
                with contextlib.suppress(KeyError):
                    {}["an error of its own"]
            return type(error).__name__
        return ""

    job = tidy.send()
    app.worker().run_until_idle(30)
    assert job.result(0) == "SoftTimeLimit"


def test_middleware_and_policies_see_an_ordinary_exception(app: leveret.App) -> None:
    seen: list[str] = []

    @contextlib.contextmanager
    def noted(_job: leveret.CurrentJob) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            seen.append(type(error).__name__)
            raise

    app.middleware = [noted]

    @app.task(soft_limit=0.2, retry_on=Exception, max_retries=1, backoff=0.001)
    def swallow() -> None:
        while True:
            with contextlib.suppress(Exception):
                spin()

    @app.task
    def busy() -> None:
        raise leveret.RetryAfter(3600)

    job = swallow.send()
    busy.send()
    app.worker().run_until_idle(30)
    assert sorted(seen) == ["RetryAfter", "SoftTimeLimit", "SoftTimeLimit"]
    with pytest.raises(leveret.JobDead) as caught:
        job.result(0)
    assert (caught.value.reason, caught.value.attempts) == ("exception", 2)


def test_a_coroutine_is_cancelled_where_it_awaits(app: leveret.App) -> None:
    seen: list[type[BaseException]] = []

    # Long enough for the coroutine to be where it awaits.
    @app.task(soft_limit=1, max_retries=0)
    async def late() -> None:
        try:
            await asyncio.Event().wait()
        except BaseException as error:
            seen.append(type(error))
            raise

    @app.task(soft_limit=30, max_retries=0)
    async def own() -> None:
        raise TimeoutError("of its own")

    first, second = late.send(), own.send()
    app.worker().run_until_idle(30)
    assert seen == [asyncio.CancelledError]
    with pytest.raises(leveret.JobDead, match="SoftTimeLimit"):
        first.result(0)
    with pytest.raises(leveret.JobDead, match="TimeoutError: of its own"):
        second.result(0)


def test_a_handler_on_a_thread_is_interrupted_if_its_job_is_cancelled_by_force(app: leveret.App) -> None:
    runs = threading.Event()
    seen: list[BaseException] = []

    @app.task
    def busy() -> None:
        try:
            runs.set()
            spin()
        except leveret.JobCancelled as error:
            seen.append(error)
            raise

    with app.worker():
        job = busy.send()
        assert runs.wait(30)
        job.cancel(terminate=True)
        with pytest.raises(leveret.JobCancelled):
            job.result(timeout=30)
    (error,) = seen
    assert isinstance(error, leveret.JobCancelled)
    assert (error.id, error.task) == (job.id, "busy")


def test_what_ends_in_time_is_left_alone_then_and_later() -> None:
    quick = limited(lambda n: n, 0.0005)
    missed = 0
    for n in range(3000):
        # Some end in the moment in which they are interrupted: the answer, or the error, and nothing afterwards.
        try:
            assert quick(n) == n
        except leveret.SoftTimeLimit:
            missed += 1
    assert missed < 3000
    done = threading.Event()
    done.wait(0.01)  # a stray one would be raised here


def test_an_interrupt_at_any_step_leaves_the_limits_of_others_in_order() -> None:
    def run() -> None:
        quick = limited(lambda: None, 0.00001)
        for _ in range(20_000):
            with contextlib.suppress(leveret.SoftTimeLimit):
                quick()

    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)  # so that many interrupts meet a handler that is about to begin or to end
    try:
        threads = [threading.Thread(target=run, daemon=True) for _ in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(240)
        assert not any(thread.is_alive() for thread in threads)
    finally:
        sys.setswitchinterval(usual)
    with pytest.raises(leveret.SoftTimeLimit):
        limited(spin, 0.05)()


def test_a_handler_that_is_leaving_is_not_interrupted_again(monkeypatch: pytest.MonkeyPatch) -> None:
    tries = []
    monkeypatch.setattr(limits, "interrupt", lambda *args: tries.append(args))
    watch, entry = limits._Watch(), limits._Entry(0, None)  # noqa: SLF001 - without a thread
    watch._running.add(entry)  # noqa: SLF001
    entry.raised.acquire()  # as `leave` does. Releasing it from outside could end the watching thread
    watch._interrupt(entry)  # noqa: SLF001
    assert (tries, entry.raised.locked()) == ([], True)


def test_a_watch_whose_thread_could_not_be_started_is_started_by_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "_watch", limits._Watch())  # noqa: SLF001 - one whose thread has not been started
    with monkeypatch.context() as failing:

        def start(_thread: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        failing.setattr(threading.Thread, "start", start)
        with pytest.raises(RuntimeError, match="new thread"):
            limited(spin, 0.05)()
    with pytest.raises(leveret.SoftTimeLimit):
        limited(spin, 0.05)()


def test_the_soonest_limit_comes_first() -> None:
    order: list[str] = []
    over = threading.Event()

    def spin_until_over() -> None:
        while not over.is_set():
            pass

    def run(name: str, what: Callable[[], None], seconds: float) -> None:
        try:
            limited(what, seconds)()
        except leveret.SoftTimeLimit:
            order.append(name)

    late = threading.Thread(target=run, args=("late", spin_until_over, 3_600))
    soon = threading.Thread(target=run, args=("soon", spin, 0.05), daemon=True)
    late.start()
    soon.start()
    soon.join(120)
    over.set()
    late.join()
    assert order == ["soon"]
    run("late", spin, 0.05)
    assert order == ["soon", "late"], "what has ended holds up nobody"


TRACED_AFTER_A_LIMIT = """
import contextlib, sys, leveret
app = leveret.App("memory://")

@app.task(soft_limit=0.05, max_retries=0)
def spin():
    while True:
        pass

with app, app.worker(threads=1), contextlib.suppress(leveret.JobDead):
    spin.send().result(60)
sys.settrace(lambda *_: None)
(lambda: None)()
"""


def test_a_traced_thread_goes_on_after_a_handler_was_interrupted() -> None:
    subprocess.run([sys.executable, "-c", TRACED_AFTER_A_LIMIT], check=True, timeout=120)
