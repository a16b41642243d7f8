"""What a deployment does to waiting jobs: the table of docs/production/deployment.md, row by row."""

import json
import re
import sys
import textwrap
import time
import types
import uuid
from contextlib import ExitStack
from urllib.parse import quote

import leveret
import pika
import pytest
from leveret._admin.deployment_check import DeploymentCheck
from leveret._admin.jobs.stored import messages
from leveret._tasks.publishing import connection_of
from leveret.cli import _unread_check
from leveret.schedules.scheduler import Scheduler
from leveret.testing import Engine
from support.paths import ROOT
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.more

LONG = pytest.mark.long("starts the workers of several versions")
WITH_STORES = ["sqlite", *(pytest.param(each, marks=pytest.mark.nightly) for each in ("postgresql", "rabbitmq+store"))]
EACH_BROKER = pytest.mark.parametrize("site", [*WITH_STORES, pytest.param("rabbitmq", marks=LONG)], indirect=True)
ELSEWHERE = {
    "a schedule is added or changed": "test_new_and_changed_schedules_do_not_run_at_once",
    "a schedule is removed": "test_a_removed_or_renamed_schedule_does_not_run_at_the_next_start",
    "a step is added or renamed": "test_a_deployment_may_add_drop_and_move_steps",
    "a step is removed or moved": "test_a_deployment_may_add_drop_and_move_steps",
    "a step's name gets another result type, or another kind of call": (
        "test_a_kept_step_of_another_kind_or_type_makes_the_job_dead"
    ),
    "a step becomes a child": "test_a_step_that_becomes_a_child_keeps_its_result",
    "a child becomes a step": "test_a_child_that_becomes_a_step_gives_its_result",
    "a `receive` is removed": "test_a_job_in_receive_runs_now_and_waits_again_unless_the_call_is_gone",
    "`version` is raised": "test_a_job_keeps_the_version_of_its_first_call",
    "`version` is lowered": "test_a_lower_version_returns_a_job_for_ten_minutes_and_a_replay_goes_on",
}
"""The rows whose tests are in tests/python."""
TESTED = {*ELSEWHERE}


def row(change):
    """Say which row of the table a test belongs to."""
    TESTED.add(change)
    return lambda test: test


@pytest.fixture
def site(request, url_on, tmp_path, monkeypatch):
    """Returns a function that makes a version of an application from the code of its tasks."""
    broker = getattr(request, "param", "sqlite")
    url = request.getfixturevalue("node").add_vhost(uuid.uuid4().hex) if "rabbitmq" in broker else url_on(broker)
    url += f"?results={quote(url_on('sqlite'), safe='')}" if broker.endswith("+store") else ""
    monkeypatch.chdir(tmp_path)

    def version(code, name="shop"):
        module = types.ModuleType(f"version_{uuid.uuid4().hex}")
        code = f"import time, leveret\napp = leveret.App({url!r}, name={name!r})\n{textwrap.dedent(code)}"
        (tmp_path / f"{module.__name__}.py").write_text(code)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(code, vars(module))  # noqa: S102 - the test's own code
        module.url = url
        apps.enter_context(module.app)
        return module

    with ExitStack() as apps:
        yield version


def mail(settings="", parameters="to", body="return to"):
    return f"@app.task({settings})\ndef mail({parameters}): {body}\n"


def start(version, *words):
    return Worker(f"{version.__name__}:app", "--threads", "1", *words)


def burst(version, *words):
    """Run a worker until its queues are empty, and return how many jobs have succeeded."""
    with start(version, "--burst", *words) as worker:
        return worker.summary()["succeeded"]


def problems(version):
    report = DeploymentCheck(connection_of(version.app).client(), [version.app], {}, []).run(lambda *_: None)
    return [(each.reason, each.jobs) for each in report.problems]


def test_each_row_of_the_table_has_a_test():
    table = (ROOT / "docs/production/deployment.md").read_text().partition("| change |")[2]
    assert set(re.findall(r"^\| (.+?) \|", table, re.MULTILINE)) - {"---"} == TESTED
    others = "".join(each.read_text() for each in (ROOT / "tests/python").rglob("test_*.py"))
    assert [name for name in ELSEWHERE.values() if f"def {name}(" not in others] == []


