"""Traces of jobs by OpenTelemetry, with the SDK's exporter in memory."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import leveret
import psycopg
import pytest
from leveret import otel
from leveret._tasks.sender import Sender
from leveret.testing import Engine
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

if TYPE_CHECKING:
    from collections.abc import Iterator

    from opentelemetry.sdk.trace import ReadableSpan


class Spans:
    """What was written."""

    def __init__(self) -> None:
        self._exporter = InMemorySpanExporter()
        self.provider = TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))

    def named(self, name: str) -> list[ReadableSpan]:
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def one(self, name: str) -> ReadableSpan:
        (span,) = self.named(name)
        return span


@pytest.fixture
def spans() -> Iterator[Spans]:
    found = Spans()
    otel.instrument(found.provider)
    yield found
    otel.uninstrument()


@pytest.fixture
def app() -> leveret.App:
    return leveret.App("memory://")


def _context(span: ReadableSpan) -> trace.SpanContext:
    assert span.context is not None
    return span.context


def _attributes(span: ReadableSpan) -> dict[str, Any]:
    return dict(span.attributes or {})


def _links(span: ReadableSpan) -> list[int]:
    return [link.context.span_id for link in span.links]


def test_the_attempt_of_a_single_job_continues_the_trace_of_its_sender(spans: Spans, app: leveret.App) -> None:
    @app.task
    def add(x: int, y: int) -> int:
        return x + y

    with Engine(app) as engine:
        job = add.send(2, 3)
        engine.run_until_idle()
    sent, ran = spans.one("send add"), spans.one("process add")
    assert sent.kind is SpanKind.PRODUCER
    assert ran.kind is SpanKind.CONSUMER
    assert ran.parent is not None
    assert (ran.parent.trace_id, ran.parent.span_id) == (_context(sent).trace_id, _context(sent).span_id)
    assert _links(ran) == [_context(sent).span_id]
    assert _attributes(sent) == {
        "messaging.system": "leveret",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.destination.name": "default",
        "messaging.message.id": job.id,
        "leveret.task": "add",
    }
    assert _attributes(ran) == {
        "messaging.system": "leveret",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "default",
        "messaging.message.id": job.id,
        "leveret.task": "add",
        "leveret.retry_count": 0,
    }


def test_what_a_handler_sends_continues_its_trace(spans: Spans, app: leveret.App) -> None:
    @app.task
    def outer() -> None:
        with trace.get_tracer("test", tracer_provider=spans.provider).start_as_current_span("work"):
            inner.send()

    @app.task
    async def inner() -> None:
        with trace.get_tracer("test", tracer_provider=spans.provider).start_as_current_span("wait"):
            await asyncio.sleep(0)

    with Engine(app) as engine:
        outer.send()
        engine.run_until_idle()
    way = ["send outer", "process outer", "work", "send inner", "process inner", "wait"]
    found = [spans.one(name) for name in way]
    parents = [None if span.parent is None else span.parent.span_id for span in found]
    assert parents == [None, *(_context(span).span_id for span in found[:-1])]
    assert len({_context(span).trace_id for span in found}) == 1


def test_jobs_of_send_many_have_traces_of_their_own_and_one_span_sends_them(spans: Spans, app: leveret.App) -> None:
    @app.task
    def work(n: int) -> None:
        del n

    with Engine(app) as engine:
        work.send_many((n,) for n in range(3))
        engine.run_until_idle()
    sent, ran = spans.one("send work"), spans.named("process work")
    assert _attributes(sent)["messaging.batch.message_count"] == 3
    assert len({_context(span).trace_id for span in [sent, *ran]}) == 4
    assert [span.parent for span in ran] == [None] * 3
    assert [_links(span) for span in ran] == [[_context(sent).span_id]] * 3


def test_send_async_is_traced_like_send(spans: Spans, app: leveret.App) -> None:
    @app.task
    def work() -> None: ...

    async def send() -> list[leveret.Job[None]]:
        return await asyncio.gather(work.send_async(), work.send_async())

    with Engine(app) as engine:
        jobs = asyncio.run(send())
        engine.run_until_idle()
    sent, ran = spans.named("send work"), spans.named("process work")
    assert sorted(_attributes(span)["messaging.message.id"] for span in sent) == sorted(job.id for job in jobs)
    assert {span.parent.span_id for span in ran if span.parent} == {_context(span).span_id for span in sent}


def test_each_run_of_a_schedule_begins_a_trace(spans: Spans, app: leveret.App) -> None:
    @app.task(schedule=leveret.every(seconds=60))
    def report() -> None: ...

    with Engine(app) as engine, trace.get_tracer("test", tracer_provider=spans.provider).start_as_current_span("test"):
        engine.advance(120)
    assert [span.parent for span in spans.named("process report")] == [None] * 2


@pytest.mark.parametrize(("raised", "kind"), [(ValueError("no"), "ValueError"), (leveret.Reject("no"), "leveret")])
def test_a_failed_attempt_is_an_error(spans: Spans, app: leveret.App, raised: BaseException, kind: str) -> None:
    @app.task(max_retries=0)
    def fail() -> None:
        raise raised

    with Engine(app) as engine:
        fail.send()
        engine.run_until_idle()
    span = spans.one("process fail")
    assert span.status.status_code is StatusCode.ERROR
    assert _attributes(span)["error.type"].startswith(kind)
    assert [event.name for event in span.events] == ["exception"]


def test_each_attempt_has_a_span_and_asking_for_another_is_no_error(spans: Spans, app: leveret.App) -> None:
    @app.task
    def poll() -> None:
        if leveret.current_job().retry_count == 0:
            raise leveret.RetryAfter(5)

    with Engine(app) as engine:
        poll.send()
        engine.advance(10)
    first, second = spans.named("process poll")
    assert first.status.status_code is StatusCode.UNSET
    assert [_attributes(span)["leveret.retry_count"] for span in (first, second)] == [0, 1]
    assert _context(first).trace_id == _context(second).trace_id


def test_a_job_that_cannot_be_sent_is_an_error(spans: Spans, app: leveret.App) -> None:
    @app.task
    def add(x: int) -> None: ...

    with Engine(app), pytest.raises(TypeError):
        add.send("x")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    assert _attributes(spans.one("send add"))["error.type"] == "TypeError"


def test_baggage_reaches_the_handler_and_headers_copied_from_another_job_do_not_count(
    spans: Spans, app: leveret.App
) -> None:
    seen: list[tuple[object, dict[str, Any]]] = []

    @app.task
    def work() -> None:
        seen.append((baggage.get_baggage("tenant"), leveret.current_job().headers))

    old = {"traceparent": f"00-{1:032x}-{1:016x}-01", "tracestate": "leveret=many", "mine": [1]}
    with Engine(app) as engine:
        token = context.attach(baggage.set_baggage("tenant", "ann"))
        work.options(headers=old).send()
        context.detach(token)
        engine.run_until_idle()
    ((tenant, headers),) = seen
    assert tenant == "ann"
    assert headers["mine"] == [1]
    assert "tracestate" not in headers
    assert _context(spans.one("process work")).trace_id == _context(spans.one("send work")).trace_id


def test_headers_of_other_programs_do_no_harm(spans: Spans, app: leveret.App, monkeypatch: pytest.MonkeyPatch) -> None:
    @app.task
    def work() -> None: ...

    with Engine(app) as engine:
        with monkeypatch.context() as untraced:
            untraced.setattr(Sender, "send", otel._untraced["send"])  # noqa: SLF001 - as a program without traces
            for wrong in (5, None, ["x"], "", "00-zz"):
                work.options(headers={"traceparent": wrong, "baggage": wrong}).send()
        engine.run_until_idle()
    assert [span.parent for span in spans.named("process work")] == [None] * 5


def test_middleware_that_hears_of_ended_jobs_has_a_trace_of_its_own(spans: Spans) -> None:
    ended: list[trace.SpanContext] = []

    class Rows(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            del job
            ended.append(trace.get_current_span().get_span_context())

    app = leveret.App("memory://", middleware=[Rows()])

    @app.task
    def work() -> None: ...

    with Engine(app) as engine:
        work.send()
        engine.run_until_idle()
    notice = spans.one("process leveret.ended")
    assert notice.parent is None  # it may tell of many jobs
    assert [context.span_id for context in ended] == [_context(notice).span_id]


def test_without_the_sdk_jobs_carry_nothing(app: leveret.App) -> None:
    otel.instrument(trace.NoOpTracerProvider())
    try:

        @app.task
        def work() -> None: ...

        with Engine(app) as engine:
            work.send()
            engine.run_until_idle()
            assert engine.sent()[0].headers == {}
    finally:
        otel.uninstrument()


def test_children_carry_the_trace_and_a_wait_is_no_error(spans: Spans, app: leveret.App) -> None:
    one, many = app.task(name="one")(lambda: None), app.task(name="many")(lambda: None)

    @app.task
    def parent() -> None:
        leveret.current_job().start("many", [many.args()])
        leveret.current_job().call("one", one.args())

    with Engine(app) as engine:
        parent.send()
        engine.run_until_idle()
    runs = spans.named("process parent")
    assert [(run.status.status_code, run.events) for run in runs] == [(StatusCode.UNSET, ())] * 2
    started = {_attributes(span)["leveret.step"]: _context(span) for span in spans.named("start children")}
    assert [_links(spans.one(f"process {name}")) for name in started] == [[each.span_id] for each in started.values()]
    trace_id = _context(runs[0]).trace_id
    assert _context(spans.one("process one")).trace_id == trace_id != _context(spans.one("process many")).trace_id


@pytest.mark.parametrize("in_transaction", [False, True])
def test_many_jobs_of_a_coroutine_carry_one_span(spans: Spans, postgres: Any, in_transaction: bool) -> None:  # noqa: FBT001
    with leveret.App(postgres.new_url()) as app, psycopg.connect(postgres.url) as connection:
        task = app.task(name="a")(lambda: None).options(transaction=in_transaction and connection)
        jobs = asyncio.run(task.send_many_async([(), ()]))
        connection.commit()
        with app.worker():
            list(jobs.results(timeout=120))
    sent = _context(spans.one("send a")).span_id
    assert [span.links[0].context.span_id for span in spans.named("process a")] == [sent, sent]
