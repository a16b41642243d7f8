"""What an application does around each job."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date, timedelta
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from leveret._tasks.middleware import ended_queue
from leveret.testing import Engine

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_MIDDLEWARE = """
import leveret
from leveret._tasks.middleware import ended_queue

class Rows(leveret.Middleware):
    def ended(self, job): ...

middleware = [lambda job: None, leveret.Middleware(), Rows()]
if __name__ == "__main__":
    print(ended_queue(middleware))
"""


@pytest.mark.parametrize(
    ("file", "packages", "program", "imported"),
    [
        ("shop.py", [], ["shop.py"], "shop"),
        ("shop.py", [], ["-m", "shop"], "shop"),
        ("shop/jobs/rows.py", ["shop", "shop/jobs"], ["shop/jobs/rows.py"], "shop.jobs.rows"),
        ("shop/jobs/rows.py", ["shop", "shop/jobs"], ["-m", "shop.jobs.rows"], "shop.jobs.rows"),
        ("shop/__main__.py", ["shop"], ["-m", "shop"], "shop.__main__"),
        ("src/shop.py", [], ["src/shop.py"], "src.shop"),
    ],
)
def test_the_queue_of_ends_is_the_same_however_a_program_is_started(
    tmp_path: Path, file: str, packages: list[str], program: list[str], imported: str
) -> None:
    """A program that sends jobs finds the queue that a worker of the application reads."""
    path = tmp_path / file
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(_MIDDLEWARE)
    for package in packages:
        (tmp_path / package / "__init__.py").touch()

    def run(*words: str) -> str:
        ran = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, check=True)
        return ran.stdout.strip()

    worker = f"import {imported} as m, leveret._tasks.middleware as f; print(f.ended_queue(m.middleware))"
    assert run(*program) == "leveret.ended.shop"
    assert run("-c", worker) == "leveret.ended.shop"


def test_no_queue_of_ends_without_a_method_for_them() -> None:
    """Applications that do not ask for it cost nothing."""

    def around(_job: Any) -> Any: ...

    assert ended_queue([around, leveret.Middleware()]) is None
    assert ended_queue([]) is None


def test_the_queue_of_ends_has_a_valid_name_in_every_alphabet() -> None:
    """Modules may have names that no queue can have."""

    class Rows(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None: ...

    Rows.__module__ = "täglich"
    assert ended_queue([Rows()]) == "leveret.ended.t-e4glich"


@pytest.fixture
def app_of_threads() -> Iterator[leveret.App]:
    """An app whose jobs run on threads, in real time."""
    with leveret.App("memory://middleware") as app:
        yield app


class Tenant(leveret.Middleware):
    """Notes what happens around each job."""

    def __init__(self) -> None:
        self.seen: list[Any] = []

    @contextmanager
    def running(self, job: leveret.CurrentJob) -> Iterator[None]:
        """Note the job before and after."""
        self.seen.append((job.task, job.args, job.kwargs, job.headers))
        try:
            yield
        except Exception as error:
            self.seen.append(repr(error))
            raise
        self.seen.append(job.result)


def test_running_surrounds_functions_and_coroutines() -> None:
    """It sees the arguments as the handler gets them, then the result or the exception."""
    tenant = Tenant()
    app = leveret.App(middleware=[tenant])

    @app.task
    def add(day: date, *, days: int = 1) -> date:
        return day + timedelta(days)

    @app.task(max_retries=0)
    async def fail(text: str) -> None:
        raise ValueError(text)

    with Engine(app) as engine:
        add.send(date(2026, 1, 2), days=2)
        fail.send("no")
        engine.run_until_idle()
    assert tenant.seen == [
        ("add", (date(2026, 1, 2),), {"days": 2}, {}),
        date(2026, 1, 4),
        ("fail", ("no",), {}, {}),
        "ValueError('no')",
    ]


def test_the_app_s_middleware_is_outside_the_task_s() -> None:
    """Functions and objects may be mixed."""
    seen: list[str] = []

    def noted(name: str) -> Any:
        @contextmanager
        def around(_job: leveret.CurrentJob) -> Iterator[None]:
            seen.append(f"+{name}")
            yield
            seen.append(f"-{name}")

        return around

    class Noted(leveret.Middleware):
        def running(self, job: leveret.CurrentJob) -> Any:
            return noted("object")(job)

    app = leveret.App(middleware=[noted("function"), Noted(), leveret.Middleware()])

    @app.task(middleware=[noted("task")])
    def work() -> None:
        seen.append("work")

    with Engine(app) as engine:
        work.send()
        engine.run_until_idle()
    assert seen == ["+function", "+object", "+task", "work", "-task", "-object", "-function"]


@pytest.mark.parametrize("after", [False, True])
def test_an_exception_in_running_is_a_failed_attempt(*, after: bool) -> None:
    """Before the handler it keeps it from running, after it the job is not done."""
    calls: list[int] = []

    class Lock(leveret.Middleware):
        @contextmanager
        def running(self, job: leveret.CurrentJob) -> Iterator[None]:
            if not after and job.retry_count == 0:
                raise leveret.RetryAfter(5)
            yield
            if after and job.retry_count == 0:
                raise ValueError("not stored")

    app = leveret.App(middleware=[Lock()])

    @app.task
    def work() -> int:
        calls.append(1)
        return len(calls)

    with Engine(app) as engine:
        job = work.send()
        assert engine.run_until_idle().retried == 1
        assert engine.advance(10).succeeded == 1
        assert job.result(0) == (2 if after else 1)


def test_mistakes_in_middleware_are_named() -> None:
    """A class instead of an object, and a generator instead of a context manager."""

    class Wrong(leveret.Middleware):
        def running(self, job: leveret.CurrentJob) -> Any:
            yield job

    app = leveret.App(middleware=[Wrong()])

    @app.task(max_retries=0)
    def work() -> None: ...

    with Engine(app) as engine:
        job = work.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match=r"Wrong\.running.*returned generator, not a context manager"):
            job.result(0)
    wrong: Any = Wrong
    app.middleware = (wrong,)
    with pytest.raises(TypeError, match=r"write Wrong\(\)"), Engine(app):
        pass


def test_current_job_outside_of_jobs() -> None:
    """Code that runs inside and outside of jobs asks with a default."""
    assert leveret.current_job(None) is None
    with pytest.raises(RuntimeError, match="current_job"):
        leveret.current_job()


def test_a_job_knows_its_arguments_without_middleware() -> None:
    """Also a coroutine, whose frame is gone by then."""
    app = leveret.App()

    @app.task
    def plain(*args: int, **kwargs: int) -> list[Any]:
        job = leveret.current_job()
        return [job.args == args, job.kwargs == kwargs, job.headers]

    @app.task
    async def coroutine(*args: int, **kwargs: int) -> list[Any]:
        job = leveret.current_job()
        return [job.args == args, job.kwargs == kwargs, job.headers]

    with Engine(app) as engine:
        jobs = [plain.send(1, 2, x=3), coroutine.send(1, 2, x=3), plain.send()]
        engine.run_until_idle()
        assert [job.result(0) for job in jobs] == [[True, True, {}]] * 3


def test_the_next_attempt_has_other_arguments() -> None:
    """In the types of the task; the attempts before it are counted as usual."""
    app = leveret.App()
    seen: list[Any] = []

    @app.task(max_retries=2)
    def build(day: date, *, run: int = 1) -> int:
        job = leveret.current_job()
        seen.append((day, run, job.retry_count, job.last_attempt))
        if not job.last_attempt:
            raise leveret.RetryAfter(5, build.args(day + timedelta(1), run=run + 1))
        return run

    @app.task
    async def later(run: int) -> int:
        if run < 3:
            raise leveret.RetryAfter(5, later.args(run + 1))
        return run

    with Engine(app) as engine:
        jobs = [build.send(date(2026, 1, 1)), later.send(1)]
        engine.advance(10)
        assert [job.result(0) for job in jobs] == [3, 3]
    assert seen == [
        (date(2026, 1, 1), 1, 0, False),
        (date(2026, 1, 2), 2, 1, False),
        (date(2026, 1, 3), 3, 2, True),
    ]


def test_an_attempt_that_is_not_charged() -> None:
    """It may be repeated more often than failures."""
    app = leveret.App()
    attempts: list[int] = []

    @app.task(max_retries=0)
    def wait() -> int:
        attempts.append(leveret.current_job().retry_count)
        if len(attempts) < 10:
            raise leveret.RetryAfter(1, charged=False)
        return len(attempts)

    with Engine(app) as engine:
        job = wait.send()
        engine.advance(10)
        assert job.result(0) == 10
    assert attempts == [0] * 10


def test_wrong_arguments_for_the_next_attempt_are_refused() -> None:
    """Those of another task, of a wrong type, and what is no arguments."""
    app = leveret.App()

    @app.task
    def other() -> None: ...

    @app.task(max_retries=0)
    def work(given: str) -> None:
        if given == "other":
            raise leveret.RetryAfter(1, other.args())
        wrong: Any = work
        if given == "queue":
            raise leveret.RetryAfter(1, work.options(queue="slow").args("again"))
        raise leveret.RetryAfter(1, work.args(wrong.args) if given == "type" else wrong)

    texts = {
        "other": 'arguments of "other"',
        "type": "given",
        "task": r"TASK\.args",
        "queue": "with other options, since a job keeps its queue",
    }
    with Engine(app) as engine:
        jobs = [work.send(given) for given in texts]
        engine.run_until_idle()
        for job, text in zip(jobs, texts.values(), strict=True):
            with pytest.raises(leveret.JobDead, match=text) as caught:
                job.result(0)
            assert "in work" in (caught.value.traceback or "")


def test_ended_hears_of_each_end_in_the_task_s_types() -> None:
    """All middleware hears of it, also if another one raises, and is asked again then."""
    heard: list[Any] = []

    class Rows(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            heard.append((job.task, job.state, job.args, job.result, type(job.failure).__name__))

    class Broken(leveret.Middleware):
        broken = True

        def ended(self, job: leveret.EndedJob) -> None:
            if self.broken:
                raise ConnectionError(job.id)

    broken = Broken()
    app = leveret.App(middleware=[broken, Rows()])

    @app.task(max_retries=0)
    def work(day: date, fail: str = "") -> date:
        if fail:
            raise ValueError(day)
        return day

    day = date(2026, 1, 2)
    with Engine(app) as engine:
        broken.broken = False
        work.send(day)
        work.send(day, "yes")
        late = work.options(expires=5, delay=10).send(day)
        cancelled = work.options(delay=10).send(day)
        cancelled.cancel()
        engine.advance(20)
        assert late.state() == "expired"
        assert sorted(heard) == [
            ("work", "cancelled", (day,), None, "JobCancelled"),
            ("work", "dead", (day, "yes"), None, "JobDead"),
            ("work", "expired", (day,), None, "JobExpired"),
            ("work", "succeeded", (day,), day, "NoneType"),
        ]
        heard.clear()
        broken.broken = True
        work.send(day)
        engine.run_until_idle()
        broken.broken = False
        engine.advance(10)
        assert [each[:2] for each in heard] == [("work", "succeeded")] * 2


def test_both_applications_hear_of_a_job_that_one_sends_and_the_other_runs() -> None:
    """The one that runs it has a row that says "started"."""
    heard: list[Any] = []

    def rows(package: str) -> leveret.Middleware:
        def ended(_self: Any, job: leveret.EndedJob) -> None:
            heard.append((package, job.task, job.state, job.args))

        made: leveret.Middleware = type("Rows", (leveret.Middleware,), {"ended": ended, "__module__": package})()
        return made

    mail = leveret.App(middleware=[rows("mail")])

    @mail.task(max_retries=0)
    def send(day: date) -> None:
        raise ConnectionError(day)

    with Engine(mail) as engine, leveret.App(mail.broker_url(), middleware=[rows("shop")]) as shop:

        @shop.task
        def note() -> None: ...

        shop.send_task("send", [date(2026, 1, 2)], queue="default")
        assert engine.run_until_idle().dead == 1
        assert heard == [("mail", "send", "dead", (date(2026, 1, 2),))]
        shop.worker().run_until_idle(60)
    assert [each[:3] for each in heard] == [("mail", "send", "dead"), ("shop", "send", "dead")]


def test_notices_of_ends_are_not_counted_as_jobs(app_of_threads: leveret.App) -> None:
    """Or tests that count jobs would fail as soon as an application keeps rows."""

    class Rows(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            if not heard:
                heard.append(job.id)
                raise ConnectionError(job.id)
            heard.append(job.id)

    heard: list[str] = []
    app = app_of_threads
    app.middleware = (Rows(),)

    @app.task
    def work() -> None: ...

    with Engine(app) as engine:
        work.send()
        assert engine.run_until_idle() == (1, 0, 0, 0, 0, 0)
        assert engine.advance(600) == (0, 0, 0, 0, 0, 0)
    assert len(heard) == 2
    work.send()
    assert app.worker().run_until_idle(60) == (1, 0, 0, 0, 0, 0)
    assert len(heard) == 3


def test_a_job_may_have_a_soft_limit_of_its_own(app_of_threads: leveret.App) -> None:
    """Inside the middleware, for functions and coroutines, instead of the task's."""
    app = app_of_threads

    @app.task(soft_limit=60, max_retries=0)
    def work() -> str:
        try:
            time.sleep(0.01)
            while True:
                pass
        except leveret.SoftTimeLimit:
            return "cleaned up"

    @app.task(max_retries=0)
    async def wait() -> str:
        try:
            await asyncio.sleep(60)
        finally:
            cleaned.append(True)
        return ""

    cleaned: list[bool] = []
    # Long enough for both to be where they are interrupted.
    jobs = [work.options(soft_limit=1).send(), wait.options(soft_limit=1).send()]
    app.worker().run_until_idle(60)
    assert jobs[0].result(0) == "cleaned up"
    with pytest.raises(leveret.JobDead, match="SoftTimeLimit"):
        jobs[1].result(0)
    assert cleaned == [True]


