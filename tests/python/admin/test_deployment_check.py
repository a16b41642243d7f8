"""`leveret check --waiting`: which unfinished jobs new code would refuse or leave behind."""

import json
import threading
import time
from dataclasses import dataclass
from datetime import date

import leveret
import pytest
from leveret import _core
from leveret._admin import deployment_check
from leveret._admin.deployment_check import DeploymentCheck
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, until
from support.processes import leveret as command

both = pytest.mark.parametrize("old", ["sqlite", "postgresql"], indirect=True)


@dataclass
class Order:
    number: int
    due: date


def mail(user: int) -> None:
    leveret.current_job().receive(f"answer of {user}")


@pytest.fixture(params=["sqlite"])
def old(request, url_on):
    with leveret.App(url_on(request.param)) as app:
        yield app


@pytest.fixture
def new():
    return leveret.App("memory://", name="shop")


def client(app):
    return connection_of(app).client()


def check(old, new, *queues, progress=lambda *_: None):
    return DeploymentCheck(client(old), [new], {}, queues).run(progress)


def found(old, new, *queues):
    return [(each.reason, each.queue, each.jobs) for each in check(old, new, *queues).problems]


@both
def test_jobs_of_a_removed_task_are_counted_wherever_they_wait_and_stay_there(old, new, monkeypatch):
    monkeypatch.setattr(deployment_check, "_PAGE", 2)
    task = old.task(mail)
    task.options(id="first").send(1)
    old.worker(threads=1).run_until_idle()
    task.send_many((n,) for n in range(4))[1].cancel()
    for options in ({}, {}, {"delay": 3600}, {"priority": "low"}, {"expires": 0.001}):
        task.options(**options).send(1)
    sent, before, shown = time.time(), list(old.jobs()), []
    until(lambda: time.time() > sent + 0.01, "the last job has expired")
    report = check(old, new, progress=lambda *counts: shown.append(counts))
    assert [each[:5] for each in report.problems] == [("unknown_task", "mail", "default", 8, "first")]
    assert (shown[0][0], shown[-1]) == (2, (report.jobs, report.jobs))
    assert list(old.jobs()) == before
    new.task(mail)
    assert found(old, new) == []


def test_jobs_that_a_worker_has_received_are_checked(old, new):
    begun, over = threading.Event(), threading.Event()
    old.task(name="slow")(lambda: begun.set() or over.wait(PATIENCE)).send_many([(), ()])
    with old.worker(threads=1):
        assert begun.wait(PATIENCE)
        problems = found(old, new)
        over.set()
    assert problems == [("unknown_task", "default", 2)]


def plain(a: int, b: str = "") -> None: ...
def strict(a: float, /, *, b: bytes) -> None: ...
def many(a: int | None, /, *more: str, **named: int) -> None: ...
def objects(a: Order | list[date]) -> None: ...
def loose(a, b=None): ...


@pytest.mark.parametrize("function", [plain, strict, many, objects, loose])
def test_the_check_refuses_the_arguments_that_a_worker_refuses(old, function):
    day = date(2030, 1, 2)
    values = [1, 1.5, True, None, "x", 2**70, float("nan"), [day], Order(1, day), {"number": 1}]
    calls = [((value,), kwargs) for value in values for kwargs in ({}, {"b": b"x"})]
    calls += [(args, kwargs) for args in ((), (1, "x"), (1, "x", 2)) for kwargs in ({}, {"a": 1}, {"b": "x"}, {"c": 1})]
    calls.append(((1, "x" * (2 << 20)), {}))
    jobs = {}
    for number, call in enumerate(calls):
        jobs[f"t{number}"] = old.send_task(f"t{number}", *call, queue="default")
        old.task(name=f"t{number}")(function)
    refused = {each.task: each.reason for each in check(old, old).problems}
    with old.worker(threads=1):
        ends = dict(zip(jobs, old.results(jobs.values(), timeout=PATIENCE), strict=True))
    assert refused == {name: end.failure.reason for name, end in ends.items() if end.failure}
    assert 0 < len(refused) < len(calls)


