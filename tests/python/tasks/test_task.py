from __future__ import annotations

import asyncio
import datetime as dt
import math
import pickle
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret.testing import Engine

if TYPE_CHECKING:
    from collections.abc import Callable


@pytest.fixture
def app() -> leveret.App:
    """An app that connects to nothing."""
    return leveret.App("memory://")


def test_a_task_called_runs_here(app: leveret.App) -> None:
    @app.task
    def add(x: int, y: int = 1) -> int:
        """Add."""
        return x + y

    assert add(2) == 3
    assert add.__doc__ == "Add."
    assert add.__name__ == add.name == "add"
    assert add.queue == "default"
    assert app.tasks == {"add": add}


@leveret.task
def half(number: int) -> int:
    return number // 2


def test_a_task_is_pickled_as_the_function_that_it_is() -> None:
    assert pickle.loads(pickle.dumps(half)) is half  # noqa: S301 - our own


def test_a_native_task_is_not_called(app: leveret.App) -> None:
    @app.native
    def work(x: int) -> int:
        raise NotImplementedError

    assert work.queue == "native"
    with pytest.raises(TypeError, match=r'cannot call "work" here: its code is in C\+\+; send it: work.send'):
        work(1)


def test_settings_of_the_decorator(app: leveret.App) -> None:
    @app.task(name="mail.send", queue="mail", max_retries=7)
    def send_mail() -> None:
        raise NotImplementedError

    assert (send_mail.name, send_mail.queue) == ("mail.send", "mail")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("delay", r"has no attribute 'delay'; write add\.send\(\.\.\.\)"),
        ("delay_on_commit", r"write add\.send_on_commit\("),
        ("apply_async", r"write add\.options\(delay=\.\.\., queue=\.\.\.\)\.send"),
        ("retry", r"write raise leveret\.RetryAfter\(seconds\)"),
        ("colour", "has no attribute 'colour'$"),
    ],
)
def test_methods_that_celery_has_are_answered_with_what_to_write(app: leveret.App, name: str, text: str) -> None:
    @app.task
    def add(x: int) -> int:
        raise NotImplementedError

    for sender in (add, add.options(queue="slow")):
        assert not hasattr(sender, name)
        with pytest.raises(AttributeError, match=text):
            getattr(sender, name)


class Service:
    def method(self) -> None:
        raise NotImplementedError

    @staticmethod
    def static() -> None:
        raise NotImplementedError

    @classmethod
    def of_class(cls) -> None:
        raise NotImplementedError


@pytest.mark.parametrize(
    "function",
    [Service.method, Service().method, Service.static, Service.of_class, Service.__dict__["static"], Service, len],
)
def test_only_plain_functions_are_tasks(app: leveret.App, function: Any) -> None:
    for decorator in (app.task, app.native):
        with pytest.raises(TypeError, match="cannot make a task of"):
            decorator(function)
    assert app.tasks == {}


def test_a_lambda_in_a_comprehension_is_a_plain_function(app: leveret.App) -> None:
    (task,) = (app.task(name=name)(lambda: 1) for name in ["one"])
    assert task() == 1


def test_a_task_is_not_made_a_task_again(app: leveret.App) -> None:
    @app.task
    def add() -> None:
        raise NotImplementedError

    with pytest.raises(TypeError, match='cannot make a task of "add": it is a task already'):
        app.native(add)


def test_two_tasks_of_one_name_are_refused_with_both_places(app: leveret.App) -> None:
    @app.task
    def add() -> None:
        raise NotImplementedError

    first = add.__wrapped__.__code__.co_firstlineno
    with pytest.raises(ValueError, match='second task "add"') as caught:

        @app.native(name="add")
        def other() -> None:
            raise NotImplementedError

    text = str(caught.value)
    assert f"{__file__}:{first}" in text
    assert text.count(__file__) == 2


@pytest.mark.parametrize("name", ["", "é" * 128])
def test_a_name_has_one_to_255_bytes(app: leveret.App, name: str) -> None:
    def f() -> None:
        raise NotImplementedError

    with pytest.raises(ValueError, match="a name must have 1 to 255 bytes"):
        app.task(name=name)(f)
    with pytest.raises(ValueError, match="a name must have 1 to 255 bytes"):
        app.send_task(name)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"queue": "no spaces"}, ValueError),
        ({"queue": "mail.dead"}, ValueError),
        ({"queue": "\ud800"}, ValueError),
        ({"queue": 5}, TypeError),
        ({"max_retries": -1}, ValueError),
        ({"max_retries": 1.5}, TypeError),
        ({"max_retries": True}, TypeError),
        ({"delay": -1}, ValueError),
        ({"delay": math.nan}, ValueError),
        ({"delay": math.inf}, ValueError),
        ({"delay": "5"}, TypeError),
        ({"delay": True}, TypeError),
        ({"delay": dt.timedelta(days=40_000)}, ValueError),
        ({"deadline": 0}, ValueError),
    ],
)
def test_options_without_sense_are_refused(app: leveret.App, options: dict[str, Any], error: type[Exception]) -> None:
    @app.task
    def f() -> None:
        raise NotImplementedError

    with pytest.raises(error) as caught:
        f.options(**options)
    assert str(caught.value).startswith('cannot send "f" with these options: ')
    assert next(iter(options)) in str(caught.value)
    assert "incompatible function arguments" not in str(caught.value)