@row("a task is added")
@row("a task is removed or renamed")
def test_a_job_waits_for_a_version_that_has_its_task(site):
    knowing, other = site(mail()), site(mail("name='other'"))
    job = knowing.mail.send("ann")
    assert other.app.worker().run_until_idle(PATIENCE).returned
    with knowing.app.worker():
        assert job.result(PATIENCE) == "ann"


@row("a task gets another queue")
@EACH_BROKER
def test_jobs_in_a_former_queue_run_but_not_those_in_a_queue_that_a_send_chose(site):
    old, new = site(mail("queue='old'")), site(mail("queue='new'"))
    burst(old)
    old.mail.options(queue="apart").send("eve")
    for options in ({}, {"priority": "high"}, {"shards": 2}, {"shards": 2}):
        old.mail.options(**options).send("ann")
    assert burst(new) == 4


@LONG
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_a_job_in_a_former_queue_does_not_keep_its_unique_key(site):
    old, new = (site(mail(f"queue={queue!r}, unique_until='end', limit=leveret.at_most(1)")) for queue in "ab")
    burst(old)
    old.mail.send("ann")
    assert new.mail.send("ann").duplicate
    assert burst(new) == 1
    assert not new.mail.send("ann").duplicate


@pytest.mark.nightly("a worker that reads a former queue looks again after a minute")
@EACH_BROKER
def test_a_former_queue_is_read_only_while_no_running_worker_declares_it(site):
    old, new = (site(mail(f"queue={queue!r}", "", f"return {queue!r}")) for queue in ("old", "new"))

    def former():
        reports = json.loads(command("inspect", "workers", "--json", "--url", old.url).stdout)["workers"]
        return [queue for each in reports for queue in each.get("former_queues", ())]

    with start(old) as first, start(new):
        assert {old.mail.send().result(PATIENCE) for _ in range(30)} == {"old"}
        first.stop()
        assert old.mail.send().result(PATIENCE) == "new"
        until(lambda: former() == ["old"], "the worker reports the queue")
        with start(old):
            until(lambda: not former(), "the worker has given up the queue")
            assert {old.mail.send().result(PATIENCE) for _ in range(30)} == {"old"}


@LONG
def test_a_former_queue_is_left_alone_with_given_queues_and_among_applications(site):
    old, new = site(mail("queue='old'")), site(mail("queue='new'"))
    burst(old)
    old.mail.send("ann")
    assert burst(new, "--queue", "new") == 0
    assert burst(site(mail("queue='new'"), name="blog")) == 0
    burst(site(mail("queue='old'"), name="blog"), "--queue", "other")
    assert burst(new) == 0


@row("`ordered` is removed, or gets another `key`")
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_ordered_jobs_run_after_their_task_is_no_longer_ordered(site):
    old, new = site(mail("ordered=True, key='to'")), site(mail(body="return time.monotonic()"))
    burst(old)
    jobs = [old.mail.send("ann") for _ in range(5)]
    with new.app.worker():
        new.mail.send("bob").result(PATIENCE)
        until(lambda: "--ordered default" in _unread_check.status(new.url, [])[1], "doctor names the jobs")
    with start(new, "--queue", "default"):
        times = [job.result(PATIENCE) for job in jobs]
    assert times == sorted(times)


@EACH_BROKER
def test_an_ordered_job_reaches_its_worker_although_an_older_one_has_the_queue(site):
    old, new = (site(mail(f"name={name!r}, ordered=True, key='to'")) for name in ("old", "new"))
    with old.app.worker():
        assert old.mail.send("ann").result(PATIENCE) == "ann"
        with new.app.worker():
            assert [each.mail.send("ann").result(PATIENCE) for each in (new, old)] == ["ann", "ann"]


@row("`ordered` is added")
@row("`unique_until` is added or removed")
@pytest.mark.parametrize(
    "settings", [("", "ordered=True, key='to'"), ("", "unique_until='end'"), ("unique_until='end'", "")]
)
def test_jobs_with_and_without_a_key_all_run(site, settings):
    old, new = (site(mail(each)) for each in settings)
    jobs = [old.mail.send("ann"), new.mail.send("ann")]
    assert new.app.worker().run_until_idle(PATIENCE).succeeded == len(jobs)


