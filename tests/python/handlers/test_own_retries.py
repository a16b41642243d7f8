"""Retries that `max_retries` does not limit, the notes of a failure, and `job.duplicate`."""

from __future__ import annotations

import asyncio

import leveret
import pytest
from leveret.testing import Engine


def test_a_retry_that_is_not_limited_counts_and_leaves_other_failures_limited(app):
    seen = []

    @app.task(max_retries=0)
    def poll():
        seen.append(leveret.current_job().retry_count)
        if len(seen) < 5:
            raise leveret.RetryAfter(1, limited=False)
        raise KeyError

    with Engine(app) as engine:
        job = poll.send()
        engine.advance(3600)
        assert (seen, job.state()) == ([0, 1, 2, 3, 4], "dead")


def test_a_retry_that_is_not_limited_counts_also_after_a_new_step(app):
    @app.task(max_retries=0)
    def poll():
        job = leveret.current_job()
        job.step(f"step {job.retry_count}", int)
        if job.retry_count < 2:
            raise leveret.RetryAfter(1, limited=False)
        return job.retry_count

    with Engine(app) as engine:
        job = poll.send()
        assert engine.advance(2).succeeded == 1
        assert job.result(0) == 2


@pytest.mark.parametrize(("notes", "kept"), [([], []), (["a", "b"], ["a", "b"]), (["x" * 5000, "b"], ["x" * 998, "b"])])
def test_a_dead_job_keeps_the_end_of_its_exceptions_notes(app, notes, kept):
    @app.task(max_retries=0)
    def fail():
        error = KeyError(7)
        for note in notes:
            error.add_note(note)
        raise error

    with Engine(app) as engine:
        job = fail.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead) as raised:
            job.result(0)
    assert (raised.value.type, raised.value.message, raised.value.notes) == ("KeyError", "7", kept)
    assert raised.value.traceback.endswith("raise error")


def test_a_job_says_whether_it_is_a_duplicate(app):
    @app.task
    def plain():
        pass

    @app.task(idempotency_key="order")
    def once(order):
        pass

    with_id = plain.options(id="order-17")
    assert [each.send().duplicate for each in (plain, plain, with_id, with_id)] == [False, False, False, True]
    assert [once.send(1).duplicate, once.send(1).duplicate] == [False, True]
    assert [asyncio.run(once.send_async(order)).duplicate for order in (1, 2)] == [True, False]
    assert [job.duplicate for job in once.send_many([(3,), (2,), (4,)])] == [False, True, False]
    assert not app.job("order-17").duplicate
