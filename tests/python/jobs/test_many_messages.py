"""Reading results in any order parses each message only a few times."""

from __future__ import annotations

import leveret
import pytest
from leveret._jobs.receiver import Kept
from leveret._jobs.result_chunks import ChunkReader


@pytest.fixture
def parsed(monkeypatch):
    """The chunks that are parsed, once for each time."""
    chunks = []
    read = ChunkReader.read

    def counted(self, chunk, *args, **kwargs):
        chunks.append(chunk)
        read(self, chunk, *args, **kwargs)

    monkeypatch.setattr(ChunkReader, "read", counted)
    return chunks


def test_results_of_ordered_jobs_alternate_between_sixteen_messages(parsed):
    with leveret.App("memory://many-messages") as app:

        @app.task(ordered=True, key="key")
        def echo(key: int) -> int:
            return key

        jobs = echo.send_many((key,) for key in range(2000))
        app.worker().run_until_idle(timeout=60)
        assert list(jobs.results(timeout=60)) == list(range(2000))
    assert 16 <= len(parsed) == len(set(parsed))  # a slow machine makes more chunks, with its checkpoints


def kept_of(messages, jobs):
    kept = Kept([(f"m{number}", jobs) for number in range(messages)], int)
    for message in range(messages):
        kept.store(message, [b'{"line":1,"count":%d,"result":%d}\n' % (jobs, message)])
    return kept


def test_results_may_alternate_between_any_number_of_messages(parsed):
    kept = kept_of(100, 100)
    for line in range(1, 101):
        assert [kept.find(message, line).result for message in range(100)] == list(range(100))
    assert len(parsed) <= 400


def test_reading_in_order_keeps_few_messages_parsed():
    kept = kept_of(100, 1)
    for message in [*range(100), *range(100)]:
        kept.find(message, 1)
    assert sum(bool(part.rows) for part in kept.parts.values()) <= 20