def test_wrong_arguments_are_counted_by_their_parameter(old, new):
    new.task(plain)
    for args in ([1, 2], ["x"], [None], [1]):
        old.send_task("plain", args, queue="default")
    said = [(each.jobs, each.what.partition(";")[0]) for each in check(old, new).problems]
    assert said == [(2, "a: expected int, got str"), (1, "b: expected str, got int")]


@both
def test_jobs_that_have_begun_with_a_higher_version_are_named(old):
    task = old.task(version=3)(mail)
    task.send(1)
    task.options(id="chosen").send(2)
    old.worker(threads=1).run_until_idle()
    task.send(3)
    for version, problems in ((2, [("newer_version", "default", 2)]), (3, [])):
        new = leveret.App("memory://")
        new.task(version=version)(mail)
        assert found(old, new) == problems


@pytest.mark.parametrize(
    ("settings", "noted"), [({"queue": "slow"}, "slow"), ({"ordered": True, "key": "user"}, "default.ordered.*")]
)
def test_a_queue_that_a_task_has_left_is_a_problem_unless_workers_take_it_over(old, new, settings, noted):
    old.task(**settings)(mail).send(1)
    new.task(mail)
    unread = [("queue_not_read", noted.partition(".")[0], 1)]
    assert (found(old, old), found(old, new)) == ([], unread)
    for owner, tasks, problems in (("shop", b'["other"]', unread), ("shop", b'["mail"]', []), ("blog", b"[]", unread)):
        client(old).set_facts([(f"declared/{noted}/{owner}", tasks)])
        assert found(old, new) == problems


def test_a_queue_that_a_send_chose_needs_a_worker_or_its_name(old, new):
    task = old.task(mail)
    for queue in ("default", "slow"):
        task.options(queue=queue, delay=3600).send(1)
    new.task(queue="mail")(mail)
    assert found(old, new) == [("queue_not_read", "default", 1), ("queue_not_read", "slow", 1)]
    assert found(old, new, "slow") == []
    with old.worker(queues=["default", "slow"], threads=1):
        until(old.workers, "its report")
        assert found(old, new) == [("queue_not_read", "default", 1)]


def test_what_is_not_checked_is_said(old, new):
    new.native(plain)
    lines = b'{"task":"plain","retry_count":0}\n{"id":7,"args":1}\n{"id":"a"}\n{"id":"a"}\n[1]\n'
    client(old).send_blocks([(lines, 5)], _core.Envelope("native"))
    report = check(old, new)
    assert [(each.reason, each.jobs) for each in report.problems] == [("malformed", 1)]
    assert report.unseen[1:] == [
        "the arguments of 1 job of C++ tasks",
        "the arguments of 3 jobs without a task, from other programs",
    ]


@pytest.mark.long("runs three commands")
def test_the_command_prints_json_and_knows_the_tasks_of_plugins(old, tmp_path, demo_plugin):
    (tmp_path / "tasks.py").write_text('import leveret\nprint("loading")\napp = leveret.App("memory://")')
    name = _core.load_plugins([demo_plugin])[0]["name"]
    job = old.send_task(name, queue="native")
    words = ("check", "tasks:app", "--url", old.url, "--json")
    said = json.loads(command(*words, "--waiting", cwd=tmp_path, expect=1).stdout)
    assert (said["jobs"], [(each["task"], each["example"]) for each in said["problems"]]) == (1, [(name, job.id)])
    assert json.loads(command(*words, demo_plugin, "--waiting", cwd=tmp_path).stdout)["problems"] == []
    assert "need --waiting" in command(*words, demo_plugin, cwd=tmp_path, expect=2).stderr


@both
@pytest.mark.nightly("checks 100,000 jobs")
def test_a_hundred_thousand_jobs_take_less_than_ten_seconds_of_processor_time(old, new):
    old.task(objects).send_many((Order(n, date.min),) for n in range(100_000))
    new.task(name="objects")(plain)
    began = time.process_time()
    assert found(old, new) == [("bad_arguments", "default", 100_000)]
    assert time.process_time() - began < 10
