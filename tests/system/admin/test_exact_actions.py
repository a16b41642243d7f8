"""An operator's action changes the jobs that were meant, and has no effect on others."""

import json
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import leveret
import leveret.dashboard
import pika
import psycopg
import pytest
from leveret._admin.actions import waiting_jobs
from leveret._admin.actions.dead_jobs import Selection
from leveret._admin.jobs import lookup
from leveret._admin.jobs.search import Filter
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import Spec
from leveret.cli import main
from leveret.testing import Engine
from support.dashboard_requests import ask
from support.processes import PATIENCE, until
from support.redis_server import RedisServer

pytestmark = pytest.mark.more

LATER = 2**50
WITH_GATES = ["memory", "sqlite", "postgresql", "rabbitmq+sqlite"]
WITH_IDS = [*WITH_GATES, "rabbitmq+postgresql", "rabbitmq+redis"]


def on(*brokers):
    return pytest.mark.parametrize("site", brokers, indirect=True)


class Site:
    """An app with a queue of its own."""

    def __init__(self, url, folder):
        self.url, self.folder, self.queue = url, folder, f"jobs-{uuid.uuid4().hex[:12]}"
        self.id = f"refund-{self.queue}"
        self.app = leveret.App(url)
        self.client = connection_of(self.app).client()
        self.is_down = True
        self.ran = []

        @self.app.task(name="ingest", queue=self.queue, max_retries=0)
        def ingest(tenant: int, document: object = None) -> None:
            if self.is_down:
                raise ConnectionError(document)
            self.ran.append(tenant)

        @self.app.task(name="flow", queue=self.queue, catch_cancel=self.client.abilities().keeps_gates)
        def flow(tenant: int, below: list[int]) -> None:
            job = leveret.current_job()
            if below:
                job.start("child", [flow.args(tenant=below[0], below=below[1:])]).ends()
            else:
                job.start("child", [ingest.options(delay=3600).args(tenant=tenant)]).ends()
            self.ran.append(tenant)

        self.ingest, self.flow = ingest, flow
        self.refund = ingest.options(id=self.id)

    def args(self, state):
        return sorted(job.args for job in self.app.jobs(state=state, queue=self.queue))

    def work_until(self, count, state):
        with self.app.worker(queues=[self.queue]):
            until(lambda: len(self.args(state)) == count, f"{count} jobs are {state}")

    def finish(self, *jobs):
        self.is_down = False
        with self.app.worker(queues=[self.queue]):
            return [ended.state for ended in self.app.results(jobs, PATIENCE)]

    def replay(self):
        found = Selection(self.client, Filter([self.queue]), every=True)
        return found.run_again(), len(found.id_taken)

    def command(self, *words):
        with pytest.raises(SystemExit) as end:
            main([*words, "--queue", self.queue, "--url", self.url])
        return end.value.code

    def act(self, action, ids=None, **fields):
        """Count and act in a dashboard that lacks the tasks."""
        body = {"action": action, "filter": {"queue": self.queue, **fields}, "ids": ids, "until": LATER}
        with leveret.App(self.url) as bare, closing(leveret.dashboard.site(bare, history=self.folder / "h.db")) as page:
            return ask(page, "/act/count", body).json, ask(page, f"/act/{action}", body).json


@pytest.fixture(scope="module")
def redis():
    with RedisServer() as server:
        yield server.url


@pytest.fixture
def site(request, url_on, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])  # loading an app changes both
    monkeypatch.setattr(Spec, "imports_as_workers_do", Spec.imports_as_workers_do)
    names = getattr(request, "param", "sqlite").split("+")
    urls = [request.getfixturevalue(name) if name == "redis" else url_on(name) for name in names]
    made = Site("?results=".join(urls), tmp_path)
    with made.app:
        yield made


def send_look_alikes(site, action):
    """Return the state in which the jobs await the action."""
    task = site.ingest.options(delay=3600) if "cancel-all" in action else site.ingest
    task.send(17, 1), task.send(4, 17), task.send(tenant=17)
    if "cancel-all" in action:
        return "scheduled"
    site.work_until(3, "dead")
    return "dead"


