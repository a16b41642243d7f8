"""A cancellation or a purge takes its jobs as one set: none of them starts because another one has gone."""
# ruff: noqa: F811 - fixtures of another module

import json
import threading

import leveret
import pytest
from leveret import at_most
from leveret._admin.actions import waiting_jobs
from leveret._admin.actions.purge import purge
from leveret._admin.jobs.search import Filter
from leveret._base import long_action
from leveret._core import Client
from leveret._jobs import cancelling
from support.postgresql_schema import connect, query
from support.processes import PATIENCE, until
from system.admin.test_exact_actions import LATER, WITH_GATES, on, redis, site  # noqa: F401 - fixtures
from system.admin.test_long_actions import Stopped, _ctrl_c_raises  # noqa: F401 - a fixture

pytestmark = pytest.mark.more

STORES = ["sqlite", "postgresql", "rabbitmq+sqlite"]
NOTE_TRANSACTIONS = """
CREATE TABLE leveret.gone (msg bigint, xid xid8);
CREATE FUNCTION leveret.note() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN INSERT INTO gone VALUES (OLD.msg, pg_current_xact_id()); RETURN NULL; END';
CREATE TRIGGER note AFTER DELETE ON leveret.body FOR EACH ROW EXECUTE FUNCTION leveret.note()
"""


def work(site):
    site.app.worker(queues=[site.queue]).run_until_idle(PATIENCE)


def cancel_all(site):
    return waiting_jobs.cancel_matching(site.client, Filter([site.queue], in_store=True), LATER)


def campaigns(site, of_campaigns=None):
    """Return a task whose children wait for two permits, which they keep for an hour. It may have a limit too."""
    letters = at_most(2, name=site.id, until="end")
    limits = {None: [], "own": at_most(2, name=f"own-{site.id}", until="end")}

    @site.app.task(name="letter", queue=site.queue, limit=letters)
    def letter(number: int) -> None:
        site.ran.append(number)
        leveret.current_job().sleep("for the answer", 3600)

    @site.app.task(name="campaign", queue=site.queue, limit=limits[of_campaigns])
    def campaign(groups: list[int]) -> None:
        job = leveret.current_job()
        for each in [job.start(f"to {at}", map(letter.args, range(size))) for at, size in enumerate(groups)]:
            each.ends()
        site.ran.append("went on")

    return campaign, letter


@pytest.fixture
def quick_worker(site, monkeypatch):
    """Runs whatever a step of a cancellation has let out, before the next step."""
    further = Client.cancel_further

    def after_work(*args, **named):
        if any(each["ready"] for each in site.client.stats(f"{site.queue}.with-permit")):
            work(site)
        return further(*args, **named)

    monkeypatch.setattr(Client, "cancel_further", after_work)
    monkeypatch.setattr(long_action, "_LARGEST_PAGE", 1)


@on(*STORES)
@pytest.mark.usefixtures("quick_worker")
@pytest.mark.parametrize(
    ("limit", "parents", "groups", "how"),
    [
        (None, 1, [1010], "one"),
        (None, 1, [1, 3, 3], "one"),
        (None, 3, [3], "many"),
        ("own", 3, [3], "many"),
        ("own", 3, [3], "all"),
    ],
    ids=str,
)
def test_no_child_starts_while_its_family_is_cancelled(site, limit, parents, groups, how):
    jobs = campaigns(site, limit)[0].send_many([(groups,)] * parents)
    work(site)
    started = [*site.ran]
    {"one": jobs[0].cancel, "many": jobs.cancel, "all": lambda: cancel_all(site)}[how]()
    work(site)
    assert started
    assert (site.ran, site.args("parked"), {job.state() for job in jobs}) == (started, [], {"cancelled"})


@on(*STORES)
@pytest.mark.usefixtures("quick_worker")
def test_no_job_with_two_limits_starts_while_its_set_is_cancelled(site):
    limits = [at_most(2, name=f"each-{site.id}", key="key", until="end"), at_most(1, name=site.id, until="end")]

    @site.app.task(name="letter", queue=site.queue, limit=limits)
    def letter(key: int) -> None:
        site.ran.append(key)
        raise leveret.RetryAfter(3600)

    jobs = letter.send_many((number % 2,) for number in range(8))
    work(site)
    jobs.cancel()
    work(site)
    assert (len(site.ran), site.args("parked"), site.args("scheduled")) == (1, [], [])


@on(*STORES)
@pytest.mark.usefixtures("quick_worker")
def test_the_permits_of_a_cancelled_set_go_to_other_jobs(site):
    letter = campaigns(site)[1]
    jobs = letter.send_many((number,) for number in range(5))
    work(site)
    letter.send(-1)
    work(site)
    assert jobs.cancel() == 5
    work(site)
    assert sorted(site.ran) == [-1, 0, 1]


def test_a_stop_leaves_children_waiting_and_says_how_to_go_on(site, monkeypatch, caplog):
    job = campaigns(site)[0].send([1010])
    work(site)
    monkeypatch.setattr(cancelling, "_AFTER_A_STOP", 1)
    Stopped(monkeypatch)
    for code, parked in (1, 12), (0, 0):
        with pytest.raises(SystemExit) as end:
            leveret.cli.main(["jobs", "cancel", job.id, "--url", site.url])
        work(site)
        assert (end.value.code, len(site.args("parked")), len(site.ran)) == (code, parked, 2)
    assert caplog.text.count(f"run leveret jobs cancel {job.id}") == 1


