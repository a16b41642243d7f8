"""Async middleware and lifespans, around plain and coroutine tasks, in workers and in the test kit."""

from __future__ import annotations

import asyncio
import logging
import queue
import threading
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar

import anyio
import leveret
import pytest
from leveret.testing import Engine

tenant = ContextVar("tenant")


@pytest.fixture
def url(request):
    return f"memory://{abs(hash(request.node.name))}"


def declare(app, kind, function, **settings):
    """Make a function without arguments a task of this kind."""

    async def coroutine():
        return function()

    def plain():
        return function()

    return app.task(name="work", **settings)(coroutine if kind == "coroutine" else plain)


kinds = pytest.mark.parametrize("kind", ["plain", "coroutine"])


@kinds
@pytest.mark.parametrize("runner", ["worker", "engine", "eager"])
def test_all_methods_and_the_lifespan_share_an_event_loop(url, kind, runner):
    seen = queue.SimpleQueue()

    async def note(what):
        await asyncio.sleep(0)
        seen.put((what, asyncio.get_running_loop()))

    @asynccontextmanager
    async def lifespan(_app):
        async with anyio.create_task_group():
            await note("lifespan")
            yield

    class Service(leveret.Middleware):
        async def sending(self, job):
            await note("sending")
            job.headers["tenant"] = tenant.get()

        @asynccontextmanager
        async def running(self, job):
            async with anyio.create_task_group():
                token = tenant.set(job.headers["tenant"].upper())
                yield
                tenant.reset(token)
            await note(f"ran {job.result}")

        async def ended(self, job):
            await note(f"{job.state} {job.result}")

    app = leveret.App(url, lifespan=lifespan, middleware=[Service()])
    work = declare(app, kind, tenant.get)
    with app.worker() if runner == "worker" else Engine(app, eager=runner == "eager") as running:
        token = tenant.set("north")
        work.send()
        tenant.reset(token)
        if runner == "engine":
            running.run_until_idle()
        steps, loops = zip(*(seen.get(timeout=60) for _ in range(4)), strict=True)
    assert steps == ("lifespan", "sending", "ran NORTH", "succeeded NORTH")
    assert len(set(loops)) == 1


@kinds
@pytest.mark.parametrize("error", [KeyError("no"), leveret.Reject("no"), SystemExit("no")])
def test_running_gets_the_exception_and_may_suppress_it(url, kind, error):
    seen = []

    @contextmanager
    def outer(_job):
        try:
            yield
        finally:
            seen.append(tenant.get("unset"))

    @asynccontextmanager
    async def inner(job):
        token = tenant.set("north")
        try:
            yield
        except BaseException as raised:
            seen.append((raised is error, tenant.get()))
            if not job.headers:
                raise
        finally:
            tenant.reset(token)

    def fail():
        tenant.set("south")
        raise error

    app = leveret.App(url, middleware=[outer, inner])
    work = declare(app, kind, fail, max_retries=0)
    with Engine(app) as engine:
        dead, forgiven = work.send(), work.options(headers={"forgive": True}).send()
        engine.run_until_idle()
        assert (dead.state(), forgiven.result(0)) == ("dead", None)
    assert seen == [(True, "south"), "unset"] * 2


@kinds
def test_running_may_put_a_job_off(url, kind):
    free = iter([False, True])

    @asynccontextmanager
    async def lock(_job):
        if not next(free):
            raise leveret.RetryAfter(5, charged=False)
        yield

    app = leveret.App(url, middleware=[lock])
    work = declare(app, kind, lambda: 1, max_retries=0)
    with Engine(app) as engine:
        job = work.send()
        assert engine.run_until_idle().succeeded == 0
        engine.advance(6)
        assert job.result(0) == 1


def test_a_timeout_does_not_leave_running_before_a_plain_handler_has_returned(url):
    steps = []
    expired = threading.Event()

    @asynccontextmanager
    async def hurry(_job):
        try:
            async with asyncio.timeout(0):
                asyncio.get_running_loop().call_later(0.01, expired.set)
                yield
        finally:
            steps.append("left")

    app = leveret.App(url, middleware=[hurry])
    work = declare(app, "plain", lambda: steps.append(expired.wait(60)), max_retries=0)
    with Engine(app) as engine:
        job = work.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match="TimeoutError"):
            job.result(0)
    assert steps == [True, "left"]


