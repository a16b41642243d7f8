"""Limits over all workers: how tasks declare them, and what they do on the test engine's clock."""

from __future__ import annotations

import asyncio
import enum
import threading
import uuid
from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Any

import leveret
import pytest
from leveret import _core, at_most
from leveret._handlers.handler import described
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine

ID = uuid.UUID("0123abcd-0000-4000-8000-00000000000f")


class Plan(enum.Enum):
    FREE = "free"


def export(customer, *pages, plan="free"):
    return customer, pages, plan


@pytest.mark.parametrize(
    ("n", "given", "error", "said"),
    [
        (0, {}, ValueError, "pause their queue"),
        (10**9 + 1, {}, ValueError, "from 1 to 1,000,000,000"),
        (True, {}, TypeError, "must be an int"),
        ("10/m", {}, TypeError, r"write at_most\(2\) or at_most\(100, per=60\)"),
        (1, {"per": 0}, ValueError, "more than 0 seconds"),
        (1, {"per": True}, TypeError, "seconds or a timedelta"),
        (1, {"per": "often"}, ValueError, 'a text like "90s"'),
        (1, {"per": timedelta(days=367)}, ValueError, "at most 366 days"),
        (1, {"key": "a", "header": "b"}, ValueError, "give two limits"),
        (1, {"key": len}, TypeError, "pass the value as an argument"),
        (1, {"name": ""}, ValueError, "1 to 255 bytes"),
        (1, {"name": "ä" * 128}, ValueError, "1 to 255 bytes"),
        (1, {"header": "a\tb"}, ValueError, "no control characters"),
    ],
)
def test_a_wrong_limit_is_refused_with_the_remedy(n, given, error, said):
    with pytest.raises(error, match=f"cannot make a limit: .*{said}"):
        at_most(n, **given)


@pytest.mark.parametrize(
    ("settings", "error", "said"),
    [
        ({"limit": 2}, TypeError, r"limit must be at_most\(2\)"),
        ({"limit": at_most(1, key="client")}, ValueError, "which has: customer, pages, plan"),
        ({"limit": at_most(1, key="pages")}, ValueError, "is not a parameter"),
        ({"limit": at_most(1), "ordered": True}, ValueError, "an ordered task cannot have a limit"),
        ({"limit": [at_most(1, per=60), at_most(2, per="1m")]}, ValueError, "give them different names"),
        ({"rate_limit": "10/m"}, TypeError, r"use limit=leveret.at_most\(100, per=60\)"),
    ],
)
def test_a_task_that_cannot_have_its_limit_is_refused(settings, error, said):
    with pytest.raises(error, match=said):
        leveret.App("memory://").task(**settings)(export)
    with pytest.raises(error, match=said):
        leveret.task(**settings)(export)


def test_a_declaration_of_a_cpp_task_refuses_a_limit():
    with pytest.raises(TypeError, match=r"workers apply limits.*\.limit\(leveret::at_most\(2\)\)"):
        leveret.App("memory://").native(limit=at_most(1))(export)


def test_a_default_applies_to_each_python_task_without_a_limit_of_its_own():
    app = leveret.App("memory://", defaults={"limit": at_most(4, key="plan", per=timedelta(minutes=1))})
    app.task(name="default")(export)
    app.task(name="own", limit=at_most(1, header="tenant", name="x"))(export)
    app.task(name="none", limit=[])(export)
    with pytest.raises(ValueError, match=r"a default of the app, and limit=\[\] turns it off"):
        app.task(name="other")(lambda: None)
    assert [task["signature"].get("limits") for task in described(app)] == [
        [{"most": 4, "per_ms": 60_000, "key": "plan", "default": "free"}],
        [{"most": 1, "header": "tenant", "name": "x"}],
        None,
    ]


def test_tasks_that_share_a_limit_must_agree_on_its_number():
    app = leveret.App()
    app.task(name="a", limit=at_most(1, name="api"))(export)
    app.task(name="b", limit=at_most(2, name="api"))(export)
    with pytest.raises(ValueError, match="give both the same number"), Engine(app):
        pass


@pytest.mark.parametrize(
    ("annotation", "default", "same", "other"),
    [
        (int, 17, ["17"], 18),
        (float, 1, ["1.0", "1e0"], 1.5),
        (str, "007", ['"\\u003007"'], "7"),
        (Plan | None, Plan.FREE, ['"free"'], None),
        (uuid.UUID | None, ID, [f'"{str(ID).upper()}"', f'"{ID.hex}"'], uuid.UUID(int=1)),
        (Annotated[Decimal, "price"], Decimal("1.50"), ['"1.5"', "1.5"], Decimal(15)),
        (dict, {"a": 1, "b": [2]}, ['{"b": [2.0], "a": 1}'], {"a": 1}),
        (Any, None, ["null"], ""),
        (str, "x" * 10_000, [], "x" * 10_001),
    ],
    ids=["int", "float", "str", "enum", "uuid", "decimal", "dict", "none", "long"],
)
def test_a_value_has_one_key_however_it_is_sent(annotation, default, same, other):
    def handler(page, customer=default): ...

    handler.__annotations__ = {"customer": annotation}
    app = leveret.App()
    task = app.task(limit=at_most(1, per=60, key="customer"))(handler)
    with Engine(app) as engine:
        task.send(1)
        task.send(1, default)
        task.send(customer=default, page=1)
        app.send_task("handler", [1, default])
        task.send_many([(1, default)])
        for text in same:
            line = f'{{"task": "handler", "args": [1, {text}], "retry_count": 0}}\n'
            connection_of(app).client().send_blocks([(line.encode(), 1)], _core.Envelope("default", want_results=False))
        task.send(1, other)
        assert engine.run_until_idle().succeeded == 2
        assert [engine.advance(60).succeeded for _ in range(5 + len(same))] == [1] * (4 + len(same)) + [0]


