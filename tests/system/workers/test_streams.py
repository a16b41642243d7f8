"""RabbitMQ's streams forget. Pauses, schedules, priorities and cancellations must outlast that."""

from __future__ import annotations

import contextlib
import os

import leveret
import pytest
from support.effects import Effects
from support.processes import Broker, Worker, until
from support.streams import CANCELLED, CONTROL, FACTS, Host, facts_of

pytestmark = pytest.mark.long("has a virtual host of its own, and fills or breaks its streams")


@pytest.fixture
def host(node):
    return Host(node)


@pytest.fixture
def jobs(host, tmp_path):
    return Broker(host.url, "jobs", tmp_path)


@pytest.fixture
def app(host):
    with leveret.App(host.url) as made:
        yield made


def test_looking_publishes_nothing_and_a_start_only_reports(host, jobs, effects):
    jobs.drain(effects)
    before = host.published()
    for _ in range(3):
        with host.client() as client:
            client.facts(0)
            client.known("worker", "")
    assert host.published() == before
    places = {stream: host.read(stream, "last") for stream in (FACTS, CONTROL, CANCELLED)}
    jobs.drain(effects)
    assert places == {stream: host.read(stream, "last") for stream in places}


def test_a_reader_goes_on_from_its_place_after_a_lost_connection(host):
    with host.client() as writer:
        for number in range(100):
            writer.set_facts([(f"fact/{number}", b"1")])
    with host.client() as reader:
        revision = reader.facts(0)[0]
        before = host.delivered()
        host.node.ctl("eval", 'rabbit_networking:close_all_connections("a test")')
        with host.client() as writer:
            writer.declare("noted")  # writes a fact, and reads none
        until(lambda: reader.facts(revision)[2] != [], "the reader has the news")
        assert reader.facts(revision)[1] is False
        assert host.delivered() - before < 10


def test_a_reader_notices_a_new_stream_although_that_is_longer(host):
    with host.client() as reader, host.client() as writer:
        writer.set_facts([("old", b"1")])
        until(lambda: "old" in facts_of(reader), "the reader has the fact")
        revision = reader.facts(0)[0]
        host.delete(FACTS)
        for number in range(10):
            writer.set_facts([(f"new/{number}", b"1")])
        until(lambda: "new/9" in facts_of(reader), "the reader has the new stream")
        assert "old" not in facts_of(reader)
        assert reader.facts(revision)[1] is True


def test_facts_keep_their_order_when_the_stream_has_lost_its_start(host):
    host.declare(FACTS, {"x-max-length-bytes": 1_000_000})
    names = [f"tick/{number * 37 % 100}" for number in range(100)]
    with host.client() as writer:
        for name in names:
            writer.set_facts([(name, b"1")])
        for _ in range(40):
            writer.set_facts([("filler", bytes(50_000))])
            writer.facts(0)
    until(lambda: host.first_place(FACTS) > 100, "the stream has lost its start")
    with host.client() as reader:
        assert list(facts_of(reader)) == [*names, "filler"]


def test_the_facts_of_20_000_schedules_fit_and_more_than_16_mb_are_refused(host):
    value = os.urandom(700)
    with host.client() as writer:
        for first in range(0, 20_000, 2_000):
            writer.set_facts([(f"schedules/{number}", value) for number in range(first, first + 2_000)])
    with host.client() as client:
        with pytest.raises(leveret.Error, match="RabbitMQ keeps 16000000; remove some"):
            client.set_facts([(f"large/{number}", bytes(1_000_000)) for number in range(2)])
        assert list(facts_of(client)) == [f"schedules/{number}" for number in range(20_000)]
        client.set_facts([("schedules/0", None)])


def test_a_worker_finds_jobs_of_priority_without_the_facts(host, jobs, app, effects):
    effect = Effects(app, "jobs", ignore_result=True).effect
    effect.options(priority="high").send(str(jobs.effects_file), 1)
    effect.options(priority="low").send(str(jobs.effects_file), 2)
    host.delete(FACTS)
    jobs.drain(effects)
    assert jobs.times_run() == {1: 1, 2: 1}


def test_200_000_cancellations_outlast_the_stream_that_older_versions_read(host, jobs, app, effects):
    effect = Effects(app, "jobs", ignore_result=True).effect
    first, _, last = (effect.send(str(jobs.effects_file), n) for n in range(3))
    with host.client() as client:
        client.cancel([first.id, *(f"other/{number + 1}" for number in range(200_000)), last.id])
    host.delete(CONTROL)
    jobs.drain(effects)
    assert jobs.times_run() == {1: 1}


@contextlib.contextmanager
def without_streams(host):
    """Let the host's user read its queue, but no stream."""
    host.node.ctl("set_permissions", "-p", host.name, "guest", ".*", ".*", "^jobs")
    yield
    host.node.ctl("set_permissions", "-p", host.name, "guest", ".*", ".*", ".*")


