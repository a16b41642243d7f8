"""The backend for `django.tasks`, with its backport."""

from __future__ import annotations

import secrets
import shutil
from pathlib import Path

import pytest
from support.django_site import Site

SETTINGS = """
TASKS["patient"] = {**TASKS["default"], "OPTIONS": {"max_retries": 20, "backoff": lambda failures: 0}}
TASKS["other"] = {"BACKEND": "django.tasks.backends.dummy.DummyBackend"}
"""
TASKS = """
import os, time, leveret
from django.conf import settings
from django.db import connection
from django.tasks import signals

class Odd(Exception):
    pass

@task
def echo(*args, **kwargs):
    return args, kwargs

@task(takes_context=True)
def held(context, file):
    (settings.BASE_DIR / "began").touch()
    while not (settings.BASE_DIR / file).exists():
        time.sleep(0.02)
    result = context.task_result
    return [result.id, result.status, result.args, result.worker_ids, result.task.priority, result.task.queue_name]

@task(takes_context=True, backend="patient")
async def flaky(context, failures):
    if context.attempt <= failures:
        raise Odd(f"attempt {context.attempt}")
    return [each.exception_class_path for each in context.task_result.errors]

@task
def broken(how):
    if how == "crash":
        os._exit(3)
    if how == "result":
        return {1, 2}
    if how == "large":
        return "x" * (2**26 - 1)
    if how == "number":
        return 10**5000
    if how == "caused":
        raise Odd("outer") from KeyError("inner")
    raise LookupError(how)

@task(backend="other")
def of_another_backend():
    return "moved"

def note(signal, sender, task_result, **_):
    connection.cursor().execute("SELECT 1")
    name = next(name for name, each in vars(signals).items() if each is signal)
    with open(settings.BASE_DIR / "signals", "a") as file:
        print(task_result.id, name, task_result.status, len(task_result.errors), sender.__name__, file=file)

for each in (signals.task_enqueued, signals.task_started, signals.task_finished):
    each.connect(note)
"""
PROGRAM = """
from datetime import timedelta
from asgiref.sync import async_to_sync
from django.utils import timezone
from django.tasks import default_task_backend as backend
from django.tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
from shop.tasks import *

def ended(result):
    until(lambda: result.refresh() or result.is_finished)
    return result

def signals_of(result):
    found = [line.split() for line in open("signals")]
    assert {each[-1] for each in found} == {"LeveretBackend"}
    return sorted(" ".join(each[1:-1]) for each in found if each[0] == result.id)
"""


def site_of(folder, settings="", database=None):
    site = Site(folder, database=database, settings=SETTINGS + settings, page="frameworks/django-tasks.md")
    site.append("shop/tasks.py", TASKS)
    return site


@pytest.fixture
def site(request, tmp_path):
    if request.param == "sqlite":
        return site_of(tmp_path)
    name = f"site_{secrets.token_hex(4)}"
    if request.param == "rabbitmq":
        url = request.getfixturevalue("node").add_vhost(name)
        return site_of(tmp_path, f"LEVERET = { {'url': url, 'results': f'sqlite:///{tmp_path}/results.db'} }")
    postgres = request.getfixturevalue("postgres")
    postgres.add_database(name)
    login = {"NAME": name, "USER": "postgres", "HOST": "127.0.0.1", "PORT": postgres.port}
    return site_of(tmp_path, database={"ENGINE": "django.db.backends.postgresql", **login})