@row("a limit is added")
@row("a limit is removed")
def test_waiting_jobs_follow_a_new_limit_and_can_be_released_from_a_former_one(site):
    free, limited = site(mail()), site(mail("limit=leveret.at_most(1, per=3600, name='post')"))
    jobs = [free.mail.send(to) for to in ("ann", "bob", "eve")]
    assert limited.app.worker().run_until_idle(PATIENCE).succeeded == 1
    assert free.app.worker().run_until_idle(PATIENCE).succeeded == 0
    command("limits", "release", "--name", "post", "--yes", "--url", free.url)
    with free.app.worker():
        assert [job.result(PATIENCE) for job in jobs] == ["ann", "bob", "eve"]


@row("the number of a limit changes")
def test_a_raised_number_applies_with_a_new_worker_or_when_it_is_set(site):
    old, new = (site(mail(f"limit=leveret.at_most({most}, per=3600, name='post')")) for most in (1, 3))
    jobs = [old.mail.send("ann") for _ in range(7)]
    assert old.app.worker().run_until_idle(PATIENCE).succeeded == 1
    with new.app.worker():
        for job in jobs[:3]:
            job.result(PATIENCE)
    new.app.set_limit("post", 7)
    assert new.app.worker().run_until_idle(PATIENCE).succeeded == 4


@row("a unique task gets a parameter or a field")
@pytest.mark.parametrize("key", [None, "to"])
def test_only_a_declared_key_outlasts_a_new_parameter(site, key):
    old, new = (site(mail(f"unique_until='end', idempotency_key={key!r}", each)) for each in ("to", "to, copy=0"))
    old.mail.send("ann")
    assert new.mail.send("ann").duplicate is bool(key)


@row("a parameter is inserted before others")
def test_an_argument_keeps_its_position_or_its_name(site):
    old, new = site(mail("", "to, copies=0")), site(mail("", "to, fee=0, copies=0", "return [fee, copies]"))
    jobs = [old.mail.send("ann", 2), old.mail.send("ann", copies=2)]
    with new.app.worker():
        assert [job.result(PATIENCE) for job in jobs] == [[2, 0], [0, 2]]


@row("a class that forbids unknown fields gets or loses one")
def test_a_strict_class_refuses_the_field_of_another_version(site):
    code = "import msgspec\nclass To(msgspec.Struct, forbid_unknown_fields=True): {}\n" + mail("", "to: To", "pass")
    old, new = site(code.format("name: str")), site(code.format("name: str; title: str = ''"))
    job = new.mail.send(new.To("ann"))
    with old.app.worker(), pytest.raises(leveret.JobDead, match="title"):
        job.result(PATIENCE)


@LONG
def test_the_check_finds_strict_jobs_that_would_be_overtaken_and_knows_a_rate_with_a_cost(site):
    def version(queue, ordered, limit="leveret.at_most(1, per=3600, cost='pages')"):
        other = "\n@app.task(queue='old', ordered='strict', key='to')\ndef stays(to): pass\n"
        return site(mail(f"queue={queue!r}, ordered={ordered!r}, key='to', limit={limit}", "to, pages=1") + other)

    old = version("old", "strict")
    old.mail.send_many([("ann",)] * 3)
    burst(old)
    assert problems(old) == []
    assert (
        problems(version("new", "strict"))
        == problems(version("old", ordered=True, limit=[]))
        == [("order_not_kept", 2)]
    )


@row("an ordered task gets another queue, or the other kind of order")
@LONG
def test_the_check_and_the_worker_say_that_a_moved_task_loses_its_order(site):
    old, new = (site(mail(f"queue={queue!r}, ordered=True, key='to'")) for queue in ("old", "new"))
    burst(old)
    job = old.mail.send("ann")
    assert (problems(old), problems(new)) == ([], [("order_not_kept", 1)])
    with start(new) as worker:
        worker.wait_log("order_not_kept")
        assert job.result(PATIENCE) == "ann"


@LONG
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
@pytest.mark.parametrize(("before", "after"), [("", "None"), ("key='to', name='post'", "leveret.at_most(9, per=1)")])
def test_the_check_and_the_worker_name_jobs_behind_a_former_rate(site, before, after):
    old, new = site(mail(f"limit=leveret.at_most(1, per=3600, {before})")), site(mail(f"limit={after}"))
    old.mail.send_many([("ann",)] * 3)
    assert burst(old) == 1
    assert (problems(old), problems(new)) == ([], [("former_rate", 2)])
    with start(old) as same, start(new) as worker:
        worker.wait_log(f"leveret limits release --name {'post' if before else 'mail'}")
        assert "former_rate" not in "".join(same.log)


