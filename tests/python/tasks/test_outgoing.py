"""What happens to a job before it is stored: middleware, headers, chosen ids, and the defaults of the app."""

from __future__ import annotations

import asyncio
import datetime as dt
import json
import subprocess
import sys
import uuid
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from leveret._tasks.middleware import Middleware, Outgoing
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path


_APP = leveret.App(f"memory://{uuid.uuid4()}")


@_APP.task
def _ADD(x: int) -> int:  # noqa: N802 - a constant of this module
    raise NotImplementedError


class Recorder(Middleware):
    """Notes each job, and does what it is told with it."""

    def __init__(self, name: str = "app", does: Callable[[Outgoing], object] = lambda _: None) -> None:
        self.name = name
        self.does = does
        self.seen: list[tuple[Any, ...]] = []

    def sending(self, job: Outgoing) -> None:
        self.seen.append((job.task, job.args, job.kwargs))
        job.headers.setdefault("by", []).append(self.name)
        self.does(job)


@pytest.fixture
def seen() -> Recorder:
    """Middleware of the app."""
    return Recorder()


@pytest.fixture
def app(seen: Recorder) -> Iterator[leveret.App]:
    """An app whose messages are recorded."""
    made = leveret.App(f"memory://{uuid.uuid4()}", middleware=[seen])
    connection_of(made)._capture = True  # noqa: SLF001 - as the test kit does
    with made:
        yield made


def lines(app: leveret.App) -> list[Any]:
    """Return the jobs that were stored since the last call."""
    return [json.loads(line) for *_, body in connection_of(app).client().take_captured() for line in body.splitlines()]


def messages(app: leveret.App) -> int:
    """Return the number of messages that were stored since the last call."""
    return len(connection_of(app).client().take_captured())


def test_each_way_of_sending_runs_middleware_once_a_job_in_order(app: leveret.App, seen: Recorder) -> None:
    own = Recorder("task")

    @app.task(middleware=[own])
    def add(x: int, y: int = 2) -> int:
        raise NotImplementedError

    @app.task(ordered=True, key="x")
    def one_by_one(x: int) -> int:
        raise NotImplementedError

    @app.task(unique_until="end")
    def unique(x: int) -> int:
        raise NotImplementedError

    async def from_a_loop() -> None:
        await add.send_async(3)
        await add.send_many_async([(4,)])

    add.send(1, y=5)
    add.send_many([(2,), add.args(2, y=6)])
    asyncio.run(from_a_loop())
    app.send_task("elsewhere", [7])
    one_by_one.send_many([(8,), (9,)])
    unique.send_many([(10,), (11,)])
    assert [(task, args) for task, args, _ in seen.seen] == [
        ("add", (1,)),
        ("add", (2,)),
        ("add", (2,)),
        ("add", (3,)),
        ("add", (4,)),
        ("elsewhere", (7,)),
        ("one_by_one", (8,)),
        ("one_by_one", (9,)),
        ("unique", (10,)),
        ("unique", (11,)),
    ]
    assert len(own.seen) == 5
    stored = lines(app)
    assert len(stored) == 10
    assert [job["headers"] for job in stored if job["task"] == "add"] == [{"by": ["app", "task"]}] * 5


def test_middleware_that_raises_fails_the_send_and_nothing_is_stored(app: leveret.App, seen: Recorder) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    def refuse(job: Outgoing) -> None:
        if job.args[0] == 2:
            raise LookupError("no tenant")

    seen.does = refuse
    with pytest.raises(LookupError, match="no tenant"):
        add.send(2)
    with pytest.raises(LookupError, match="no tenant"):
        asyncio.run(add.send_async(2))
    assert lines(app) == []
    with pytest.raises(leveret.SendManyError, match=r"cannot send job 1 .* no tenant") as failed:
        add.send_many([(1,), (2,), (3,)])
    assert isinstance(failed.value.__cause__, LookupError)
    assert [job["args"] for job in lines(app)] == [[1]]
    with pytest.raises(leveret.SendManyError, match=r"cannot send job 0 .* no tenant"):
        add.send_many([(2,), (3,)])