def test_options_leave_the_task_as_it_is(app: leveret.App) -> None:
    @app.task
    def f() -> None:
        raise NotImplementedError

    changed = f.options(queue="other", delay=dt.timedelta(milliseconds=1), max_retries=0)
    assert (changed.queue, f.queue) == ("other", "default")
    assert changed.options(deadline=2).queue == "other"


def test_shards_belong_to_their_queue(app: leveret.App) -> None:
    @app.task(queue="work", shards=4)
    def f() -> None:
        raise NotImplementedError

    assert f.settings.shards == 4
    assert f.options(max_retries=0).settings.shards == 4
    assert f.options(queue="other").settings.shards == 1
    other = f.options(queue="other", shards=2).settings
    assert (other.queue, other.shards) == ("other", 2)


def test_an_unknown_setting_is_refused(app: leveret.App) -> None:
    with pytest.raises(TypeError, match="retries"):
        app.task(retries=3)(test_an_unknown_setting_is_refused)


def test_what_send_task_cannot_send(app: leveret.App) -> None:
    @app.task
    def f() -> None: ...

    wrong: list[tuple[Any, ...]] = [("f", "abc"), ("f", 5), ("f", (), [5]), (f,)]
    texts = ["args must be a list or tuple, not str", "not int", "kwargs must be a dict, not list", r"f\.send\("]
    for given, text in zip(wrong, texts, strict=True):
        with pytest.raises(TypeError, match=text):
            app.send_task(*given)


def test_nothing_is_sent_of_a_call_that_does_not_fit(tmp_path: Any) -> None:
    file = tmp_path / "jobs.db"
    other = leveret.App(f"sqlite:///{file}")

    @other.task
    def f(x: int) -> None:
        raise NotImplementedError

    calls: list[Callable[[], Any]] = [
        lambda: f.send("x"),
        lambda: f.send(10**4300),
        f.send,
    ]
    with other:
        for call in calls:
            with pytest.raises((TypeError, ValueError)):
                call()
        with pytest.raises(leveret.NotFound):
            other.client().stats("default")


def test_a_point_in_time_is_one_whatever_the_clocks_do(app: leveret.App) -> None:
    @app.task
    def wake() -> None:
        raise NotImplementedError

    def due_of(sender):
        client, message = connection_of(app).client(), sender.send().id.partition("/")[0]
        (found,) = [
            each for state in ("delayed", "ready") for each in client.browse("default", state, message, "", 1)[0]
        ]
        return found["due"]

    zone = ZoneInfo("Europe/Berlin")
    at = (dt.datetime.now(zone) + dt.timedelta(days=1)).replace(microsecond=250)
    assert wake.options(at=at).settings.at_ms == math.ceil(at.timestamp() * 1000)
    late = wake.options(at=at)
    assert due_of(late) == late.settings.at_ms
    soon = late.options(delay=5).settings
    assert (soon.delay_ms, soon.at_ms) == (5_000, None)
    assert late.options(max_retries=1).settings.at_ms == late.settings.at_ms
    past = wake.options(at=dt.datetime.now(dt.UTC) - dt.timedelta(days=1))
    assert due_of(past) == 0


def test_a_point_in_time_counts_at_each_send() -> None:
    """A sender that is kept for long must not add its delay to the time of each send."""
    app = leveret.App("memory://")

    @app.task
    def wake(n: int) -> None: ...

    at = dt.datetime.now(dt.UTC) + dt.timedelta(hours=1)
    with Engine(app) as engine:
        sender = wake.options(at=at)
        sender.send(1)
        sender.send_many([(2,)])
        app.send_task("wake", (3,), at=at)
        asyncio.run(_sent(sender))
        delays = [job.delay for job in engine.sent(wake)]
        assert len(delays) == 4
        assert all(dt.timedelta(minutes=59) < delay <= dt.timedelta(hours=1, seconds=1) for delay in delays)


async def _sent(sender: Any) -> None:
    await sender.send_async(4)


@pytest.mark.parametrize(
    ("given", "error", "text"),
    [
        ({"at": dt.datetime(2026, 3, 29, 9)}, ValueError, r"at must have a time zone.*ZoneInfo"),  # noqa: DTZ001 - the fault
        ({"at": "2026-03-29T09:00Z"}, TypeError, "at must be a datetime with a time zone, not str"),
        ({"at": dt.datetime(9000, 1, 1, tzinfo=dt.UTC)}, ValueError, "at must be at most 100 years away"),
        ({"at": dt.datetime(2026, 3, 29, 9, tzinfo=dt.UTC), "delay": 1}, ValueError, "delay and at"),
    ],
)
def test_senseless_times_are_refused(app: leveret.App, given: dict[str, Any], error: Any, text: str) -> None:
    @app.task
    def wake() -> None:
        raise NotImplementedError

    with pytest.raises(error, match=text):
        wake.options(**given)


def test_the_hard_limit_of_a_native_task_travels_with_its_jobs(app: leveret.App) -> None:
    @app.native(hard_limit=1.5)
    def work(x: int) -> int:
        raise NotImplementedError

    with Engine(app, plugins=[str(Path(leveret.__file__).parent / "plugins/demo.so")]):
        line = spec_of(work).find_route().writer.line((1,), {})
    assert b'"hard_limit_ms":1500' in line
    assert b'"hard_limit_ms":1500' in spec_of(work.options(max_retries=1)).find_route().writer.line((1,), {})