@pytest.mark.parametrize(
    ("site", "action"),
    [
        *((broker, "jobs cancel-all --in-store") for broker in WITH_GATES[1:]),
        *((broker, "jobs erase") for broker in ("sqlite", "postgresql", "rabbitmq+redis")),
        *(("sqlite", f"dead {verb}") for verb in ("replay", "drop", "done")),
        ("rabbitmq", "dead drop"),
    ],
    indirect=["site"],
)
def test_a_command_needs_the_app_to_choose_by_a_positional_argument(site, action, capsys, monkeypatch):
    state = send_look_alikes(site, action)
    words = [*action.split(), "--contains", "tenant=17", "--yes"]
    assert site.command(*words) == 2
    assert site.args(state) == [(4, 17), (17, 1)]
    error = capsys.readouterr().err
    assert "means 2 jobs" in error
    assert "set LEVERET_APP" in error
    (site.folder / "tasks.py").write_text("import leveret")
    monkeypatch.setitem(sys.modules, "tasks", SimpleNamespace(app=site.app))
    assert site.command(*words) == 0
    assert site.args(state) == [(4, 17)]


def test_an_app_that_cannot_be_loaded_is_named_and_nothing_is_guessed(site, capsys, monkeypatch):
    state = send_look_alikes(site, "cancel-all")
    monkeypatch.setenv("LEVERET_APP", "missing:app")
    assert site.command("jobs", "cancel-all", "--contains", "tenant=17", "--yes", "--json") == 2
    printed = capsys.readouterr()
    assert (json.loads(printed.out)["cancelled"], site.args(state)) == (1, [(4, 17), (17, 1)])
    assert "missing" in printed.err


@pytest.mark.parametrize("action", ["cancel-all", "erase", "replay", "drop", "done"])
def test_a_dashboard_without_the_app_says_which_jobs_stay(site, action):
    state = send_look_alikes(site, action)
    counted, done = site.act(action, contains="tenant=17")
    assert (counted.get("waiting") or counted["found"]["count"]) == 1
    assert "means 2 jobs" in counted["undecided"] == done["undecided"]
    assert site.args(state) == [(4, 17), (17, 1)]


def test_a_job_that_was_picked_from_a_list_is_meant(site):
    job = site.ingest.send(17)
    site.work_until(1, "dead")
    assert site.act("drop", [job.id], contains="tenant=17")[1] == {"done": 1}


@on(*WITH_GATES[:3])
def test_erase_leaves_look_alikes(site):
    others = [site.ingest.send(4, each) for each in (17, [17], {"": 17}, "/a?tenant=17", "tenant=170")]
    site.finish(site.ingest.send(17), site.ingest.send(tenant=17), *others)
    with leveret.App(site.url) as bare:
        assert bare.erase(task="other", contains="tenant=17") == 0
        with pytest.raises(ValueError, match=r"erased 1 job, but .* means 5 jobs .* use the app that has their tasks"):
            bare.erase(contains="tenant=17")
    assert site.app.erase(contains="tenant=17") == 1
    assert {site.app.job(job.id).state() for job in others} == {"succeeded"}


def test_a_name_and_a_value_in_a_text_must_be_whole(site):
    site.finish(*(site.ingest.send(4, url) for url in ("/?user=17&a", "/?user=170", "/?superuser=17")))
    with pytest.raises(ValueError, match=r"erased 1 job, but .* means 2 jobs"):
        site.app.erase(contains="user=17")
    assert site.args("succeeded") == [(4, "/?superuser=17"), (4, "/?user=170")]


class Slow:
    """A client that lets workers run after each cancellation, which it makes one by one."""

    def __init__(self, site):
        self.site = site

    def __getattr__(self, name):
        return getattr(self.site.client, name)

    def cancel(self, ids, *more, **named):
        ended = []
        for each in sorted(ids, reverse=True):
            ended += self.site.client.cancel([each], *more, **named)
            self.site.app.worker(queues=[self.site.queue]).run_until_idle(PATIENCE)
        return ended


@on(*WITH_GATES)
def test_cancel_all_lets_no_workflow_go_on_without_its_child(site):
    jobs = [site.flow.options(id=f"{first}-{site.id}").send(17, [17]) for first in ("0", "doc")]
    jobs.append(site.flow.send(4, [17, 5, 17]))  # the top one and a middle one do not match
    site.work_until(8, "parked")
    meant = Filter([site.queue], contains="tenant=17", known=site.app.tasks, in_store=True)
    done = waiting_jobs.cancel_matching(Slow(site), meant, LATER)
    assert site.finish(*jobs) == ["cancelled", "cancelled", "succeeded"]
    assert (site.ran, done.waiting + done.running) == ([4], 9)