@pytest.mark.long("starts a worker and a program with Django")
@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize(
    "site",
    [pytest.param("sqlite", marks=pytest.mark.nightly("other tests use SQLite")), "postgresql", "rabbitmq"],
    indirect=True,
)
def test_a_worker_runs_djangos_tasks_and_results_tell_of_each_state(site):
    site.append("shop/urls.py", "from django.tasks import task\n@task\ndef in_a_view():\n    return 1\n")
    with site.worker("--processes", "1", "--threads", "2"):
        site.run(f"""{PROGRAM}
from shop.urls import in_a_view
before, on_rabbitmq = timezone.now() - timedelta(milliseconds=1), app.url.startswith("amqp")
sent = total.enqueue((1.5, 2), discount=0.5)
assert (sent.status, sent.args, sent.attempts) == ("READY", [[1.5, 2]], 0) and len(sent.id) < 64
done = total.get_result(ended(sent).id)
assert (done.status, done.return_value, done.args, done.kwargs) == ("SUCCESSFUL", 1.75, [[1.5, 2]], {{"discount": 0.5}})
assert before <= done.enqueued_at <= done.started_at == done.last_attempted_at <= done.finished_at <= timezone.now()
until(app.workers)
worker = app.workers()[0].name
assert (done.worker_ids, done.errors, done.backend) == ([worker], [], "default")
assert signals_of(done) == ["task_enqueued READY 0", "task_finished SUCCESSFUL 0", "task_started RUNNING 0"]
with pytest.raises(TaskResultMismatch):
    echo.get_result(done.id)

sent = held.using(queue_name="mail", priority=7).enqueue("go")
until(lambda: os.path.exists("began"))
running = backend.get_result(sent.id)
assert (running.status, running.args, running.worker_ids) == ("RUNNING", ["go"], [worker]), running
assert running.started_at and not running.finished_at
assert (running.task.priority, running.task.queue_name) == (7, "mail")
open("go", "w").close()
assert ended(sent).return_value == [sent.id, "RUNNING", ["go"], [worker], 7, "mail"]

failed = ended(broken.enqueue("no order"))
assert (failed.status, failed.attempts, failed.worker_ids) == ("FAILED", 1, [worker]), failed
assert backend.get_result(failed.id).args == ["no order"] and failed.started_at <= failed.finished_at
assert [each.exception_class for each in failed.errors] == [LookupError]
assert failed.errors[0].traceback.endswith("raise LookupError(how)\\nLookupError: no order\\n")
assert "task_finished FAILED 1" in signals_of(failed)

retried = ended(async_to_sync(flaky.aenqueue)(2))
assert (retried.return_value, retried.worker_ids) == (["shop.tasks.Odd"] * 2, [worker] * 3), retried
assert [each.exception_class for each in retried.errors] == [Odd] * 2
assert signals_of(retried)[1:] == ["task_finished SUCCESSFUL 2", *(f"task_started RUNNING {{n}}" for n in range(3))]

due = timezone.now() + timedelta(seconds=0.2)
assert ended(total.using(run_after=due, priority=-1).enqueue([2])).started_at >= due - timedelta(milliseconds=1)
sent = total.using(run_after=due + timedelta(hours=1)).enqueue([3])
late = async_to_sync(total.aget_result)(sent.id)
assert (late.status, late.enqueued_at, late.started_at, late.attempts) == ("READY", sent.enqueued_at, None, 0)
assert on_rabbitmq or (late.args, late.task.run_after) == ([[3]], sent.task.run_after)
assert ended(in_a_view.enqueue()).return_value == 1
assert ended(of_another_backend.using(backend="default").enqueue()).return_value == "moved"

unknown = "0" * 8 + sent.id[8:]
for wrong in ("", "nonsense", "a b", "x" * 999, "a b" + sent.id[-17:], sent.id[:-1] + "x", unknown):
    if on_rabbitmq and wrong == unknown:
        assert total.get_result(wrong).status == "READY"
        continue
    with pytest.raises(TaskResultDoesNotExist):
        backend.get_result(wrong)

with transaction.atomic():
    kept = total.enqueue([4])
    with pytest.raises(KeyError), transaction.atomic():
        dropped = total.enqueue([5])
        raise KeyError
    if connection.vendor == "postgresql":
        found = total.get_result(kept.id)
        assert (found.status, found.args) == ("READY", [[4]])
        assert app.find_job(kept.id) is None, "no worker can see it"
        pytest.raises(TaskResultDoesNotExist, dropped.refresh)
assert ended(kept).return_value == 4
if connection.vendor == "postgresql":
    pytest.raises(TaskResultDoesNotExist, dropped.refresh)
""")