def test_middleware_does_not_see_what_cannot_be_sent(app: leveret.App, seen: Recorder) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    with pytest.raises(TypeError, match="x"):
        add.send("one")  # type: ignore[arg-type]
    assert seen.seen == []
    seen.does = lambda job: job.headers.update(tenant=uuid.uuid4())
    with pytest.raises(TypeError, match=r"""cannot send "add": headers\['tenant'\]: .* not UUID"""):
        add.send(1)


def test_headers_of_options_are_where_middleware_begins(app: leveret.App, seen: Recorder) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    add.options(headers={"tenant": "ann"}).send(1)
    seen.does = lambda job: job.headers.clear()
    add.options(headers={"tenant": "ann"}).send(2)
    assert [job.get("headers") for job in lines(app)] == [{"tenant": "ann", "by": ["app"]}, None]


def test_many_jobs_share_messages_unless_middleware_gives_them_ids(app: leveret.App, seen: Recorder) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    add.send_many((n,) for n in range(50))
    assert messages(app) == 1
    seen.does = lambda job: setattr(job, "id", f"row-{job.args[0]}")
    jobs = add.send_many((n,) for n in range(50))
    assert [job.id for job in jobs] == [f"row-{n}" for n in range(50)]
    assert messages(app) == 50
    seen.does = lambda job: setattr(job, "id", "late" if job.args[0] else None)
    with pytest.raises(leveret.SendManyError, match="set it for all of them or for none"):
        add.send_many([(0,), (1,)])


def test_a_chosen_id_finds_the_job(url: str) -> None:
    app = leveret.App(url)
    connection_of(app)._capture = True  # noqa: SLF001 - as the test kit does

    @app.task
    def add(x: int) -> int:
        return x + 1

    sender = add.options(id="order-17")
    first = sender.send(1)
    assert first.id == first.url_id == "order-17"
    assert sender.send(2).id == "order-17"
    assert [job["args"] for job in lines(app)] == [[1]], "the second send found the first job"
    assert app.job("order-17").state() == "queued"
    worker = app.worker()
    worker.run_until_idle()
    assert app.job("order-17", add).result(timeout=10) == 2
    again = sender.send(2)
    assert app.job("order-17").state() == "queued"
    worker.run_until_idle()
    assert again.result(timeout=10) == app.job("order-17").result(timeout=10) == 3
    assert asyncio.run(sender.send_async(3)).cancel()
    assert app.job("order-17").state() == "cancelled"


def test_jobs_with_keys_keep_the_id_of_the_first_one(app: leveret.App, seen: Recorder) -> None:
    @app.task(unique_until="end")
    def add(x: int) -> int:
        raise NotImplementedError

    ids = iter("abcdef")
    seen.does = lambda job: setattr(job, "id", next(ids))
    assert [add.send(1).id, add.send(1).id, add.send(2).id] == ["a", "a", "c"]
    assert list(add.send_many([(2,), (3,)]).ids) == ["c", "e"]
    seen.does = lambda job: setattr(job, "id", "same")
    assert [add.send(4).id, add.send(4).id] == ["same", "same"]
    assert [job["args"] for job in lines(app)] == [[1], [2], [3], [4]]


@settings(deadline=None)
@given(
    st.text(st.characters(exclude_categories=["Cs", "Cc", "Zs"], exclude_characters='/\\"'), min_size=1, max_size=60)
)
def test_any_text_without_white_space_can_be_an_id(chosen: str) -> None:
    assert _APP.job(chosen).id == chosen
    assert _ADD.options(id=chosen).send(1).id == chosen
    assert _APP.job(chosen).state() == "queued"