@on(*WITH_GATES)
def test_cancel_all_leaves_the_family_that_gets_an_id_at_the_last_moment(site, monkeypatch):
    campaign, cancel = campaigns(site)[0].options(id=site.id), Client.cancel
    first = campaign.options(delay=3600).send([])

    def after_reuse(*args, **named):
        monkeypatch.setattr(Client, "cancel", cancel)
        first.cancel()
        campaign.send([1])
        work(site)
        return cancel(*args, **named)

    monkeypatch.setattr(Client, "cancel", after_reuse)
    assert cancel_all(site)[:2] == (0, 0)
    work(site)
    assert (len([*site.app.jobs(state="parked", queue=site.queue)]), campaign.send([]).duplicate) == (2, True)


@on(*WITH_GATES)
def test_cancel_all_reaches_a_running_job_with_a_chosen_id_and_frees_that(site):
    running = threading.Event()

    @site.app.task(name="long", queue=site.queue)
    def long() -> None:
        running.set()
        until(lambda: leveret.current_job().cancelled, "it is cancelled")
        site.ran.append("stopped")

    long.options(id=site.id, delay=0.5).send()  # next to RabbitMQ, the delay puts it into the store
    with site.app.worker(queues=[site.queue]):
        assert running.wait(PATIENCE)
        cancel_all(site)
        later = long.options(id=site.id, delay=3600).send()
        until(lambda: site.ran, "it has stopped")
    assert (later.duplicate, later.state()) == (False, "scheduled")


@on(*WITH_GATES)
@pytest.mark.parametrize("terminate", [False, True])
def test_a_replayed_job_undoes_its_work_in_its_turn(site, terminate):
    @site.app.task(name="book", queue=site.queue, ordered="strict", key=lambda _: 1, catch_cancel=True, max_retries=0)
    def book(name: str) -> None:
        job = leveret.current_job()
        try:
            job.step("book", lambda: site.ran.append(name))
            if name == "dies" and site.is_down:
                raise ConnectionError
            if name != "last":
                job.receive("answer")
        except leveret.JobCancelled:
            job.undo("take back", lambda: site.ran.append("undo"))
            raise

    dead, front = book.send("dies"), book.send("front")
    work(site)
    site.is_down = False
    site.replay()
    book.send("last")
    work(site)
    assert not dead.cancel()
    work(site)
    assert site.ran == ["dies", "front"]
    assert not terminate or dead.cancel(terminate=True)
    front.tell("answer")
    work(site)
    assert (site.ran[2:], site.app.job(dead.id).state()) == (["last"] if terminate else ["undo", "last"], "cancelled")


@on("postgresql")
@pytest.mark.parametrize("how", ["purge", "all", "many"])
def test_a_key_is_emptied_from_its_end_with_large_jobs_and_those_of_a_transaction(site, how):
    book = site.app.task(name="book", queue=site.queue, ordered="strict", key=lambda _: 1)(lambda text: text)
    texts = [("x" * 2**20 * (number % 100 == 1),) for number in range(210)]
    sent = [] if how == "many" else book.send_many(texts)
    with connect(site.url) as db:
        jobs = book.options(transaction=db).send_many(texts)
    query(site.url, NOTE_TRANSACTIONS)
    {"purge": lambda: purge(site.client, site.queue), "all": lambda: cancel_all(site), "many": jobs.cancel}[how]()
    steps = query(site.url, "SELECT xid::text::bigint FROM leveret.gone ORDER BY msg DESC")
    assert (len(steps), steps) == (len(sent) + len(jobs), sorted(steps))


@on("postgresql")
def test_a_purge_removes_the_waiters_of_all_parts_before_the_holders(site):
    @site.app.task(name="letter", queue=site.queue, limit=at_most(1, until="end"))
    def letter(_text: str) -> None:
        leveret.current_job().sleep("for the answer", 3600)

    letter.options(priority="high").send("")
    work(site)
    letter.send("x" * 2**20)
    work(site)
    letter.send("")
    query(site.url, NOTE_TRANSACTIONS)
    assert purge(site.client, site.queue) == (3, 3)
    holder, *others = query(site.url, "SELECT xid::text::bigint FROM leveret.gone ORDER BY msg")
    assert holder > max(others)


@on("postgresql")
@pytest.mark.parametrize("limit", [[], at_most(1, key="depth", until="end")], ids=["plain", "with permits"])
def test_a_purge_removes_parents_before_their_children(site, limit):
    leaf = site.app.task(name="leaf", queue=site.queue, limit=at_most(1, per="1h"))(lambda: None)

    @site.app.task(name="node", queue=site.queue, limit=limit)
    def node(depth: int) -> None:
        leveret.current_job().start("below", [node.args(depth - 1)] if depth else [leaf.args()] * 2).ends()

    node.send(2)
    work(site)
    query(site.url, NOTE_TRANSACTIONS)
    jobs = {msg: json.loads(data) for msg, data in query(site.url, "SELECT msg, data FROM leveret.body")}
    assert purge(site.client, site.queue) == (4, 4)
    steps = dict(query(site.url, "SELECT xid::text::bigint, msg FROM leveret.gone ORDER BY 1"))
    assert [jobs[msg].get("args", []) for msg in steps.values()] == [[2], [1], [0], []]
