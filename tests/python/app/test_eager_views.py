"""Eager jobs that other threads send: the views of FastAPI, and threads of handlers."""

from __future__ import annotations

import asyncio
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import timedelta

import httpx
import leveret
import pytest
from fastapi import BackgroundTasks, FastAPI
from fastapi.testclient import TestClient
from leveret.testing import Engine

PATIENCE = 120
PATHS = ("/plain", "/async", "/many", "/later")


class Shop:
    """An app with a plain and an async task, and each kind of view that sends their jobs."""

    def __init__(self, task):
        self.app = app = leveret.App()
        self.api = api = FastAPI()
        self.ran = ran = []

        @app.task
        def plain(name: str) -> str:
            ran.append(name)
            if name.startswith("broken"):
                raise ValueError(name)
            return f"Hello {name}"

        @app.task
        async def coroutine(name: str) -> str:
            await asyncio.sleep(0)
            return plain(name)

        self.welcome = welcome = app.tasks[task]

        @api.post("/plain")
        def plain_view(name: str) -> str:
            return welcome.send(name).result(PATIENCE)

        @api.post("/async")
        async def async_view(name: str) -> str:
            return await (await welcome.send_async(name))

        @api.post("/many")
        async def many_view(name: str) -> str:
            return await (await welcome.send_many_async([(name,)]))[0]

        @api.post("/later")
        def later_view(name: str, after: BackgroundTasks) -> str:
            after.add_task(welcome.options(delay=3600).send, name)
            return f"Hello {name}"


@pytest.fixture(params=["plain", "coroutine"])
def shop(request):
    return Shop(request.param)


@pytest.mark.parametrize("path", PATHS)
def test_a_view_runs_its_job_and_gets_its_error(shop, path):
    with Engine(shop.app, eager=True), TestClient(shop.api) as client:
        assert client.post(path, params={"name": "Ann"}).json() == "Hello Ann"
        assert shop.ran == ["Ann"]
        with pytest.raises(ValueError, match="broken"):
            client.post(path, params={"name": "broken"})
        assert shop.welcome.send("Bob").result(0) == "Hello Bob"


def test_of_many_requests_at_the_same_time_each_gets_the_outcome_of_its_own_job(shop):
    asked = [(path, f"{kind} {path} {n}") for n in range(8) for path in PATHS for kind in ("broken", "good")]

    async def ask():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(shop.api), base_url="http://shop") as client:
            posts = (client.post(path, params={"name": name}) for path, name in asked)
            return await asyncio.gather(*posts, return_exceptions=True)

    with Engine(shop.app, eager=True):
        answers = asyncio.run(ask())
    assert [repr(each) if isinstance(each, Exception) else each.json() for each in answers] == [
        repr(ValueError(name)) if name.startswith("broken") else f"Hello {name}" for _, name in asked
    ]
    assert sorted(shop.ran) == sorted(name for _, name in asked)


def test_a_job_runs_on_the_thread_that_sends_it_and_may_ask_the_engine():
    app = leveret.App()

    @app.task
    def where() -> tuple[int, int, int]:
        return threading.get_ident(), engine.now.year, len(engine.sent())

    with Engine(app, eager=True) as engine, ThreadPoolExecutor(1) as views:
        thread = views.submit(threading.get_ident).result()
        assert views.submit(where.send).result(PATIENCE).result(0) == (thread, engine.now.year, 1)


def test_a_handler_may_wait_for_threads_that_send(shop):
    def attempt(name):
        try:
            return shop.welcome.send(name).result(0)
        except ValueError as error:
            return str(error)

    @shop.app.task
    def plain_parent() -> list[str]:
        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(attempt, ["Ann", "broken"]))

    @shop.app.task
    async def async_parent() -> list[str]:
        return [await asyncio.to_thread(attempt, name) for name in ("Ann", "broken")]

    with Engine(shop.app, eager=True):
        for parent in (plain_parent, async_parent):
            assert parent.send().result(0) == ["Hello Ann", "broken"]


def test_a_coroutine_gets_the_results_and_errors_of_the_jobs_that_it_sends(shop):
    @shop.app.task
    async def parent() -> list[str]:
        job = await shop.welcome.options(delay=60).send_async("Ann")
        with pytest.raises(ValueError, match="broken"):
            await shop.welcome.send_async("broken")
        return [await job]

    with Engine(shop.app, eager=True):
        assert parent.send().result(0) == ["Hello Ann"]


def test_the_error_of_a_job_that_cannot_run_inside_its_send_is_raised_by_the_outer_send(shop):
    @shop.app.task
    async def blocking() -> None:
        shop.welcome.options(delay=60).send("broken")

    @shop.app.task(ordered=True, key="key")
    def in_order(key: str, depth: int) -> None:
        if depth:
            raise ValueError("broken")
        in_order.send(key, 1)

    with Engine(shop.app, eager=True):
        for send in (blocking.send, lambda: in_order.send("a", 0)):
            with pytest.raises(ValueError, match="broken"):
                send()