def test_of_jobs_that_are_cancelled_by_their_ids_parents_go_first(site):
    job = site.flow.send(17, [17])
    site.work_until(2, "parked")
    (grandchild,) = site.app.jobs(state="scheduled")
    assert lookup.cancel(Slow(site), [grandchild.id, job.id]) == [True, False]
    assert (site.finish(job), site.ran) == (["cancelled"], [])


def test_the_children_of_an_undecided_workflow_stay_with_it(site):
    job = site.flow.send(17, [17])
    site.work_until(2, "parked")
    assert waiting_jobs.cancel_matching(site.client, Filter(contains="tenant=17"), LATER) == (0, 0, 0, (job.id,))


@on(*WITH_IDS)
def test_a_job_stays_dead_while_a_later_one_with_its_id_waits_or_has_succeeded(site):
    site.refund.send(1)
    other = site.ingest.send(3)
    site.work_until(2, "dead")
    later = site.refund.send(2)
    assert site.replay() == (1, 1)
    site.finish(later, other)
    assert site.replay() == (0, 1)
    assert site.args("dead") == [(1,)]
    site.finish(site.refund.send(4))  # the refused replay has not kept the id
    assert sorted(site.ran) == [2, 3, 4]


@on(*WITH_IDS)
def test_a_replay_takes_a_free_id_for_one_of_its_dead_jobs(site):
    for number in (1, 2):
        site.refund.send(number)
        site.work_until(number, "dead")
    site.refund.send(3).cancel()
    assert site.replay() == (1, 1)
    assert site.finish(site.refund.send(4)) == ["succeeded"]  # finds the replayed job
    assert site.replay() == (0, 1)
    assert (site.ran, site.args("dead")) == ([1], [(2,)])


@on("rabbitmq+redis")
def test_the_oldest_dead_job_gets_the_id_although_a_later_one_has_overtaken_it(site, node):
    site.refund.send(1)
    site.work_until(1, "dead")
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:  # renews the queue, as a list does
        channel = connection.channel()
        channel.confirm_delivery()
        method, properties, body = next(channel.consume(f"{site.queue}.dead"))
        channel.basic_ack(method.delivery_tag)
        channel.cancel()
        site.refund.send(2)
        site.app.worker(queues=[site.queue]).run_until_idle(PATIENCE)
        channel.basic_publish("", f"{site.queue}.dead", body, properties)
    assert (site.replay(), site.args("dead")) == ((1, 1), [(2,)])


def test_an_earlier_success_and_an_idempotency_key_hold_up_no_replay(site):
    site.finish(site.refund.send(1))
    site.is_down = True
    keyed = site.ingest.options(idempotency_key="a", unique_until="end")
    site.refund.send(2), keyed.send(3)
    site.work_until(2, "dead")
    keyed.send(4)
    assert site.replay() == (2, 0)


def test_a_job_that_was_dead_for_months_gets_its_id_again(site):
    clock = leveret.App()  # an engine sets the clock of the whole process
    clock.task(name="nothing")(lambda: None)
    with Engine(clock, now=datetime.now(UTC) - timedelta(days=90)):
        site.refund.send(1)
    site.work_until(1, "dead")
    assert site.replay() == (1, 0)
    site.refund.send(2)
    assert site.args("queued") == [(1,)]


