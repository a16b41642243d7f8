"""A job that `send` accepts survives retries, dying and replay, and `ended` gets all of it."""

from __future__ import annotations

import queue
import uuid

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE

MIB = 1 << 20


class Heard(leveret.Middleware):
    def __init__(self):
        self.jobs = queue.SimpleQueue()
        self.failures = 0

    def ended(self, job):
        if self.failures:
            self.failures -= 1
            raise leveret.RetryAfter(0)
        self.jobs.put((job.state, job.args, job.result, job.failure))

    def next(self, size=0):
        """Before a notice, `size` bytes are written or read up to 8 times, at 1 MB a second or more."""
        return self.jobs.get(timeout=PATIENCE + 8 * size / 1e6)


@pytest.fixture
def heard(monkeypatch):
    """Middleware with a queue of notices of its own, which is named after its module."""
    monkeypatch.setattr(Heard, "__module__", f"largest{uuid.uuid4().hex[:12]}")
    return Heard()


@pytest.mark.parametrize("size", [MIB - 1, 2 * MIB, pytest.param(64 * MIB, marks=pytest.mark.nightly)])
def test_a_large_job_is_retried_dies_is_replayed_and_ends_with_a_large_result(broker, heard, size):
    size = min(size, 7 * MIB) if broker.url.startswith("amqp") else size  # RabbitMQ 4 takes a notice of 16 MiB
    app = leveret.App(broker.url, middleware=[heard])
    attempts = []

    @app.task(name="work", queue=broker.queue, max_retries=2, backoff=lambda _: 0)
    def work(text: str) -> str:
        attempts.append(len(text))
        if len(attempts) <= 3:
            raise ConnectionError("not yet")
        return "y" * (size - 2)

    text = "x" * (size - len('{"task":"work","args":[""],"retry_count":0,"max_retries":2,"retries_of_task":true}'))
    with app, app.worker():
        heard.failures = 1
        job = work.send(text)
        state, args, _, failure = heard.next(size)
        assert (state, failure.reason, failure.attempts, args == (text,)) == ("dead", "exception", 3, True)
        assert connection_of(app).client().replay(broker.queue, [job.id], all=False) == 1
        state, args, result, failure = heard.next(size)
    assert (state, failure, args == (text,), result == "y" * (size - 2)) == ("succeeded", None, True, True)
    assert attempts == [len(text)] * 4


def test_ended_gets_the_deepest_arguments_and_results(tmp_path, heard):
    app = leveret.App(f"sqlite:///{tmp_path}/jobs.db", middleware=[heard])

    @app.task
    def echo(value):
        return value

    deep = "core"
    for _ in range(126):
        deep = [deep]
    with app, app.worker():
        heard.failures = 1  # so that the notice is split
        echo.send_many([(deep,), (deep,)])
        assert [heard.next(), heard.next()] == [("succeeded", (deep,), deep, None)] * 2