def test_no_send_raises_the_error_of_an_earlier_job(shop):
    with Engine(shop.app, eager=True):
        shop.app.pause("default")
        job = shop.welcome.send("broken")
        shop.app.resume("default")
        assert shop.welcome.send("Ann").result(0) == "Hello Ann"
        assert job.state() == "dead"


def test_coroutines_of_one_send_run_one_after_another():
    app = leveret.App()
    steps = []

    @app.task
    async def step(n: int) -> None:
        steps.append(n)
        await asyncio.sleep(0.001)
        steps.append(n)

    with Engine(app, eager=True):
        step.send_many([(1,), (2,), (3,)])
    assert steps == [1, 1, 2, 2, 3, 3]


def test_many_jobs_with_idempotency_keys_run_in_their_send():
    app = leveret.App()

    @app.task(idempotency_key="n")
    def invert(n: int) -> float:
        return 1 / n

    with Engine(app, eager=True):
        assert list(invert.send_many([(1,), (2,), (1,)]).results(0)) == [1, 0.5, 1]
        with pytest.raises(ZeroDivisionError) as caught:
            invert.send_many([(4,), (0,)])
    assert traceback.extract_tb(caught.value.__traceback__)[-1].name == "invert"


def test_jobs_stay_eager_after_a_lifespan_has_closed_the_app(shop):
    @asynccontextmanager
    async def lifespan(_api):
        with shop.app:
            yield
            shop.app.close()

    shop.api.router.lifespan_context = lifespan
    with Engine(shop.app, eager=True):
        for name in ("Ann", "Bob"):
            with TestClient(shop.api) as client:
                client.post("/later", params={"name": name})
    assert shop.ran == ["Ann", "Bob"]


def test_the_clock_moves_to_the_retry_that_a_handler_asks_for():
    app = leveret.App()

    @app.task
    def wait_for_opening() -> None:
        if engine.now < opens:
            raise leveret.RetryAfter(60, charged=False)

    with Engine(app, eager=True) as engine:
        opens = engine.now + timedelta(minutes=5)
        assert wait_for_opening.send().state() == "succeeded"
        assert engine.now == opens


@pytest.mark.parametrize(("eager", "delay"), [(True, 60), (True, 0), (False, 0)])
def test_a_job_that_asks_for_retries_without_end_fails_the_test(eager, delay, monkeypatch):
    monkeypatch.setattr("leveret._testing.runs.MOST_RETRIES", 50)
    app = leveret.App()
    attempts = []

    @app.task
    def poll() -> None:
        attempts.append(1)
        raise leveret.RetryAfter(delay, charged=False)

    with Engine(app, eager=eager) as engine, pytest.raises(RuntimeError, match='"poll" has asked for 50 retries'):  # noqa: PT012
        poll.send()
        engine.run_until_idle()
    assert len(attempts) == 51


@pytest.mark.parametrize("eager", [True, False])
def test_jobs_that_the_engine_cannot_run_are_named_once(eager):
    app = leveret.App()

    @app.native
    def resize() -> None: ...

    @app.task
    def mail() -> None: ...

    with Engine(app, eager=eager) as engine:
        for sender, remedy in (
            (resize, r'"resize".*plugins=\['),
            (mail.options(queue="other", priority="high"), r'"mail".*"other".*queues=\['),
            (app.task(name="late")(lambda: None), '"late".*before the engine starts'),
        ):
            with pytest.warns(RuntimeWarning, match=remedy) as warned:  # noqa: PT031
                sender.send()
                sender.send()
                engine.run_until_idle()
            assert [each.filename for each in warned] == [__file__]
    with Engine(app, eager=eager, queues=["default"]) as engine:  # the test has chosen, so nothing warns
        resize.send()
        engine.run_until_idle()


def test_a_job_that_dies_without_a_python_exception_raises_in_its_send(demo_plugin):
    app = leveret.App()

    @app.task
    def unwritable() -> object:
        return object()

    with Engine(app, eager=True, plugins=[demo_plugin]):
        for send, reason in ((unwritable.send, "bad_result"), (lambda: app.send_task("work", ["x"]), "bad_arguments")):
            with pytest.raises(leveret.JobDead) as caught:
                send()
            assert caught.value.reason == reason


def test_each_of_many_messages_runs_the_jobs_that_it_sends_before_the_next_starts():
    shop = Shop("plain")

    @shop.app.task(idempotency_key="n")  # each job is a message
    def parent(n: int) -> str:
        return shop.welcome.send(str(n)).result(0)

    with Engine(shop.app, eager=True):
        parent.send_many((n,) for n in range(1200))
    assert shop.ran == [str(n) for n in range(1200)]


def test_a_chain_of_coroutines_may_be_longer_than_the_threads_that_wait_for_it(monkeypatch):
    monkeypatch.setattr("leveret._testing.runs._MOST_THREADS", 3)
    app = leveret.App()

    @app.task
    async def count_down(n: int) -> int:
        return n and 1 + await (await count_down.send_async(n - 1))

    with Engine(app, eager=True):
        assert count_down.send(8).result(0) == 8