@row("the result of a step or a child, or a told value, gets or loses a field with a default")
def test_a_stored_value_gets_a_new_field_and_a_lost_one_is_named(site, caplog):
    code = """
        import dataclasses
        @dataclasses.dataclass
        class Offer: {}
        class Bid(Offer): pass
        def offer() -> Offer: return Offer()
        @app.task
        def bid() -> Bid: return Bid()
        @app.task
        def sell():
            made = leveret.current_job().step("offer", offer)
            leveret.current_job().call("bid", bid.args())
            leveret.current_job().receive("answer", type=Offer)
            return dataclasses.asdict(made)
    """
    old, new = site(code.format("price: int = 1; fee: int = 0")), site(code.format("price: int = 2; tax: int = 3"))
    job = old.sell.send()
    old.app.worker().run_until_idle(PATIENCE)
    job.tell("answer", {"tip": 1})
    with new.app.worker():
        assert job.result(PATIENCE) == {"price": 1, "tax": 3}
    assert re.findall(r"without the field '(\w+)'", caplog.text) == ["fee", "fee", "tip"]


@row("the last task of a queue is removed")
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_jobs_that_no_version_reads_are_named(site):
    old, new = site(mail("queue='old', priority='low'")), site(mail("name='other'"))
    burst(old)
    old.mail.send("ann")
    with start(new) as worker:
        worker.wait_log('queue_not_read jobs wait in "old"')
        assert _unread_check.status(new.url, [])[1].startswith("jobs wait in old,")


@pytest.mark.nightly("waits for a worker's next look at the queues")
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_scheduled_jobs_are_named_soon_after_the_last_worker_of_their_queue_has_stopped(site):
    old, new = site(mail("queue='old'")), site(mail("name='other'"))
    old.mail.options(delay=3600).send("ann")
    with start(old) as first, start(new) as second:
        first.stop()
        stopped = time.monotonic()
        second.wait_log('queue_not_read jobs wait in "old"')
        assert time.monotonic() - stopped < 30


@pytest.mark.nightly("waits for a worker's next look at the queues")
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_a_running_worker_soon_reads_the_queue_of_a_version_that_was_rolled_back(site):
    old, new = site(mail("queue='old'")), site(mail("queue='new'"))
    with start(old):
        burst(new)
        assert new.mail.send("ann").result(30) == "ann"


def death(job):
    with pytest.raises(leveret.JobDead) as caught:
        job.result(PATIENCE)
    return caught.value


@row("`max_retries` changes")
@pytest.mark.parametrize(("new", "of_send", "attempts"), [(0, None, 1), (2, None, 3), (None, None, 2), (0, 1, 2)])
def test_a_job_follows_the_retries_of_its_send_or_else_of_the_newest_task(site, new, of_send, attempts):
    job = site(mail("max_retries=1")).mail.options(max_retries=of_send, priority="low").send("ann")
    fail = "raise OSError(f'last: {leveret.current_job().last_attempt}')"
    with site(mail(f"max_retries={new}, backoff=lambda _: 0", body=fail)).app.worker():
        dead = death(job)
    assert (dead.attempts, "last: True" in dead.error) == (attempts, True)


@LONG
def test_a_replayed_job_that_crashes_follows_the_new_retries(site):
    old = site(mail("max_retries=10", body="raise leveret.Reject('not yet')"))
    job = old.mail.send("ann")
    old.app.worker().run_until_idle(PATIENCE)
    command("dead", "replay", job.id, "--yes", "--url", old.url, "--queue", "default")
    with start(site(mail("max_retries=0", body="import os; os._exit(3)")), "--burst") as worker:
        counts = worker.summary()
    assert (counts["retried"], counts["dead"]) == (0, 1)