def test_annotations_that_were_never_true() -> None:
    """With typed=False values arrive as they were sent, whatever the annotation says."""
    app = leveret.App(defaults={"typed": False})

    @app.task
    def kinds(one: int, *more: str) -> int:
        wrong: Any = [type(each).__name__ for each in (one, *more)]
        return wrong  # type: ignore[no-any-return]

    given: Any = date(2026, 1, 2), timedelta(1), {1: (2, 3)}
    with Engine(app) as engine:
        job = kinds.send(*given)
        assert engine.sent()[0].args == given
        engine.run_until_idle()
        assert job.result(0) == ["date", "timedelta", "dict"]


def test_a_handler_sends_retries_of_itself_and_goes_on() -> None:
    """Each of them counts as the next attempt."""
    app = leveret.App()

    @app.task(max_retries=2)
    def deliver(*targets: str) -> int:
        job = leveret.current_job()
        counts.append((targets, job.retry_count))
        if len(targets) > 1:
            for target in targets:
                deliver.options(retry_count=job.retry_count + 1).send(target)
        return len(targets)

    counts: list[Any] = []
    with Engine(app) as engine:
        deliver.send("a", "b")
        assert engine.run_until_idle().succeeded == 3
    assert counts == [(("a", "b"), 0), (("a",), 1), (("b",), 1)]