@pytest.mark.parametrize("stream", [FACTS, CANCELLED, CONTROL])
def test_a_worker_starts_no_job_while_it_cannot_read_a_stream(host, jobs, app, effects, stream):
    effect = Effects(app, "jobs", ignore_result=True).effect
    effect.send(str(jobs.effects_file), 1)
    host.delete(stream)
    with host.channel() as channel:
        channel.queue_declare(stream, durable=True)  # as if the broker had no streams
    with Worker(effects, "--url", host.url, "--queue", "jobs", "--pool", "threads", "--burst", banner=False) as burst:
        burst.wait(expect=1)
        assert "Amazon MQ" in burst.log[-1]
    with jobs.worker(effects) as worker:
        worker.wait_log("this worker starts no job")
        with host.channel() as channel:
            found = channel.queue_declare("jobs", passive=True).method
        assert (found.message_count, found.consumer_count) == (1, 0)
        host.delete(stream)
        until(lambda: jobs.times_run() == {1: 1}, "it starts the job")
        worker.stop()


def test_a_job_that_was_cancelled_while_its_worker_was_away_does_not_start(host, jobs, app, effects):
    effect = Effects(app, "jobs", ignore_result=True).effect
    with jobs.worker(effects) as worker:
        with without_streams(host):
            host.node.ctl("eval", 'rabbit_networking:close_all_connections("a test")')
            worker.wait_log("cancelled_jobs_unknown")
            with host.client() as client:
                client.cancel([effect.send(str(jobs.effects_file), 1).id])
            effect.send(str(jobs.effects_file), 2)
            with host.channel() as channel:
                until(lambda: channel.queue_declare("jobs", passive=True).method.message_count == 0, "it has both")
        until(lambda: 2 in jobs.times_run(), "the other job runs")
        assert worker.stop()["cancelled"] == 1
    assert jobs.times_run() == {2: 1}


def test_a_worker_warns_of_streams_that_have_lost_what_it_needs(host, jobs, effects):
    for stream in (FACTS, CANCELLED):
        host.declare(stream, {"x-max-length-bytes": 200_000})
        host.mark(stream, 10, 30_000)
        until(lambda stream=stream: host.first_place(stream) > 0, "the stream has lost its start")
    with jobs.worker(effects) as worker:
        worker.wait_log("pauses and schedules may be missing; a policy with max-age")
        worker.wait_log("so cancelled jobs may run; a policy with max-age")
        worker.stop()


@pytest.mark.parametrize("size", [(5, 2), pytest.param((50, 12), marks=pytest.mark.nightly("takes minutes"))], ids=str)
def test_everything_outlasts_a_year_of_idle_workers_and_a_start_does_not_grow(host, jobs, app, effects, size):
    """Each month overwrites both streams: their retention is shortened, and minutes pass without waiting."""
    host.declare(FACTS, {"x-max-length-bytes": 1_000_000})
    host.declare(CONTROL, {"x-max-length-bytes": 100_000})
    path = str(jobs.effects_file)
    effect = Effects(app, "jobs", ignore_result=True).effect
    effect.send(path, -1).cancel()
    host.cancel_as_before(effect.send(path, -2).id)
    app.pause("jobs")
    app.schedules.add("yearly", leveret.cron("@yearly"), effect.args(path, -3))
    app.close()
    workers, months = size
    starts, loads = [], []
    for month in range(months):
        with contextlib.ExitStack() as stack:
            idle = [stack.enter_context(host.client()) for _ in range(workers)]
            revisions = [client.facts(0)[0] for client in idle]
            before, first = host.published(), host.read(FACTS, "last")["x-stream-offset"]
            for minute in range(500 // workers):
                for number, client in enumerate(idle):
                    client.set_facts([(f"alive/{number % 2}", str(minute).encode().ljust(2_000))])
                    revisions[number] = client.facts(revisions[number])[0]
            loads.append(host.published() - before)
            # Then only older workers write, while the others read.
            host.mark(FACTS, 60, 20_000)
            until(lambda: "x-leveret-until" in host.read(FACTS, "last") or host.mark(FACTS, 1, 20_000), "a snapshot")
            until(lambda first=first: host.first_place(FACTS) > first, "the last month is gone")
        before = host.delivered()
        jobs.drain(effects)
        starts.append(host.delivered() - before)
        host.mark(CONTROL, 10, 30_000)
        until(lambda month=month: host.first_place(CONTROL) > 10 * month + 2, "the cancellations are gone there")
    print(f"messages for each start: {starts}; published for 500 signs of life: {loads}")  # noqa: T201
    assert max(starts) < 400
    assert max(loads) < 550, "snapshots add at most a tenth"
    assert jobs.times_run() == {}
    with leveret.App(host.url) as later:
        assert [schedule.name for schedule in later.schedules.list()] == ["yearly"]
        effect = Effects(later, "jobs", ignore_result=True).effect
        effect.options(priority="high").send(path, 1)
        jobs.drain(effects)
        assert jobs.times_run() == {}, "the queue is paused"
        later.resume("jobs")
    assert jobs.drain(effects)["cancelled"] == 2
    assert jobs.times_run() == {1: 1}
