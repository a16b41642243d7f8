"""A connection that is cut at any byte of a statement or of its answer loses no job, and repeats none."""

from __future__ import annotations

import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from leveret._tasks.publishing import connection_of
from support.postgresql_site import RESULTS, new_site
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess

WHOLE = 1_000_000
SAMPLES = [
    pytest.param(2, id="some bytes"),
    pytest.param(None, id="every byte", marks=pytest.mark.nightly("thousands of connections")),
]


@pytest.fixture
def proxy(postgres):
    with ProxyProcess(postgres.port) as running:
        yield running


@pytest.fixture
def site(postgres, proxy, tmp_path):  # noqa: ARG001 - the proxy must outlive the site's programs
    with new_site(postgres, tmp_path) as made:
        yield made


def cuts(proxy, function, nth, sample):
    """Prepare one cut after another in the `nth` next call of `function`. The loop's body must lead to that call."""
    for way in ("up", "down"):

        def cut(place, way=way):
            proxy.tell(f"cut-at {way} {place} {nth} {function}(")
            yield
            until(lambda: proxy.tell("cut-size") > 0, f"{function} is cut at byte {place} on its way {way}")

        yield from cut(WHOLE)
        size = proxy.tell("cut-size")
        # The last 5 bytes of a statement ask for the commit, and the last 6 of an answer confirm it.
        ends = [0, size - 6, size - 5, size - 1]
        chance = random.Random(function + way)  # noqa: S311 - it chooses bytes, not secrets
        for place in range(0, size, 1 + size // 2000) if sample is None else ends + chance.sample(range(size), sample):
            yield from cut(place)


@pytest.mark.long("a connection for each cut")
@pytest.mark.parametrize("sample", SAMPLES)
def test_a_send_that_is_cut_stores_its_job_once(site, proxy, sample):
    note, numbers = site.new_app(proxy.port).tasks["note"], itertools.count()
    with site.app.worker():
        for _ in cuts(proxy, "v1_publish", 1, sample):
            n = next(numbers)
            assert note.send(site.file, n).result(PATIENCE) == n
        site.check_each_ended_once(range(next(numbers)))


@pytest.mark.long("a connection for each cut")
@pytest.mark.parametrize("sample", SAMPLES)
@pytest.mark.parametrize(
    "call",
    [
        pytest.param(("note", "v1_full_round", 1), id="take"),
        pytest.param(("note", "v1_full_round", 2), id="settlement"),
        pytest.param(("once", "v1_full_round", 1), id="take of a job that must not crash"),
        pytest.param(("once", "v1_bodies", 1), id="its body"),
        pytest.param(("once", "v1_full_round", 2), id="its start"),
        pytest.param(("once", "v1_full_round", 3), id="its settlement"),
    ],
)
def test_a_worker_that_is_cut_off_ends_its_job_once_and_counts_no_crash(site, proxy, call, sample):
    task, function, nth = call
    numbers = itertools.count()

    large = {"load": "x" * 33_000} if function == "v1_bodies" else {}  # a round brings small bodies itself

    def run_job():
        n = next(numbers)
        assert site.app.tasks[task].options(headers=large).send(site.file, n).result(PATIENCE) == n

    with site.new_app(proxy.port).worker():
        run_job()
        for _ in cuts(proxy, function, nth, sample):
            run_job()
            run_job()  # after this one, the worker has no round left to make
        site.check_each_ended_once(range(next(numbers)))


@pytest.mark.parametrize("options", [{}, {"idempotency_key": "k", "unique_until": "end"}], ids=["plain", "with a key"])
def test_a_send_whose_answer_is_lost_is_not_repeated_after_its_job_has_ended(site, proxy, options):
    note = site.new_app(proxy.port).tasks["note"]
    with ThreadPoolExecutor() as threads:
        with site.app.worker():  # it stops in time, because it would drop a repeated message
            note.send(site.file, 0).result(PATIENCE)
            proxy.tell("refuse")
            proxy.tell("cut-at down 0 1 v1_publish(")
            sending = threads.submit(note.options(**options).send, site.file, 1)
            until(lambda: site.count(RESULTS) == 2, "the job has ended")
        assert not sending.done()
        proxy.tell("accept")
        assert sending.result(PATIENCE).result(PATIENCE) == 1
    assert site.count("body") == 0
    site.check_each_ended_once(range(2))


@pytest.mark.long("a statement of 5 s")
@pytest.mark.each_broker_in_ci
def test_a_large_statement_on_a_slow_network_costs_no_role(site, proxy):
    slow = site.new_app(proxy.port)
    leader, rival = connection_of(slow).client(), connection_of(site.app).client()
    slow.tasks["note"].send("x" * (2 << 20), 0)  # declares the queue
    until(lambda: leader.lead("chief"), "it leads")
    proxy.tell("delay 0.015 1")
    with ThreadPoolExecutor() as pool:
        sent = pool.submit(slow.tasks["note"].send, "x" * (20 << 20), 1)
        until(lambda: rival.lead("chief") or sent.done(), "the job is stored")
        assert sent.result().id
        assert not rival.lead("chief")


@pytest.mark.nightly("a statement that takes longer than a lease")
def test_a_large_job_on_a_slow_network_stays_with_its_worker(site, proxy):
    slow = site.worker(port=proxy.port)
    proxy.tell("delay 0.045 1")
    job = site.app.tasks["note"].options(headers={"load": "x" * (60 << 20)}).send(site.file, 1)
    until(lambda: site.sql("SELECT msg FROM leased"), "the slow worker has it")
    site.worker()
    assert job.result(PATIENCE) == 1
    assert (site.sql("SELECT * FROM crash"), slow.stop()["succeeded"]) == ([], 1)
