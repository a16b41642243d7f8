"""Cancellations, numbers and passwords that change while jobs wait."""
# ruff: noqa: F811 - fixtures of another module

import threading
from concurrent.futures import ThreadPoolExecutor

import leveret
import pytest
from leveret import _core, at_most
from leveret._tasks.publishing import connection_of
from leveret._workflows.children import descendants
from support.postgresql_schema import query, schema_of
from support.postgresql_server import new_schema
from support.processes import PATIENCE, until
from system.admin.test_exact_actions import on, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.more

STORES = ["sqlite", "postgresql", "rabbitmq+sqlite"]
HIDE_CANCELLATIONS = """
CREATE FUNCTION leveret.hide() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := -NEW.n; RETURN NEW; END';
CREATE TRIGGER hide BEFORE INSERT ON leveret.cancelled FOR EACH ROW EXECUTE FUNCTION leveret.hide()
"""
SHOW_CANCELLATIONS = "UPDATE cancelled SET n = count_up('cancelled', 1) + 1"


def work(site):
    site.app.worker(queues=[site.queue]).run_until_idle(PATIENCE)


def ready_jobs(site):
    return site.client.stats(site.queue)[0]["ready_jobs"]


@on("postgresql")
def test_jobs_leave_a_paused_queue_if_their_worker_hears_of_their_cancellation_after_returning_them(site):
    go_on = threading.Event()

    @site.app.task(name="hold", queue=site.queue)
    def hold(number: int) -> None:
        site.ran.append(number)
        go_on.wait(2 * PATIENCE)

    jobs = hold.send_many((number,) for number in range(4))
    query(site.url, HIDE_CANCELLATIONS)
    with site.app.worker(queues=[site.queue]):
        until(lambda: site.ran, "the first job runs")
        assert site.client.cancel([jobs[1].id, jobs[2].id]) == [False, False]
        site.app.pause(site.queue)
        until(lambda: ready_jobs(site) == 3, "the others have returned")
        go_on.set()
        query(site.url, f"SET search_path = {schema_of(site.url)}; {SHOW_CANCELLATIONS}")
        until(lambda: ready_jobs(site) == 1, "the cancelled jobs are gone")
        assert [each.state for each in site.app.results([jobs[1], jobs[2]], PATIENCE)] == 2 * ["cancelled"]
        site.app.resume(site.queue)
        jobs[3].result(PATIENCE)
    assert site.ran == [0, 3]


@on(*STORES)
def test_a_worker_takes_cancelled_jobs_out_of_a_paused_queue_unless_they_must_undo(site, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "a:" + 32 * "s")  # so `site` cannot change their messages
    with leveret.App(site.url) as app:

        @app.task(name="plain", queue=site.queue)
        def plain(number: int) -> None:
            site.ran.append(number)

        @app.task(name="order", queue=site.queue, catch_cancel=True)
        def order() -> None:
            try:
                leveret.current_job().sleep("delivery", 3600)
            except leveret.JobCancelled:
                site.ran.append("undone")
                raise

        undoing, jobs = order.send(), plain.options(delay=3600).send_many((number,) for number in range(3))
        with app.worker():
            until(lambda: undoing.state() == "parked", "it sleeps")
            app.pause(site.queue)
            until(lambda: site.client.stats(site.queue)[0]["consumers"] == 0, "the worker has paused")
            site.client.cancel([undoing.id, jobs[0].id, jobs[2].id])
            until(lambda: site.client.stats(site.queue)[0]["delayed_jobs"] == 1, "the cancelled jobs are gone")
            app.resume(site.queue)
            assert site.client.end_delay(site.queue, jobs[1].id.partition("/")[0])
            assert [each.state for each in app.results([undoing, jobs[1]], PATIENCE)] == ["cancelled", "succeeded"]
    assert set(site.ran) == {1, "undone"}


@on(*STORES)
def test_a_new_worker_takes_cancelled_jobs_out_of_a_paused_queue(site, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "a:" + 32 * "s")  # so `site` leaves them, as it does those of a worker
    with leveret.App(site.url) as app:
        plain = app.task(name="plain", queue=site.queue)(lambda: None)
        jobs = plain.options(delay=3600).send_many([()] * 2)
        app.pause(site.queue)
        site.client.cancel([jobs[0].id])
        assert site.client.stats(site.queue)[0]["delayed_jobs"] == 2
        with app.worker():
            until(lambda: site.client.stats(site.queue)[0]["delayed_jobs"] == 1, "the cancelled job is gone")


