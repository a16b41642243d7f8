"""Batch tasks in the test engine."""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from typing import NamedTuple

import leveret
import msgspec
import numpy as np
import pydantic
import pytest
from leveret.testing import Engine
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


@dataclass
class Page:
    tenant: str
    tokens: int


class Row(NamedTuple):
    tenant: str
    tokens: int


class Renamed(msgspec.Struct, rename="upper"):
    tenant: str
    tokens: int


class Model(pydantic.BaseModel):
    tenant: str
    tokens: int


def measuring(body=lambda texts: [len(text) for text in texts], *, is_async=False, **settings):
    """Return an app, its batch task, and the list of its calls."""
    app, calls = leveret.App(), []

    def lengths(texts: list[str]) -> list[int | BaseException]:
        calls.append(list(texts))
        return body(texts)

    async def lengths_async(texts: list[str]) -> list[int | BaseException]:
        await asyncio.sleep(0)
        return lengths(texts)

    declare = app.batch_task(**{"size": 4, "name": "lengths", **settings})
    return app, declare(lengths_async if is_async else lengths), calls


def states(app, jobs):
    return [end.state for end in app.results(list(jobs), timeout=0)]


@pytest.mark.parametrize("is_async", [False, True])
def test_jobs_of_any_messages_fill_calls_and_keep_their_results(is_async):
    app, lengths, calls = measuring(is_async=is_async)
    with Engine(app) as engine:
        jobs = [lengths.send("x" * n) for n in range(3)] + list(lengths.send_many(("x" * n,) for n in range(3, 10)))
        assert engine.run_until_idle().succeeded == 10
        assert [job.result(0) for job in jobs] == list(range(10))
    assert [len(call) for call in calls] == [4, 4, 2]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_exception_in_a_place_ends_only_that_job(is_async):
    def body(texts):
        failures = {"empty": leveret.Reject("no text"), "flaky": OSError("again"), "wrong": object()}
        return [failures.get(text, 1) if text != "flaky" or len(calls) == 1 else 2 for text in texts]

    app, lengths, calls = measuring(body, is_async=is_async)
    with Engine(app) as engine:
        jobs = lengths.send_many([("a",), ("empty",), ("flaky",), ("wrong",)])
        engine.advance(10)
        assert states(app, jobs) == ["succeeded", "dead", "succeeded", "dead"]
        with pytest.raises(leveret.JobDead, match="no text"):
            jobs[1].result(0)
    assert calls[1:] == [["flaky"]]


def spoiled(how):
    def body(texts):
        if "bad" not in texts:
            return [1] * len(texts)
        if isinstance(how, BaseException):
            raise how
        return how

    return body


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("how", "said"),
    [
        (MemoryError("too long"), "too long"),
        (leveret.Reject("never"), "never"),
        (KeyError("not retried"), "not retried"),
        (leveret.RetryAfter(1), "run again"),
        ([], "it got 1 jobs, and returned 0 results"),
        (None, "returned None"),
        ("b", "returned a str"),
    ],
)
def test_no_job_is_dead_because_another_one_has_spoiled_its_call(how, said, is_async):
    app, lengths, calls = measuring(spoiled(how), is_async=is_async, max_retries=0, reject_on=KeyError)
    with Engine(app) as engine:
        jobs = lengths.send_many([("a",), ("bad",), ("b",)])
        engine.advance(10)
        assert states(app, jobs) == ["succeeded", "dead", "succeeded"]
        with pytest.raises(leveret.JobDead, match=said):
            jobs[1].result(0)
    assert (calls[0], sorted(calls[1:])) == (["a", "bad", "b"], [["a"], ["b"], ["bad"]])


def test_jobs_with_retries_left_share_their_next_call():
    app, lengths, calls = measuring(spoiled(OSError()), max_retries=2)
    with Engine(app) as engine:
        lengths.send_many([("a",), ("bad",)])
        engine.advance(60)
    assert [len(call) for call in calls] == [2, 2, 2, 1, 1]