@pytest.mark.long("starts a program with Django")
def test_values_options_and_failures_keep_djangos_meaning(tmp_path):
    site = site_of(tmp_path, "USE_TZ = False\nLEVERET = {'defaults': {'expires': 60}}")
    site.write("shop/not_loaded.py", "from django.tasks import task\n@task\ndef secret():\n    pass\n")
    site.run(f"""{PROGRAM}
import datetime, importlib, sys
from django.core.exceptions import ImproperlyConfigured
from django.utils.safestring import mark_safe
from django.tasks.exceptions import InvalidTask
from leveret.django.backend import LeveretBackend
from leveret.testing import Engine

with Engine(app) as engine:
    def ran(result):
        engine.run_until_idle()
        result.refresh()
        return result

    sent = echo.enqueue((1,), b"a", mark_safe("b"), task={{1: 2}})
    assert ran(sent).return_value == [[[1], "a", "b"], {{"task": {{"1": 2}}}}]
    assert sent.enqueued_at.tzinfo is None
    assert str(ran(echo.enqueue(float("nan"), 2**64)).return_value[0]) == "[nan, 18446744073709551616]"
    for wrong in (datetime.date.today(), {{1}}):
        pytest.raises((TypeError, ValueError), echo.enqueue, wrong)
    for wrong in (broken.enqueue("result"), total.enqueue(), total.enqueue([], 1, 2, more=3)):
        assert [each.exception_class for each in ran(wrong).errors] == [TypeError]
    for wrong in (broken.enqueue("large"), broken.enqueue("number")):
        assert [each.exception_class for each in ran(wrong).errors] == [ValueError]
        assert "task_finished FAILED 1" in signals_of(wrong)
    assert "\\nshop.tasks.Odd: outer\\n\\nCaused by KeyError" in ran(broken.enqueue("caused")).errors[0].traceback

    order = [echo.using(priority=each).enqueue(each) for each in (-100, 0, 1)]
    engine.run_until_idle()
    assert [line.split()[0] for line in open("signals") if "started" in line][-3:] == [each.id for each in order[::-1]]
    assert ran(echo.using(queue_name="mail").enqueue()).status == "SUCCESSFUL"

    failed = ran(flaky.enqueue(99))
    assert (failed.status, failed.attempts, len(failed.errors)) == ("FAILED", 21, 17), failed
    assert [each for each in signals_of(failed) if "finished" in each] == ["task_finished FAILED 17"]
    waits = ran(broken.using(backend="patient").enqueue("again"))
    assert (waits.status, waits.attempts) == ("READY", len(waits.errors)) and waits.last_attempted_at, waits
    app.job(waits.id).cancel()

    cancelled = echo.enqueue()
    app.job(cancelled.id).cancel()
    assert [each.exception_class for each in ran(cancelled).errors] == [leveret.JobCancelled]
    assert (cancelled.status, cancelled.attempts) == ("FAILED", 0)

    foreign = app.send_task("shop.not_loaded.secret", queue="unread")
    pytest.raises(TaskResultDoesNotExist, backend.get_result, foreign.url_id + sent.id[-17:])
    assert "shop.not_loaded" not in sys.modules
    app.job(foreign.id).cancel()
    assert backend.get_result(app.send_task("shop.tasks.echo", [1]).url_id + sent.id[-17:]).args == [1]
    engine.run_until_idle()

late = total.using(run_after=timezone.now() + timedelta(days=1)).enqueue([1])
assert app.job(late.id).state() == "scheduled"
call_command("leveret", "jobs", "show", late.id)
importlib.reload(sys.modules["shop.tasks"])
assert backend.get_result(late.id).task.func is sys.modules["shop.tasks"].total.func
pytest.raises(InvalidTask, task, lambda: 1)
for options, said in [({{"url": "memory://"}}, "LEVERET"), ({{"retries": 1}}, "max_retries"), ({{"expires": 0}}, "0")]:
    with pytest.raises(ImproperlyConfigured, match=said):
        LeveretBackend("default", {{"OPTIONS": options}})
without = LeveretBackend("default", {{"OPTIONS": {{"ignore_result": True}}}})
assert backend.supports_get_result and not without.supports_get_result
pytest.raises(NotImplementedError, without.get_result, late.id)
""")