@row("`backoff`, `retry_on`, `reject_on` or a time limit changes")
@pytest.mark.parametrize(
    ("setting", "attempts"), [("backoff=lambda _: 0", 2), ("retry_on=KeyError", 1), ("reject_on=Exception", 1)]
)
def test_a_job_is_run_as_the_new_task_says(site, setting, attempts):
    job = site(mail("soft_limit=3600, backoff=lambda _: 3600")).mail.send("ann")
    with site(mail(f"max_retries=1, soft_limit=0.01, {setting}", body="\n while True: time.sleep(0.001)")).app.worker():
        assert death(job).attempts == attempts


@row("`expires`, `ignore_result` or `max_crashes` changes")
@LONG
def test_a_job_keeps_how_it_was_sent(site):
    job = site(mail("max_crashes=1")).mail.send("ann")
    with start(site(mail("max_crashes=3, expires=0.001, ignore_result=True", body="import os; os._exit(3)"))):
        dead = death(job)
    assert (dead.reason, dead.attempts) == ("crashed", 1)


CLEANUP = """
import dataclasses, datetime, typing, msgspec, pydantic
{head}
    days: int
    more: typing.Any
    {field}
@dataclasses.dataclass
class Plan:
    first: Cleanup | None = None
    then: "Plan | None" = None
@app.task(name="{name}")
def clean(what: {annotation}): ...
def send(more=None, **given):
    one = Cleanup(days=17, more=more, **given)
    return clean.send({value})
"""
DATACLASS = "@dataclasses.dataclass\nclass Cleanup:"


@row("a class of an argument gets or loses a field with a default")
@pytest.mark.parametrize("more", [{"any": 1}, (1, 2)], ids=["plain", "with types"])
@pytest.mark.parametrize(
    "case",
    [
        (DATACLASS, "Cleanup", "one"),
        (DATACLASS, "dict[int, list[Cleanup | None]]", "{1: [None, one]}"),
        (DATACLASS, "tuple[int, Cleanup]", "(1, one)"),
        (DATACLASS, "Plan", "Plan(then=Plan(one))"),
        (DATACLASS, "Cleanup | list[Cleanup]", "[one]"),
        ("class Cleanup(pydantic.BaseModel):", "Cleanup", "one"),
        ("class Cleanup(msgspec.Struct, tag=True):", "Cleanup", "one"),
        ("class Cleanup(typing.TypedDict, total=False):", "Cleanup", "one"),
    ],
)
@pytest.mark.parametrize("site", ["memory"], indirect=True)
def test_a_dropped_field_is_named_once_and_its_job_runs(site, caplog, case, more):
    head, annotation, value = case
    parts = {"head": head, "annotation": annotation, "value": value, "name": uuid.uuid4().hex}
    old, new = (site(CLEANUP.format(field=field, **parts)) for field in ("", "only_count: bool = False"))

    def warnings():
        return [each.getMessage() for each in caplog.records if getattr(each, "event", "") == "field_dropped"]

    with new.app.worker():
        old.send(more).result(PATIENCE)
        new.send(more, only_count=True).result(PATIENCE)
    assert not warnings()
    with old.app.worker():
        for _ in range(2):
            new.send(more, only_count=True).result(PATIENCE)
    (text,) = warnings()
    assert """without the field 'only_count' of their argument "what",""" in text


@row("an optional parameter is added")
@row("an optional parameter is removed")
@EACH_BROKER
def test_a_job_waits_for_a_version_that_knows_its_argument(site):
    once = "max_retries=0, max_crashes=1"
    old, new = site(mail(once)), site(mail(once, "to, language='en'", "return language"))
    jobs = [new.mail.send("ann", language="de"), new.mail.send("ann", "fr")]
    with start(old) as worker:
        assert new.mail.send("bob").result(PATIENCE) == "bob"
        worker.wait_log('unknown argument of "mail"')
        assert worker.stop()["dead"] == 0
    jobs.append(old.mail.send("eve"))
    with new.app.worker():
        assert [job.result(PATIENCE) for job in jobs] == ["de", "fr", "en"]


@pytest.mark.nightly("waits for a dozen returns")
@pytest.mark.parametrize("given", [("ann", "de"), ("ann",)], ids=["argument", "version"])
def test_a_returned_job_gets_many_tries_to_reach_one_new_worker_among_old_ones(site, given):
    body = "leveret.current_job().receive('go')"
    old, new = site(mail(body=body)), site(mail("version=2", "to, language=''", body))
    job = new.mail.send(*given)
    new.app.worker().run_until_idle(PATIENCE)
    job.tell("go", 1)
    returns = set()

    def tries():
        returns.update(each.id for each in messages(connection_of(old.app).client(), "default", "scheduled"))
        return len(returns)

    with start(old):
        until(lambda: tries() >= 12, "the job has come back a dozen times", patience=60)