def test_middleware_that_would_never_run_is_refused() -> None:
    class Async(Middleware):
        async def running(self, job: leveret.CurrentJob) -> None: ...  # type: ignore[override]

    class Other(Middleware):
        def after_return(self) -> None: ...

    class Nothing(Middleware): ...

    with pytest.raises(TypeError, match=r"Async\.running cannot run around jobs.*contextlib\.asynccontextmanager"):
        leveret.App(middleware=[Async()])
    with pytest.raises(TypeError, match="Other would do nothing: it has after_return, but none of sending, running"):
        leveret.App(middleware=[Other()])
    assert leveret.App(middleware=[Nothing()]).middleware


def test_what_sending_cannot_change_is_refused(app: leveret.App) -> None:
    """Or the author believes that the jobs go to another queue."""

    class Slow(Middleware):
        def sending(self, job: Outgoing) -> None:
            job.queue = "slow"

    @app.task(middleware=[Slow()])
    def f() -> None: ...

    with pytest.raises(
        AttributeError, match=r"cannot set job\.queue in Middleware\.sending: it can only give a job head"
    ):
        f.send()


def test_middleware_must_be_objects() -> None:
    with pytest.raises(TypeError, match=r"not <class '.*Recorder'>; write Recorder\(\)"):
        leveret.App(middleware=[Recorder])  # type: ignore[list-item]
    with pytest.raises(TypeError, match=r"must be objects of leveret\.Middleware or functions, not 'tenant'"):
        leveret.App(middleware=["tenant"])  # type: ignore[list-item]
    with pytest.raises(TypeError, match=r"cannot create an app: middleware must be a list, such as \[Tenant\(\)\]"):
        leveret.App(middleware=Recorder())  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("chosen", "text"),
    [
        ("", "it is empty"),
        ("a b", "white space"),
        ("a\n", "white space, control characters, quotes"),
        ("x" * 251, "at most 250 are allowed"),
        ('say"17"', "quotes or backslashes"),
        ("order/17", "Leveret's own ids look like that"),
        ("01936c7a-0000-7000-8000-000000000000", "Leveret's own ids look like that"),
    ],
)
def test_ids_that_cannot_be_chosen_are_refused(app: leveret.App, chosen: str, text: str) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    with pytest.raises(ValueError, match=text):
        add.options(id=chosen)


def test_the_apps_defaults_count_where_a_task_says_nothing() -> None:
    app = leveret.App("memory://defaults", defaults={"max_retries": 7, "hard_limit": 600, "soft_limit": 500})

    @app.task
    def plain() -> None: ...

    @app.task(max_retries=1, hard_limit=60)
    def own() -> None: ...

    assert (plain.settings.max_retries, plain.policy.hard_limit_ms, plain.policy.soft_limit_ms) == (7, 600_000, 500_000)
    assert (own.settings.max_retries, own.policy.hard_limit_ms, own.policy.soft_limit_ms) == (1, 60_000, None)
    connection_of(app)._capture = True  # noqa: SLF001 - as the test kit does
    with app:
        app.send_task("elsewhere")
        app.send_task("elsewhere", max_retries=0)
        sent = lines(app)
    assert [job["max_retries"] for job in sent] == [7, 0]
    assert [job["hard_limit_ms"] for job in sent] == [600_000] * 2
    with pytest.raises(TypeError, match="defaults has no setting hard_limt"):
        leveret.App(defaults={"hard_limt": 1})
    with pytest.raises(TypeError, match="defaults must be a dict of settings, not list"):
        leveret.App(defaults=["max_retries"])  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"schedules must be a function that returns rows of .*, not list"):
        leveret.App(schedules=[])  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="defaults: max_retries must be"):
        leveret.App(defaults={"max_retries": -1})


def test_the_apps_priority_does_not_count_for_ordered_tasks() -> None:
    """They can have none, and an application has a few among many others."""
    app = leveret.App("memory://ordered", defaults={"priority": "high"})

    @app.task(ordered=True, key="x")
    def step(x: int) -> None: ...

    assert step.settings.priority == "normal"


def test_tasks_in_cpp_keep_the_name_that_they_have_there(demo_plugin: str) -> None:
    app = leveret.App(full_names=True)

    @app.native
    def work(id: int, value: int = 3) -> int:  # noqa: A002 - the demo's name
        raise NotImplementedError

    with Engine(app, plugins=[demo_plugin]) as engine:
        work.send(1)
        assert engine.run_until_idle().succeeded == 1