@on("postgresql")
def test_a_send_that_commits_during_a_replay_keeps_the_id(site, postgres):
    site.refund.send(1)
    site.work_until(1, "dead")
    with ThreadPoolExecutor() as pool, psycopg.connect(postgres.url) as db:
        site.refund.options(transaction=db).send(2)
        replay = pool.submit(site.replay)
        until(lambda: postgres.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") != "0", "the replay waits")
    assert (replay.result(), site.args("queued")) == ((0, 1), [(2,)])


@on("rabbitmq+redis", "rabbitmq+sqlite")
def test_a_job_that_rabbitmq_made_dead_is_not_held_up_by_its_own_id(site, node):
    job = site.refund.send(1)
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        method, properties, body = next(channel.consume(site.queue))
        channel.basic_publish("", f"{site.queue}.dead", body, properties)
        channel.basic_ack(method.delivery_tag)
    assert site.replay() == (1, 0)
    assert site.finish(job) == ["succeeded"]


def test_the_answer_of_a_replay_says_why_a_job_stays(site, capsys):
    site.refund.send(1)
    site.work_until(1, "dead")
    site.refund.send(2)
    for words in (
        ["dead", "replay", "--all", "--yes"],
        ["dead", "replay", site.id, "--yes"],
        ["jobs", "retry", site.id],
    ):
        assert site.command(*words) == 0
        line = capsys.readouterr().out
        assert f"left 1 dead, because another job with the same id is unfinished or has succeeded ({site.id})" in line
        assert "malformed" not in line
        site.command(*words, "--json")
        assert json.loads(capsys.readouterr().out)["id_taken"] == [site.id]
    assert site.act("replay")[1] == {"done": 0, "id_taken": 1}


def test_a_field_does_not_overrule_the_argument_with_its_name(site):
    site.finish(site.ingest.send(17, {"tenant": 18}), site.ingest.send(18, {"tenant": 17}))
    with pytest.raises(ValueError, match="erased 1 job, but cannot tell"):
        site.app.erase(contains="tenant=17")
    assert [job.args[0] for job in site.app.jobs(contains="tenant=17")] == [18]


def test_without_the_app_a_field_does_not_overrule_an_argument_without_a_name(site):
    site.finish(site.ingest.send(18, {"tenant": 17}))
    with leveret.App(site.url) as bare, pytest.raises(ValueError, match="erased 0 jobs, but cannot tell"):
        bare.erase(contains="tenant=17")


@on(*WITH_GATES)
def test_cancel_all_leaves_a_job_that_has_got_a_matching_ones_id_since_the_search(site, monkeypatch):
    first = site.refund.options(delay=3600).send(17)
    families = waiting_jobs._families  # noqa: SLF001 - the last part of the search

    def reuse_id(*args):
        first.cancel()
        site.refund.options(delay=3600).send(4)
        return families(*args)

    monkeypatch.setattr(waiting_jobs, "_families", reuse_id)
    meant = Filter([site.queue], contains="tenant=17", known=site.app.tasks, in_store=True)
    assert (waiting_jobs.cancel_matching(site.client, meant, LATER).waiting, site.args("scheduled")) == (0, [(4,)])


@on(*WITH_GATES)
@pytest.mark.parametrize("how", ["by a filter", "as children"])
def test_the_permit_of_a_cancelled_job_lets_out_no_other_cancelled_one(site, how, monkeypatch):
    monkeypatch.setattr("leveret._base.long_action._LARGEST_PAGE", 1)
    jobs = 3 if how == "by a filter" else 300  # the core takes jobs out of 200 messages at a time

    @site.app.task(name="limited", queue=site.queue, limit=leveret.at_most(1, name=site.id, until="end"))
    def limited(number: int) -> None:
        site.ran.append(number)
        raise leveret.RetryAfter(3600)

    @site.app.task(name="parent", queue=site.queue)
    def parent() -> None:
        leveret.current_job().start("children", [limited.args(n) for n in range(jobs)]).ends()

    top = [limited.send(n) for n in range(jobs)] if how == "by a filter" else [parent.send()]
    with site.app.worker(queues=[site.queue]):
        until(lambda: site.ran and len([*site.app.jobs(waits_for="limit", queue=site.queue)]) == jobs - 1, "they wait")
        until(lambda: site.args("scheduled"), "the holder waits for its retry")
        if how == "by a filter":
            waiting_jobs.cancel_matching(Slow(site), Filter([site.queue], in_store=True), LATER)
        else:
            top[0].cancel()
    site.app.worker(queues=[site.queue]).run_until_idle(PATIENCE)
    assert (len(site.ran), site.args("parked"), site.args("scheduled")) == (1, [], [])


@on("rabbitmq+redis")
def test_a_job_stays_dead_between_the_release_of_its_id_and_the_result_of_a_later_success(site):
    site.refund.send(1)
    site.work_until(1, "dead")
    site.finish(site.refund.send(2))
    site.client.erase([f"{site.id}/1"])  # leaves the store as it is between these two writes
    assert site.replay() == (0, 1)