@LONG
@pytest.mark.parametrize("site", WITH_STORES, indirect=True)
def test_a_job_with_an_unknown_argument_does_not_keep_its_permit(site):
    old, new = (site(mail("limit=leveret.at_most(1)", parameters)) for parameters in ("to, language=''", "to"))
    returned = old.mail.send("ann", "de")
    with start(new) as worker:
        worker.wait_log("job_returned")
        assert new.mail.send("bob").result(PATIENCE) == "bob"
        worker.stop()
    with start(old):
        assert returned.result(PATIENCE) == "ann"


@pytest.mark.parametrize(
    ("every", "waits"), [({"minutes": 9}, False), ({"hours": 1}, True), ({"minutes": 9, "overlap": True}, True)]
)
def test_a_scheduled_job_with_an_unknown_argument_waits_only_if_it_delays_no_other(site, every, waits):
    old = site(mail(parameters="to, language=''"))
    old.app.schedules.add("news", leveret.every(**every), old.mail.args("ann", "de"))
    scheduler, client = Scheduler(), connection_of(old.app).client()
    due = scheduler.step(int(time.time() * 1000), client)
    if not list(old.app.jobs()):
        scheduler.step(due, client)
    counts = site(mail()).app.worker().run_until_idle(PATIENCE)
    assert (bool(counts.returned), counts.dead) == (waits, 0 if waits else 1)


@LONG
@pytest.mark.parametrize(
    ("site", "settings"),
    [("rabbitmq", ""), pytest.param("rabbitmq+store", "limit=leveret.at_most(1)", marks=pytest.mark.nightly)],
    indirect=["site"],
)
def test_a_job_with_an_unknown_argument_is_dead_after_ten_minutes(site, settings):
    old = site(mail(settings))
    line = b'{"task":"mail","args":["ann","de"],"checked":true,"retry_count":0}'
    with start(old) as worker, pika.BlockingConnection(pika.URLParameters(old.url.partition("?")[0])) as other:
        headers = {"x-leveret-unknown-since": str(int(time.time() - 600) * 1000)}
        other.channel().basic_publish("", "default", line, pika.BasicProperties(headers=headers))
        worker.wait_log("bad_arguments")


@row("a required parameter is added or removed, or a type changes")
@pytest.mark.parametrize(
    ("settings", "of_sender", "of_worker"),
    [
        ("", "to, language", "to"),
        ("", "to, language=''", "to, language, more"),
        ("", "to, language=''", "to, language: int = 0"),
        ("ordered=True, key='to'", "to, language=''", "to"),
        ("typed=False", "to, language=''", "to"),
    ],
)
def test_other_arguments_that_do_not_fit_are_dead_immediately(site, settings, of_sender, of_worker):
    job = site(mail(settings, of_sender)).mail.send("ann", "de")
    with site(mail(settings, of_worker)).app.worker():
        assert death(job).reason == "bad_arguments"


def test_the_test_engine_waits_for_no_other_version(site):
    version = site(mail(parameters="to, language=''"))
    del version.app.tasks["mail"]
    version.app.task(name="mail")(lambda to: to)
    with Engine(version.app) as engine:
        job = version.mail.send("ann", "de")
        engine.run_until_idle()
        assert job.state() == "dead"


@pytest.mark.parametrize("site", ["rabbitmq"], indirect=True)
def test_jobs_are_found_in_a_queue_that_no_worker_reads_any_more(site):
    old = site(
        mail("queue='mail', max_retries=0", body="raise ValueError") + "@app.task(queue='fax')\ndef fax(): pass\n"
    )
    job = old.mail.send("ann")
    burst(old)
    assert [each.id for each in site("").app.jobs(state="dead")] == [job.id]
    listed = json.loads(command("queues", "--json", "--url", old.url).stdout)["queues"]
    assert [each["queue"] for each in listed if each["queue"] in {"mail", "fax"}] == ["mail"]