def test_a_job_that_cannot_run_is_left_out_of_its_call():
    app, lengths, calls = measuring()
    with Engine(app) as engine, leveret.App(app.url) as untyped:
        jobs = [untyped.send_task("lengths", *given, queue="default") for given in ([[17]], [[]], [["a", "b"]])]
        renamed = untyped.send_task("lengths", kwargs={"text": "old"}, queue="default")
        late, cancelled = lengths.options(expires=1, delay=2).send("late"), lengths.send_many([("gone",), ("a",)])[0]
        cancelled.cancel()
        engine.advance(3)
        assert states(app, [*jobs, late, cancelled]) == ["dead"] * 3 + ["expired", "cancelled"]
        assert renamed.result(0) == 3
    assert sorted(text for call in calls for text in call) == ["a", "old"]


def test_arguments_and_results_have_the_types_of_the_elements():
    app = leveret.App()

    @app.batch_task(size=8)
    def days(pages: list[Page]) -> list[date | Exception]:
        return [date(2027, 1, page.tokens) for page in pages]

    @app.batch_task(size=8)
    def vectors(numbers: list[int]):
        return np.array([[n, n] for n in numbers])

    @app.batch_task(size=8)
    def store(numbers: list[int]) -> None:
        numbers.clear()

    with Engine(app) as engine:
        day, vector, stored = days.send(Page("a", 2)), vectors.send(3), store.send_many([(1,), (2,)])
        engine.run_until_idle()
        assert (day.result(0), list(vector.result(0)), list(stored.results(0))) == (
            date(2027, 1, 2),
            [3, 3],
            [None] * 2,
        )
        with pytest.raises(TypeError):
            store.send([1])
    assert days([Page("a", 3)]) == [date(2027, 1, 3)]


@pytest.mark.parametrize("kind", [Page, Row, Renamed, Model, dict])
def test_a_group_a_key_and_a_cost_may_be_fields(kind):
    app, calls = leveret.App(), []

    def embed(pages):
        calls.append([dict(page) if kind is dict else {"tenant": page.tenant} for page in pages])

    embed.__annotations__ = {"pages": list[kind]}
    limit = leveret.at_most(100, per=60, key="tenant", cost="tokens")
    task = app.batch_task(size=8, group_by="tenant", limit=limit)(embed)
    with Engine(app) as engine:
        task.send_many((kind(tenant=tenant, tokens=40),) for tenant in "ababa")
        engine.run_until_idle()
        assert sorted("".join(page["tenant"] for page in call) for call in calls) == ["aa", "bb"]
        assert engine.advance(60).succeeded == 1


def test_a_hold_by_the_whole_call_stops_its_key():
    def body(texts):
        if len(calls) == 1:
            raise leveret.RetryAfter(30, hold_limit=True)
        return [0] * len(texts)

    app, lengths, calls = measuring(body, limit=leveret.at_most(100, per=1))
    with Engine(app) as engine:
        lengths.send_many([("a",)] * 12)
        engine.advance(29)
        assert len(calls) == 1
        assert engine.advance(2).succeeded == 12


def test_a_limit_below_the_size_gets_a_warning(capfd):
    app, _, _ = measuring(limit=leveret.at_most(2))
    with Engine(app, log_level="warning"):
        assert "allows 2 jobs, so a call cannot get its size of 4" in capfd.readouterr().err


def test_children_and_jobs_that_are_unique_share_calls():
    app, lengths, calls = measuring(size=10)

    @app.task
    def parent():
        return list(leveret.current_job().start("parts", (lengths.args("x" * n) for n in range(5))).results())

    with Engine(app) as engine:
        job = parent.send()
        engine.run_until_idle()
        assert job.result(0) == list(range(5))
        for text in "abab":
            lengths.options(unique_until="start").send(text)
        engine.run_until_idle()
    assert [len(call) for call in calls] == [5, 2]