def test_ended_runs_with_what_the_lifespan_has_set() -> None:
    """Context variables of the lifespan are there in running and in ended."""
    heard: list[str] = []
    database: ContextVar[str] = ContextVar("database")

    class Rows(leveret.Middleware):
        @contextmanager
        def running(self, job: leveret.CurrentJob) -> Iterator[None]:
            heard.append(f"{database.get()} runs {job.task}")
            yield

        def ended(self, job: leveret.EndedJob) -> None:
            heard.append(f"{database.get()} has {job.task}")

    @contextmanager
    def connected(_app: leveret.App) -> Iterator[None]:
        database.set("main")
        yield

    app = leveret.App(lifespan=connected, middleware=[Rows()])

    @app.task
    async def work() -> None: ...

    with Engine(app) as engine:
        work.send()
        engine.run_until_idle()
    assert heard == ["main runs work", "main has work"]


def test_a_failing_end_holds_up_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Jobs that ended together are told together; from the first failure on, each goes on by itself."""
    monkeypatch.setattr(
        "leveret._handlers.ended_hooks._LONGEST", 3600.0
    )  # otherwise a busy machine splits the notice earlier
    heard: list[int] = []

    class Ends(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            heard.append(job.args[0])
            tenant.set(f"of {job.args[0]}")
            if job.args[0] == 3:
                raise ConnectionError(job.id)
            if job.args[0] == 5:
                raise leveret.Reject(job.id)

    tenant: ContextVar[str] = ContextVar("tenant", default="")
    app = leveret.App(middleware=[Ends()])

    @app.task
    def work(n: int) -> int:
        return n

    with Engine(app) as engine:
        work.send_many((n,) for n in range(8))
        engine.run_until_idle()
        assert heard == [0, 1, 2, 3, 3, 4, 5, 6, 7]
        engine.advance(10 * 3600)
        assert heard[9:] == [3] * 30
        assert tenant.get() == ""


@pytest.mark.parametrize("longest", [0.0, 3600.0])
def test_each_end_is_told_once_in_a_context_of_its_own(longest: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """When the time for a notice is over, its other jobs go on as notices of their own."""
    monkeypatch.setattr("leveret._handlers.ended_hooks._LONGEST", longest)
    tenant: ContextVar[str] = ContextVar("tenant", default="")
    heard: list[tuple[Any, ...]] = []
    notices: set[str] = set()

    class Ends(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            heard.append((job.id, job.args, job.kwargs, job.headers, job.result, tenant.get()))
            notices.add(leveret.current_job().id)
            tenant.set(job.id)

    app = leveret.App(middleware=[Ends()])

    @app.task
    def weekday(day: date) -> int:
        return day.weekday()

    days = [date(2026, 1, 5 + n) for n in range(4)]
    with Engine(app) as engine:
        jobs = weekday.send_many((day,) for day in days)
        engine.run_until_idle()
    assert heard == [(jobs[n].id, (day,), {}, {}, n, "") for n, day in enumerate(days)]
    assert len(notices) == (1 if longest else 4)


@pytest.mark.parametrize("value", [object(), {1: 0, "1": 0}, ["x" * 2**21] * 32], ids=["object", "keys", "large"])
def test_ended_does_not_fail_a_job_for_a_result_that_is_ignored(value: Any) -> None:
    heard: list[tuple[str, Any]] = []

    class Ends(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            heard.append((job.state, job.result))

    app = leveret.App(middleware=[Ends()])

    @app.task
    def plain() -> Any:
        return value

    @app.task
    async def waiting() -> Any:
        return value

    with Engine(app) as engine:
        for ignored in (True, False):
            plain.options(ignore_result=ignored).send()
            waiting.options(ignore_result=ignored).send()
            engine.run_until_idle()
    assert heard == [("succeeded", None)] * 2 + [("dead", None)] * 2