@on(*STORES)
def test_a_worker_takes_out_cancelled_jobs_when_their_queue_is_paused_later(site, monkeypatch):
    def delayed_jobs(queue):
        return site.client.stats(queue)[0]["delayed_jobs"]

    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "a:" + 32 * "s")  # so `site` leaves them, as it does those of a worker
    with leveret.App(site.url) as app:
        later, first = queues = site.queue, f"{site.queue}-first"
        jobs = [
            app.task(name=queue, queue=queue)(lambda: None).options(delay=3600).send_many([()] * 2)[0]
            for queue in queues
        ]
        app.pause(first)
        site.client.cancel([job.id for job in jobs])
        with app.worker():
            until(lambda: delayed_jobs(first) == 1, "the worker has looked for both jobs")
            assert delayed_jobs(later) == 2
            app.pause(later)
            until(lambda: delayed_jobs(later) == 1, "it has looked again")


def catching_campaigns(site):
    """Return a task whose three children wait for two permits, which they keep for an hour."""

    @site.app.task(name="letter", queue=site.queue, limit=at_most(2, name=site.id, until="end"))
    def letter() -> None:
        site.ran.append("letter")
        leveret.current_job().sleep("for the answer", 3600)

    @site.app.task(name="campaign", queue=site.queue, catch_cancel=True)
    def campaign() -> None:
        try:
            leveret.current_job().start("letters", [letter.args() for _ in range(3)]).ends()
        except leveret.JobCancelled:
            site.ran.append("undone")
            raise

    return campaign


@on(*STORES)
def test_a_parent_that_catches_its_cancellation_starts_no_child_of_another_in_its_set(site):
    jobs = catching_campaigns(site).send_many([()] * 2)
    work(site)
    whole = _core.Canceller(terminate=False, is_single=False)
    for job in jobs:  # the worker is quicker than the canceller
        site.client.cancel([job.id], part_of=whole)
        work(site)
    while site.client.cancel_further(whole, is_complete=True):
        pass
    work(site)
    assert (site.ran, site.args("parked")) == (2 * ["letter"] + 2 * ["undone"], [])


def test_such_a_parent_ends_its_children_itself_if_its_canceller_is_killed(site, monkeypatch):
    monkeypatch.setattr(descendants, "_CANCELLER_TIME", 300)
    job = catching_campaigns(site).send()
    work(site)
    site.client.cancel([job.id], part_of=_core.Canceller(terminate=False, is_single=True))
    assert site.finish(job) == ["cancelled"]
    assert (site.ran, site.args("parked")) == (["letter", "letter", "undone"], [])


@pytest.mark.parametrize(
    ("site", "places", "keys", "number"),
    [*((store, 2, 2, None) for store in STORES), ("sqlite", 0, 210, None), ("sqlite", 2, 2, 2)],
    indirect=["site"],
)
def test_a_quota_that_a_deployment_raises_applies_to_the_jobs_that_wait(site, places, keys, number):
    for quota in 1, 3:
        limits = [at_most(places, name=f"places-{site.id}", key="key")] if places else []
        limits.append(at_most(quota, per=3600, name=site.id, key="key"))
        with leveret.App(site.url) as app:

            @app.task(name="load", queue=site.queue, limit=limits)
            def load(key: int) -> None:
                site.ran.append(key)

            if quota == 1:
                load.send_many((key,) for key in 5 * [*range(keys)])
                if number:
                    app.set_limit(site.id, number)
            app.worker().run_until_idle(PATIENCE)
        assert sorted(site.ran) == sorted((number or quota) * [*range(keys)])


@on(*STORES)
def test_a_quota_that_is_lowered_and_raised_again_keeps_what_was_used(site):
    @site.app.task(name="ask", queue=site.queue, limit=at_most(9, per=3600, cost="tokens", name=site.id))
    def ask(tokens: int) -> None:
        site.ran.append(tokens)

    ask.send(6)
    work(site)
    site.app.set_limit(site.id, 2)
    ask.send_many([(1,)] * 9)
    work(site)
    site.app.reset_limit(site.id)
    work(site)
    assert site.ran == [6, 1, 1, 1]


def test_tell_fails_with_a_refused_password_but_the_result_of_a_step_waits(postgres):
    user = new_schema()
    url = postgres.add_role(user, "first", "IN ROLE app") + f"?schema={user}"
    with ThreadPoolExecutor() as threads, leveret.App(url, publish_deadline=2 * PATIENCE) as app:
        job, client = app.send_task("order"), connection_of(app).client()
        postgres.sql(f"ALTER ROLE {user} PASSWORD 'second'")
        postgres.sql(f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = '{user}'")  # noqa: S608
        stored = threads.submit(client.keep_entry, _core.steps_gate(job.id, 0), job.id, "step pay", b"{}")
        of_cpp = threads.submit(client.tell, job.id, "paid", b'{"result":1}')
        for told in threads.submit(job.tell, "paid", 1), of_cpp:
            with pytest.raises(leveret.BrokerUnavailable, match="password"):
                told.result(PATIENCE)
        postgres.sql(f"ALTER ROLE {user} PASSWORD 'first'")
        assert stored.result(PATIENCE) is None
