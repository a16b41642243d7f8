"""Traces by OpenTelemetry: `leveret.otel.instrument()`.

Sending is a span `send TASK`, each attempt a span `process TASK`. The context travels in the job's headers. An attempt
continues the trace of a single `send`. Each job of a `send_many`, and each run of a schedule, has a trace of its own:
thousands of jobs in one trace can't be read. All of them link to the span that sent the job.
Children are sent in a span `start children`. That of `call` continues the trace, and those of `start` have their own.
"""

from __future__ import annotations

import json
from contextlib import AbstractContextManager, contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import SpanContext, SpanKind, StatusCode, TraceState

from leveret import _core
from leveret._base.errors import RetryAfter
from leveret._handlers.observers import flushes, watching
from leveret._tasks.current_job import CurrentJob, current_job
from leveret._tasks.middleware import Middleware
from leveret._tasks.publishing import connection_of
from leveret._tasks.sender import Sender
from leveret._tasks.spec import spec_of
from leveret._tasks.transactions import in_transaction_async
from leveret._workflows.children.groups import tracers

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping

    from opentelemetry.context import Context
    from opentelemetry.trace import Span, Tracer, TracerProvider


__all__ = ["Instrumentor", "instrument", "uninstrument"]

_SYSTEM = "leveret"
_MANY = ("leveret", "many")
"""In `tracestate`: the job was one of a `send_many`."""
_FLUSH_MS = 4000
"""A worker that stops waits 5 s for its processes."""


_untraced: dict[str, Callable[..., Any]] = {}
"""The methods of `Sender` that `instrument` replaced."""


def instrument(tracer_provider: TracerProvider | None = None) -> None:
    """Write spans for the jobs that this process sends and runs.

    Call it where the program sets up OpenTelemetry's SDK. For workers that is a module that the app's module imports,
    because each worker process imports it. The order of the two does not matter. A second call changes nothing.

    Args:
        tracer_provider: Where spans go. By default OpenTelemetry's global one.
    """
    if _untraced:
        return
    tracer = trace.get_tracer("leveret", _core.version, tracer_provider)
    watching.append(_Attempts(tracer))
    tracers.append(partial(_starting, tracer))
    flushes.append(partial(_flush, tracer_provider))
    wrappers = {
        "send": _traced,
        "send_many": _traced_many,
        "send_async": _traced_async,
        "send_many_async": _traced_many_async,
    }
    for name, traced in wrappers.items():
        _untraced[name] = getattr(Sender, name)
        setattr(Sender, name, traced(_untraced[name], tracer))


def uninstrument() -> None:
    """Write no more spans for what this process sends. Tasks that a worker runs already go on having them."""
    watching[:] = [each for each in watching if not isinstance(each, _Attempts)]
    flushes[:] = [each for each in flushes if getattr(each, "func", None) is not _flush]
    tracers.clear()
    while _untraced:
        setattr(Sender, *_untraced.popitem())


class Instrumentor:
    """What `opentelemetry-instrument` calls."""

    def instrument(self, *, tracer_provider: TracerProvider | None = None, **_options: object) -> None:
        """Call `leveret.otel.instrument`."""
        instrument(tracer_provider)

    def uninstrument(self, **_options: object) -> None:
        """Call `leveret.otel.uninstrument`."""
        uninstrument()


def _flush(provider: TracerProvider | None) -> None:
    """Export what the SDK has kept. The API alone has nothing to flush."""
    flush = getattr(provider or trace.get_tracer_provider(), "force_flush", None)
    if flush is not None:
        flush(_FLUSH_MS)


# Sending


def _attributes(operation: str, kind: str, queue: str, task: str) -> dict[str, Any]:
    return {
        "messaging.system": _SYSTEM,
        "messaging.operation.name": operation,
        "messaging.operation.type": kind,
        "messaging.destination.name": queue,
        "leveret.task": task,
    }


def _traced(send: Callable[..., Any], tracer: Tracer) -> Callable[..., Any]:
    """Return `Sender.send` with a span around it."""

    @wraps(send)
    def traced(self: Sender[Any, Any], *args: Any, **kwargs: Any) -> Any:
        with _sending(tracer, self) as span:
            sent = send(_carrying(self, span.get_span_context()), *args, **kwargs)
            span.set_attribute("messaging.message.id", sent.id)
            return sent

    return traced


def _traced_many(send: Callable[..., Any], tracer: Tracer) -> Callable[..., Any]:
    """Return `Sender.send_many` with one span around it."""

    @wraps(send)
    def traced(self: Sender[Any, Any], *args: Any) -> Any:
        with _sending(tracer, self) as span:
            sent = send(_carrying(self, _marked(span.get_span_context())), *args)
            span.set_attribute("messaging.batch.message_count", len(sent))
            return sent

    return traced


def _traced_async(send: Callable[..., Any], tracer: Tracer) -> Callable[..., Any]:
    """Return `Sender.send_async` with a span around it."""

    @wraps(send)
    async def traced(self: Sender[Any, Any], *args: Any, **kwargs: Any) -> Any:
        if self.app is not None and connection_of(self.app).eager:
            return await send(self, *args, **kwargs)  # this calls `send`, which writes the span
        with _sending(tracer, self) as span:
            sent = await send(_carrying(self, span.get_span_context()), *args, **kwargs)
            span.set_attribute("messaging.message.id", sent.id)
            return sent

    return traced