def test_an_async_ended_that_raises_is_tried_again(url):
    failures, seen = [ConnectionError()], []

    class Rows(leveret.Middleware):
        async def ended(self, job):
            if job.args == (1,) and failures:
                raise failures.pop()
            seen.append(job.result)

    app = leveret.App(url, middleware=[Rows()])

    @app.task
    def work(number: int) -> int:
        return number

    with Engine(app) as engine:
        work.send_many([(0,), (1,), (2,)])
        engine.advance(600)
    assert sorted(seen) == [0, 1, 2]


class _Loops(leveret.Middleware):
    def __init__(self):
        self.loops = []

    async def sending(self, job):
        self.loops.append(asyncio.get_running_loop())
        if job.headers.get("refuse"):
            raise PermissionError("not allowed")
        job.headers["parent"] = getattr(leveret.current_job(None), "task", None)


@pytest.mark.parametrize("eager", [False, True])
def test_sending_runs_on_the_loop_of_a_coroutine_that_sends(url, eager):
    middleware = _Loops()
    app = leveret.App(url, middleware=[middleware])
    work = declare(app, "plain", lambda: 1)

    async def view():
        await work.send_async()
        await work.send_many_async([(), ()])
        with pytest.raises(PermissionError):
            await work.options(headers={"refuse": True}).send_async()
        return asyncio.get_running_loop()

    with Engine(app, eager=eager) as engine:
        loop = asyncio.run(view())
        assert [job.headers for job in engine.sent()] == [{"parent": None}] * 3
    assert middleware.loops == [loop] * 4


def test_sending_keeps_one_loop_in_a_program_without_any(url):
    middleware = _Loops()
    with leveret.App(url, middleware=[middleware]) as app:
        work = declare(app, "plain", lambda: 1)
        work.send()
        work.send_many([()])
        with pytest.raises(PermissionError):
            work.options(headers={"refuse": True}).send()
    assert middleware.loops == [middleware.loops[0]] * 3


@kinds
@pytest.mark.filterwarnings("ignore:sending waits for the broker")
def test_sending_sees_the_job_whose_handler_sends(url, kind):
    app = leveret.App(url, middleware=[_Loops()])

    @app.task
    def child() -> None: ...

    work = declare(app, kind, lambda: child.send().id)
    with Engine(app) as engine:
        work.send()
        assert engine.run_until_idle().succeeded == 2
        assert engine.sent(child)[0].headers == {"parent": "work"}


@pytest.mark.filterwarnings("ignore:sending waits for the broker")
def test_a_send_that_would_wait_for_its_own_loop_is_refused(url):
    class Again(leveret.Middleware):
        async def sending(self, _job):
            work.send()

    with leveret.App(url, middleware=[Again()]) as app:
        work = declare(app, "plain", lambda: 1)
        with pytest.raises(RuntimeError, match=r"use: await work\.send_async"):
            work.send()


def test_a_lifespan_whose_task_group_fails_is_logged_immediately(url):
    records = queue.SimpleQueue()
    handler = logging.Handler()
    handler.emit = records.put

    async def fail():
        raise ConnectionError

    @asynccontextmanager
    async def lifespan(_app):
        async with anyio.create_task_group() as group:
            group.start_soon(fail)
            yield

    app = leveret.App(url, lifespan=lifespan)
    declare(app, "plain", lambda: 1)
    logging.getLogger("leveret.worker").addHandler(handler)
    try:
        with pytest.raises(ExceptionGroup), Engine(app):
            record = records.get(timeout=60)
    finally:
        logging.getLogger("leveret.worker").removeHandler(handler)
    assert record.event == "lifespan_ended"
    assert isinstance(record.exc_info[1].exceptions[0], ConnectionError)


def test_a_plain_ended_that_returns_a_coroutine_is_awaited(url):
    seen = []

    async def note(job):
        seen.append(job.result)

    class Audit(leveret.Middleware):
        def ended(self, job):
            return note(job)

    app = leveret.App(url, middleware=[Audit()])
    task = app.task(name="seven")(lambda: 7)
    with Engine(app) as engine:
        task.send()
        engine.run_until_idle()
    assert seen == [7]
