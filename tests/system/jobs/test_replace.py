"""A send with `replace=True` gives the waiting job its arguments and its time, on each store."""

from __future__ import annotations

import asyncio
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import leveret
import pytest
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more


@pytest.fixture(params=["memory", "sqlite", "postgresql", "rabbitmq+sqlite", "rabbitmq+postgresql"])
def url(request, url_on, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "one:" + "s" * 32)
    broker, _, store = request.param.partition("+")
    if not store:
        return url_on(broker)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on(store)}"


class Site:
    def __init__(self, url, **settings):
        self.app, self.saved = leveret.App(url), []
        self.busy, self.go_on = threading.Event(), threading.Event()

        @self.app.task(name="save", unique_until="start", idempotency_key="document", **settings)
        def save(document, text):  # noqa: ARG001 - the key
            if text == "slow":
                self.busy.set()
                self.go_on.wait(PATIENCE)
            self.saved.append(text)
            return text

        self.save = save.options(replace=True)


def test_the_job_keeps_its_id_and_gets_the_latest_arguments_and_time(url):
    site, other = Site(url), Site(url)
    with site.app, other.app:
        jobs = [site.save.send(1, "a"), other.save.options(delay=3600).send(1, "b")]
        assert jobs[0].state() == "scheduled"
        jobs += [*other.save.send_many([(1, "c")]), asyncio.run(site.save.send_async(1, "d"))]
        assert {job.id for job in jobs} == {jobs[0].id}
        assert [job.duplicate for job in jobs] == [False, True, True, True]
        with site.app.worker():
            assert [job.result(PATIENCE) for job in jobs] == ["d"] * 4
    assert site.saved == ["d"]


def test_a_new_job_takes_the_key_from_one_that_a_worker_holds(url):
    site = Site(url)
    with site.app:
        site.save.send(1, "slow")
        held = site.save.send(2, "old")
        with site.app.worker():
            assert site.busy.wait(PATIENCE)
            latest = site.save.options(delay=0.01).send(2, "new")
            during = site.save.send(1, "during")
            site.go_on.set()
            assert (latest.result(PATIENCE), during.result(PATIENCE)) == ("new", "during")
            assert held.result(PATIENCE) == ("new" if latest.id == held.id else "old")


def test_a_job_that_waits_for_a_permit_is_replaced_too(url):
    site = Site(url, limit=leveret.at_most(1, key="document"))
    with site.app, site.app.worker(threads=2):
        site.save.send(1, "slow")
        assert site.busy.wait(PATIENCE)
        jobs = []
        for text in "abc":
            jobs.append(site.save.send(1, text))
            until(lambda: jobs[0].state() == "parked", "it waits for the permit")
        site.go_on.set()
        assert [job.result(PATIENCE) for job in jobs] == ["c"] * 3
        until(lambda: not list(site.app.limits()), "no permit is left")
    assert site.saved == ["slow", "c"]


def test_the_latest_text_of_each_document_is_saved_while_senders_and_workers_race(url):
    site = Site(url)

    def edit(sender):
        return [site.save.send(sender % 2, f"{sender} {n}") for n in range(25)]

    with site.app, site.app.worker(threads=2), ThreadPoolExecutor(4) as senders:
        for sender, jobs in enumerate(senders.map(edit, range(4))):
            for n, job in enumerate(jobs):
                by, version = map(int, job.result(PATIENCE).split())
                assert by % 2 == sender % 2
                assert by != sender or version >= n
        assert site.save.send(0, "last").result(PATIENCE) == "last"
    assert len(site.saved) == len(set(site.saved))


def test_a_cancelled_job_is_not_replaced(url):
    site = Site(url)
    with site.app:
        site.save.options(delay=3600).send(1, "a").cancel()
        job = site.save.send(1, "b")
        with site.app.worker():
            assert job.result(PATIENCE) == "b"


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({}, 'give unique_until="start"'),
        ({"idempotency_key": "a"}, 'give unique_until="start"'),
        ({"unique_until": "end"}, 'give unique_until="start"'),
        ({"unique_until": "start", "id": "a"}, "keeps its id"),
        ({"unique_until": "start", "transaction": object()}, "cannot be part of a transaction"),
    ],
)
def test_options_that_leave_no_job_to_replace_are_refused(options, said):
    with pytest.raises(ValueError, match=said):
        leveret.App("memory://").send_task("save", replace=True, **options)


def test_rabbitmq_without_a_sql_store_refuses_it(node):
    site = Site(node.url)
    with site.app, pytest.raises(leveret.Unsupported, match="cannot replace a waiting job"):
        site.save.send(1, "a")