def test_included_tasks_take_the_apps_names_and_defaults() -> None:
    @leveret.task
    def build(x: int) -> None: ...

    slow = build.options(queue="slow")
    app = leveret.App("memory://included", include=[__name__], defaults={"max_retries": 7}, full_names=True)
    assert list(app.tasks) == [f"{__name__}.build"] == [slow.name]
    assert (build.settings.max_retries, slow.settings.max_retries, slow.queue) == (7, 7, "slow")


def test_untyped_tasks_take_and_return_what_was_sent() -> None:
    app = leveret.App(f"memory://{uuid.uuid4()}", defaults={"typed": False})

    @app.task
    def same(value: int) -> str:
        return value  # type: ignore[return-value] - annotations that were never true

    values = [dt.datetime(2026, 1, 2, 3, 4), uuid.uuid4(), Decimal("1.10"), {1: b"x"}]  # noqa: DTZ001 - as Celery users have
    with app:
        job = same.send(values)  # type: ignore[arg-type]
        app.worker().run_until_idle()
        assert job.result(timeout=10) == values  # type: ignore[comparison-overlap]


@pytest.mark.parametrize("words", [("shop/mails/jobs.py",), ("-m", "shop.mails.jobs")])
def test_a_program_names_its_tasks_as_workers_do_that_import_it(tmp_path: Path, words: tuple[str, ...]) -> None:
    (tmp_path / "shop/mails").mkdir(parents=True)
    for package in ("shop", "shop/mails"):
        (tmp_path / package / "__init__.py").touch()
    (tmp_path / "shop/mails/jobs.py").write_text(
        "import leveret\napp = leveret.App(full_names=True)\n@app.task\ndef build(): ...\nprint(build.name)\n"
    )
    done = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "shop.mails.jobs.build\n"


def test_check_raises_what_send_would_raise(app: leveret.App, seen: Recorder) -> None:
    @app.task(idempotency_key="x")
    def add(x: int) -> int:
        raise NotImplementedError

    add.check(1)
    with pytest.raises(TypeError, match='cannot send "add": argument "x" is missing'):
        add.check()  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="x"):
        add.check("one")  # type: ignore[arg-type]
    assert seen.seen == []
    assert lines(app) == []


def test_jobs_of_other_programs_are_sent_by_name(app: leveret.App) -> None:
    @app.task(queue="mail")
    def known(x: int) -> int:
        raise NotImplementedError

    job = app.args("elsewhere", 1, name="a")
    assert (job.positional, job.keywords) == ((1,), {"name": "a"})
    assert app.args("known", 1).sender is known
    with pytest.raises(ValueError, match="a name must have"):
        app.args("")


def test_options_for_one_send_travel_with_the_job(app: leveret.App) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    add.options(soft_limit=1, hard_limit=dt.timedelta(seconds=2), retry_count=3).send(1)
    job = lines(app)[0]
    assert (job["soft_limit_ms"], job["hard_limit_ms"], job["retry_count"]) == (1000, 2000, 3)
    with pytest.raises(ValueError, match="soft_limit must be shorter"):
        add.options(soft_limit=2, hard_limit=1)


def test_jobs_that_must_never_start_twice_have_a_message_each(app: leveret.App) -> None:
    @app.task(max_crashes=1)
    def pay(x: int) -> int:
        raise NotImplementedError

    pay.send_many((n,) for n in range(5))
    assert messages(app) == 5


def test_an_app_tells_of_queues_and_workers(app: leveret.App) -> None:
    @app.task
    def add(x: int) -> int:
        return x

    add.send_many([(1,), (2,)])
    queue = next(each for each in app.queues() if each.name == "default")
    assert (queue.ready, queue.ready_jobs, queue.paused) == (1, 2, False)
    app.pause("default")
    assert next(each for each in app.queues() if each.name == "default").paused
    app.resume("default")
    assert app.workers() == []