def test_a_job_that_must_not_start_twice_runs_alone():
    app, lengths, calls = measuring()
    with Engine(app) as engine:
        lengths.options(max_crashes=1).send_many([("a",), ("b",)])
        engine.run_until_idle()
    assert calls == [["a"], ["b"]]


def test_middleware_wraps_the_call_once_and_hears_of_each_end():
    seen, ended = [], []

    class Hears(leveret.Middleware):
        @contextmanager
        def running(self, job):
            yield
            seen.append((job.args, job.headers, job.result))

        def ended(self, job):
            ended.append((job.args, job.result))

    app, lengths, _ = measuring(middleware=[Hears()])
    with Engine(app) as engine:
        for text in "a", "bb":
            lengths.options(headers={"tenant": "ann", "request": text}).send(text)
        engine.run_until_idle()
    assert seen == [((["a", "bb"],), {"tenant": "ann"}, [1, 2])]
    assert ended == [(("a",), 1), (("bb",), 2)]


def test_the_span_of_a_call_links_to_each_send():
    from leveret import otel  # noqa: PLC0415 - it changes Sender

    spans, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    otel.instrument(provider)
    try:
        app, lengths, _ = measuring()
        with Engine(app) as engine:
            lengths.send("a")
            lengths.send("b")
            engine.run_until_idle()
    finally:
        otel.uninstrument()
    *sends, call = spans.get_finished_spans()
    assert [link.context.span_id for link in call.links] == [send.context.span_id for send in sends]
    assert call.attributes["messaging.batch.message_count"] == 2


def test_the_soft_limit_of_a_job_holds_for_its_call_and_no_other():
    def body(texts):
        while "slow" in texts:
            time.sleep(0.01)
        return [0] * len(texts)

    app, lengths, _ = measuring(body, max_retries=0)
    with Engine(app) as engine:
        jobs = [lengths.options(soft_limit=0.05).send("slow"), lengths.send("a")]
        engine.run_until_idle()
        assert states(app, jobs) == ["dead", "succeeded"]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_eager_send_runs_its_job_alone_and_raises_its_error(is_async):
    app, lengths, _ = measuring(
        lambda texts: [KeyError(text) if text == "bad" else 1 for text in texts], is_async=is_async, max_retries=0
    )
    with Engine(app, eager=True):
        assert lengths.send("a").result(0) == 1
        with pytest.raises(KeyError, match="bad"):
            lengths.send("bad")


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"size": 0}, "size must be from 1 to 10,000"),
        ({"size": 10_001}, "size must be from 1 to 10,000"),
        ({"size": 2.0}, "size must be an int"),
        ({"wait": -1}, "wait"),
        ({"wait": 601}, "at most 10 minutes"),
        ({"ordered": True}, "cannot be ordered"),
        ({"max_crashes": 1}, "max_crashes=1"),
        ({"version": 2}, "has no version"),
        ({"group_by": "tenant"}, "group_by='tenant' is not a field"),
        ({"limit": leveret.at_most(5, cost="tokens")}, "cost='tokens' is not a field"),
    ],
)
def test_a_wrong_setting_is_refused_when_declared(settings, said):
    with pytest.raises((TypeError, ValueError), match=said):
        measuring(**settings)


def test_a_function_with_steps_or_another_number_of_parameters_is_refused():
    def with_steps(texts):
        job = leveret.current_job()
        job.step("first", print, texts)

    def trains(optimizers):
        time.sleep(leveret.current_job().retry_count)
        optimizers[0].step()

    declare = leveret.App().batch_task(size=2)
    with pytest.raises(TypeError, match=r"uses current_job\(\).step"):
        declare(with_steps)
    with pytest.raises(TypeError, match="must have one parameter"):
        declare(lambda _texts, _model: None)
    declare(trains)


def test_a_step_in_a_function_that_it_calls_fails_with_the_reason():
    app, lengths, _ = measuring(lambda _: leveret.current_job().sleep("nap", 1), max_retries=0)
    with Engine(app) as engine:
        job = lengths.send("a")
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match="a batch task has none"):
            job.result(0)