def test_a_header_is_a_key_and_jobs_without_it_share_one():
    app = leveret.App()
    task = app.task(limit=at_most(1, per=60, header="tenant"))(export)
    with Engine(app) as engine:
        for headers in ({"tenant": "a"}, {"tenant": "a", "more": 1}, {"tenant": "b"}, None, {"more": 1}):
            task.options(headers=headers).send(1)
        assert (engine.run_until_idle().succeeded, engine.advance(60).succeeded) == (3, 2)


def test_a_schedule_is_limited_like_any_sender():
    app = leveret.App()
    app.task(name="tick", limit=at_most(1, per=60), schedule=leveret.every(seconds=10))(lambda: None)
    with Engine(app) as engine:
        assert engine.advance(180).succeeded == 3


def test_a_dead_job_frees_its_permit_is_told_and_waits_again_after_a_replay():
    ends = []

    class Listener(leveret.Middleware):
        def ended(self, job):
            ends.append((job.state, job.queue))

    app = leveret.App(middleware=[Listener()], defaults={"limit": at_most(1, per=60)})
    queues = []

    @app.task(max_retries=0)
    def flaky():
        queues.append(leveret.current_job().queue)
        if len(queues) == 1:
            raise ValueError

    with Engine(app) as engine:
        job = flaky.send()
        assert engine.run_until_idle().dead == 1
        client = connection_of(app).client()
        assert client.replay("default", [], all=True) == 1
        assert (engine.advance(59).succeeded, job.state(), engine.advance(1).succeeded) == (0, "parked", 1)
    assert queues == ["default", "default"]
    assert ends == [("dead", "default"), ("succeeded", "default")]


def test_a_cancelled_job_does_not_count_as_a_start():
    app = leveret.App()
    task = app.task(limit=[at_most(1, per=60), at_most(2, key="customer")])(export)
    with Engine(app) as engine:
        jobs = [task.send(1) for _ in range(5)]
        assert engine.run_until_idle().succeeded == 1
        for job in jobs[1:4]:  # has a resting permit; waits for the second limit; waits for the first
            job.cancel()
        assert (engine.advance(59).succeeded, engine.advance(1).succeeded) == (0, 1)
        assert [job.state() for job in jobs] == ["succeeded", *["cancelled"] * 3, "succeeded"]


def test_a_chosen_id_stays_taken_while_its_job_is_parked():
    app = leveret.App()
    task = app.task(limit=at_most(1, per=timedelta(hours=26)))(export)
    with Engine(app) as engine:
        task.send(1)
        job = task.options(id="second").send(2)
        engine.advance(timedelta(hours=25))
        task.options(id="second").send(3)
        assert engine.advance(timedelta(hours=1)).succeeded == 1
        assert job.result(0)[0] == 2
        assert connection_of(app).client().stats("default.with-permit")[0]["parked"] == 0


def test_debouncing_runs_one_job_keeps_one_and_misses_no_change():
    app = leveret.App("memory://debounce")
    began, may_end = threading.Semaphore(0), threading.Event()

    @app.task(unique_until="start", limit=at_most(1, key="document"))
    def reindex(document):
        began.release()
        assert may_end.wait(60), document

    with app, app.worker(threads=4) as worker:
        first = reindex.send(17)
        assert began.acquire(timeout=60)
        later = [reindex.send(17) for _ in range(5)]
        other = reindex.send(18)
        assert began.acquire(timeout=60)  # the other document's, since it has overtaken the second job
        assert (later[0].state(), reindex.send(17).id) == ("parked", later[0].id)
        may_end.set()
        for job in (first, other, *later):
            job.result(60)
        assert worker.stop().succeeded == 3


def test_coroutines_are_limited():
    app = leveret.App("memory://limited-coroutines")
    running = set()

    @app.task(limit=at_most(3))
    async def fetch(n):
        running.add(n)
        together = len(running)
        await barrier.wait()
        running.remove(n)
        return together

    barrier = asyncio.Barrier(3)
    with app, app.worker():
        assert max(fetch.send_many([(n,) for n in range(30)]).results(60)) == 3


def test_an_eager_engine_runs_each_job_in_its_send():
    app = leveret.App()
    task = app.task(limit=at_most(1, per=60))(export)
    with Engine(app, eager=True):
        assert [task.send(n).state() for n in range(3)] == ["succeeded"] * 3


def test_a_queue_with_the_longest_name_can_have_limits():
    app = leveret.App()
    task = app.task(queue="q" * 128, limit=at_most(1))(export)
    with Engine(app) as engine:
        task.send_many([(1,), (2,)])
        assert engine.run_until_idle().succeeded == 2