def _traced_many_async(send: Callable[..., Any], tracer: Tracer) -> Callable[..., Any]:
    """Return `Sender.send_many_async` with one span around it."""

    @wraps(send)
    async def traced(self: Sender[Any, Any], *args: Any) -> Any:
        if await in_transaction_async(spec_of(self)) is None:
            return await send(self, *args)  # this calls `send_many`, which writes the span
        with _sending(tracer, self) as span:
            sent = await send(_carrying(self, _marked(span.get_span_context())), *args)
            span.set_attribute("messaging.batch.message_count", len(sent))
            return sent

    return traced


@contextmanager
def _starting(tracer: Tracer, name: str, many: bool) -> Generator[Callable[[Any], Any]]:  # noqa: FBT001 - of `tracers`
    """Write one span for the children of a step. Yields the function that makes their senders carry it."""
    attributes = {"messaging.system": _SYSTEM, "messaging.operation.name": "start", "messaging.operation.type": "send"}
    with _span(tracer, "start children", attributes | {"leveret.step": name}) as span:
        about = span.get_span_context()
        is_celerys = (job := current_job(None)) is not None and "celery" in job.headers  # a workflow is one trace there
        yield partial(_carrying, about=_marked(about) if many and not is_celerys else about)


def _sending(tracer: Tracer, sender: Sender[Any, Any]) -> AbstractContextManager[Span]:
    return _span(tracer, f"send {sender.name}", _attributes("send", "send", sender.queue, sender.name))


@contextmanager
def _span(tracer: Tracer, name: str, attributes: dict[str, Any]) -> Generator[Span]:
    with tracer.start_as_current_span(
        name,
        kind=SpanKind.PRODUCER,
        attributes=attributes,
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield span
        except BaseException as error:
            _fail(span, error)
            raise


def _carrying(sender: Sender[Any, Any], about: SpanContext) -> Sender[Any, Any]:
    """Return a sender whose jobs carry a span's context, also if its headers were copied from another job."""
    if not about.is_valid:  # the SDK is not set up
        return sender
    if sender.app is not None:
        spec_of(sender).compiled()  # once, and not for each of the senders made here
    headers = dict(spec_of(sender).settings.headers)
    for name in propagate.get_global_textmap().fields:
        headers.pop(name, None)
    return sender.options(headers=headers | _headers_of(about))


def _headers_of(about: SpanContext) -> dict[str, str]:
    """Return the headers that carry a span's context, and the baggage."""
    headers: dict[str, str] = {}
    propagate.inject(headers, trace.set_span_in_context(trace.NonRecordingSpan(about)))
    return headers


def _marked(about: SpanContext) -> SpanContext:
    """Return a span's context that says that the job is one of many."""
    state = [_MANY, *((key, value) for key, value in about.trace_state.items() if key != _MANY[0])]
    return SpanContext(about.trace_id, about.span_id, False, about.trace_flags, TraceState(state))  # noqa: FBT003 - is_remote


def _fail(span: Span, error: BaseException) -> None:
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    span.record_exception(error)
    span.set_attribute("error.type", name)
    span.set_status(StatusCode.ERROR, str(error))


# Running


def _context_of(headers: Mapping[str, Any]) -> Context:
    """Return the context that a job carries. Headers of other programs may have any JSON value."""
    return propagate.extract(
        {name: value for name, value in headers.items() if isinstance(value, str)}, context.Context()
    )


class _Attempts(Middleware):
    """Writes a span for each attempt."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    def passed_on(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return the headers of jobs that a C++ handler sends, one by one and in a batch."""
        about = trace.get_current_span().get_span_context()
        return (_headers_of(about), _headers_of(_marked(about))) if about.is_valid else ({}, {})

    @contextmanager
    def running(self, job: CurrentJob) -> Generator[None]:
        """Run an attempt in its span."""
        sent = _context_of(job.headers)
        sender = trace.get_current_span(sent).get_span_context()
        if job.tick is not None or sender.trace_state.get(_MANY[0]) == _MANY[1]:
            sent = trace.set_span_in_context(trace.INVALID_SPAN, sent)
        attributes = _attributes("process", "process", job.queue, job.task)
        attributes |= {"messaging.message.id": job.id, "leveret.retry_count": job.retry_count}
        senders = [sender]
        if (batch := job._batch) is not None:  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users
            senders = [
                trace.get_current_span(_context_of(json.loads(each))).get_span_context() for each in batch.headers()
            ]
            attributes["messaging.batch.message_count"] = len(senders)
        links = {(each.trace_id, each.span_id): trace.Link(each) for each in senders if each.is_valid}
        span = self._tracer.start_span(f"process {job.task}", sent, SpanKind.CONSUMER, attributes, list(links.values()))
        token = context.attach(trace.set_span_in_context(span, sent))
        try:
            yield
        except RetryAfter as asked:
            # The handler asks for a retry, which is not a failure. The exception that caused it may be one.
            if (cause := asked.__cause__ if asked.__suppress_context__ else asked.__context__) is not None:
                span.record_exception(cause)
            raise
        except BaseException as error:
            _fail(span, error)
            raise
        finally:
            context.detach(token)
            span.end()