@pytest.mark.long("starts a worker in a program with Django")
@pytest.mark.parametrize(("keep_finished", "status", "args"), [(None, "READY", [[1]]), (0, "RUNNING", [])])
def test_a_received_job_is_ready_until_its_task_starts_if_records_are_kept(tmp_path, keep_finished, status, args):
    site = site_of(tmp_path, f"LEVERET = { {'middleware': ['shop.door.wait'], 'keep_finished': keep_finished} }")
    site.write(
        "shop/door.py",
        """
import contextlib, threading
reached, opened = threading.Event(), threading.Event()

@contextlib.contextmanager
def wait(job):
    reached.set()
    opened.wait(120)
    yield
""",
    )
    site.run(f"""{PROGRAM}
from shop import door
with app.worker():
    sent = total.enqueue([1])
    assert door.reached.wait(120)
    received = total.get_result(sent.id)
    door.opened.set()
    done = total.get_result(ended(sent).id)
assert (received.status, received.started_at) == ({status!r}, None), received
assert (done.return_value, done.args, done.attempts) == (1, {args}, 1), done
""")


@pytest.mark.long("starts Django's test runner")
def test_djangos_tests_run_tasks_with_an_engine(tmp_path):
    assert "Ran 1 test" in Site(tmp_path, page="frameworks/django-tasks.md").python("manage.py", "test")
    assert not (tmp_path / "leveret.db").exists()


@pytest.mark.nightly("starts the processes of a worker again and again")
def test_a_task_that_crashes_its_process_fails(tmp_path):
    site = site_of(tmp_path, 'TASKS["default"]["OPTIONS"] = {"max_crashes": 1}')
    with site.worker("--processes", "1", "--threads", "1"):
        site.run(f"""{PROGRAM}
failed = ended(broken.enqueue("crash"))
assert (failed.status, failed.attempts) == ("FAILED", 1), failed
assert [each.exception_class for each in failed.errors] == [leveret.JobDead]
""")


@pytest.mark.long("starts two workers in a program with Django")
def test_a_site_that_has_copied_the_backend_of_an_earlier_example_works_and_can_move(tmp_path):
    copy = '{"BACKEND": "leveret_backend.LeveretBackend", "OPTIONS": {"url": f"sqlite:///{BASE_DIR}/leveret.db"}}'
    site = Site(tmp_path, settings=f'PACKAGE = TASKS\nTASKS = {{"default": {copy}}}', page="frameworks/django-tasks.md")
    site.append("shop/tasks.py", "@task\ndef broken():\n    raise LookupError\n")
    shutil.copy(Path(__file__).parent / "copied/leveret_backend.py", tmp_path)
    site.run(f"""{PROGRAM}
from django.conf import settings
from django.test import override_settings
with backend.worker_app().worker():
    done = total.get_result(ended(total.enqueue([1.5, 2])).id)
    assert (done.return_value, done.args) == (3.5, [[1.5, 2]])
    assert ended(broken.enqueue()).errors[0].exception_class is LookupError
waits = total.enqueue([4])
with override_settings(TASKS=settings.PACKAGE):
    total.using()
    with app.worker():
        assert app.job(waits.id.partition(":")[2]).result(120) == 4
""")
