"""What `leveret celery doctor` finds in an application's modules."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.long("starts the command")

FILES = {
    "__init__": """
from leveret.celery import Celery
app = Celery("shop", broker="sqlite:///jobs.db", include=["shop.tasks"])
""",
    "tasks": """
from leveret.celery import Task, current_task, shared_task
from . import app
URGENT = 9

class Pooled(Task):
    connection = None
    def on_failure(self, *_):
        self.connection.close()
        self.backend.mark_as_done()  # self.backend
    def apply_async(self, *args, tenant=None, **options):
        return super().apply_async(*args, **options)

@app.task(base=Pooled)
def pooled(text):
    return text.replace("a", "b"), pooled.apply_async(tenant=1)

@shared_task(bind=True)
def work(self):
    self.update_state(state="HALF")
    self.request.chain = None  # Ignore
    current_task.request.callbacks  # Ignore
    self.retry(countdown=5, queue="slow", serializer="json")
    self.retry(priority=URGENT)  # leveret_priorities
    work.apply_async(serializer="pickle")  # travel as JSON
    work.apply_async(routing_key="all")  # by their names
    work.delay().revoke(terminate=True, signal="SIGUSR1")  # cancelled
    work.delay().get(timeout=1, on_interval=print)  # in a loop
    (work.s() | work.s()).delay().then(print)  # in the manual
    self.retry(queue=self.request.delivery_info["routing_key"])
    return self.add_to_chord(work.s())  # steps and children

OPTIONS = {"bind": True}
@shared_task(**OPTIONS)
def part(self, parent):
    app.GroupResult.restore(parent)  # result_from_tuple
    own = self.request.id
    self.update_state(own, "HALF")
    self.update_state(task_id=parent, state="HALF")  # its own state
""",
    "views": """
from celery.result import AsyncResult  # write leveret.celery.result
from leveret.celery import bootsteps  # middleware
from leveret.celery.result import GroupResult
from shop import app
from .tasks import work

def view(request):
    result = work.apply_async((), countdown=1, app_id="x")  # the option app_id
    app.conf.update(timezone="UTC")
    asked = app.control.inspect()
    asked.conf()  # in the manual
    asked.reserved()  # leveret jobs list
    GroupResult.restore(request.id)  # result_from_tuple
    return result.children  # steps and children

def other(app, work):
    return app.connection(), work.replace("a", "b")
""",
}


def doctor(folder, files, *options):
    (folder / "shop").mkdir()
    for name, text in files.items():
        (folder / f"shop/{name}.py").write_text(text)
    words = [sys.executable, "-m", "leveret", "celery", "-A", "shop", "doctor", *options]
    return subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)


def test_doctor_names_file_and_line_of_each_refusal_also_in_modules_that_no_worker_loads(tmp_path):
    ran = doctor(tmp_path, FILES, "--json")
    [check] = [each for each in json.loads(ran.stdout)["checks"] if each["check"] == "celery code"]
    found = dict(line.split(": ", 1) for line in check["detail"].splitlines())
    expected = {
        f"shop/{name}.py:{number}": remedy[1]
        for name, text in FILES.items()
        for number, line in enumerate(text.splitlines(), 1)
        if (remedy := re.search("  # (.*)", line))
    }
    assert (ran.returncode, found.keys()) == (1, expected.keys())
    assert [place for place, remedy in expected.items() if remedy not in found[place]] == []


def test_doctor_names_all_refused_settings_as_they_are_written_and_still_reads_the_code(tmp_path):
    settings = {"SHOP_TASK_SERIALIZER": "pickle", "SHOP_BROKER_TRANSPORT_OPTIONS": {"global_keyprefix": "shop"}}
    start = f"{FILES['__init__']}app.config_from_object({settings}, namespace='SHOP')\napp.conf.task_protocol = 1"
    ran = doctor(tmp_path, FILES | {"__init__": start}, "--json")
    checks = {each["check"]: each["detail"] for each in json.loads(ran.stdout)["checks"]}
    assert ran.returncode == 1
    assert {*re.findall(r"(\w+) with leveret.celery", checks["celery settings"])} == {*settings, "task_protocol"}
    assert "shop/views.py:2" in checks["celery code"]


def test_doctor_prints_a_row_for_each_finding(tmp_path):
    assert len(re.findall(r"celery code\W+shop/views.py", doctor(tmp_path, FILES).stdout)) == FILES["views"].count("#")


def test_doctor_names_the_line_at_which_an_import_is_refused(tmp_path):
    ran = doctor(tmp_path, FILES | {"tasks": "\nfrom shop import app\napp.steps['worker'].add(object)"}, "--json")
    assert "shop/tasks.py:3: cannot use app.steps" in ran.stdout


UNMOVED = {
    "__init__": """
'''The shop.'''
from __future__ import annotations
from leveret.celery import Celery, bootsteps
from leveret.celery.schedules import solar
app = Celery("shop", broker="sqs://", backend="django-db", include=["shop.broken", "shop.tasks"])
class Step(bootsteps.Step): pass
app.steps["worker"].add(Step)
app.conf.update(worker_pool="gevent", beat_scheduler="redbeat.RedBeatScheduler", enable_utc=False)
app.conf.update(task_serializer="pickle", task_default_priority=4, task_default_expires=60)
app.conf.beat_schedule = {
    "first": {"task": "a", "schedule": 1, "relative": True},
    "second": {"task": "a", "schedule": 1, "options": {"countdown": 1}},
}
assert __doc__ == "The shop."
""",
    "broken": "{}['SECRET_KEY']",
    "tasks": """
import sys
sys.path.append("site-packages")
from shop import app
@app.task(serializer="pickle", pydantic=True, priority=7)
def one(): pass
@app.task(rate_limit="often", exchange="all")
async def two():
    app.connection()
import thumbnails
""",
}


def test_one_run_of_doctor_names_all_that_would_stop_a_worker(tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/thumbnails.py").write_text("import celery\n@celery.shared_task\ndef shrink(): pass")
    ran = doctor(tmp_path, UNMOVED, "--json")
    said = "\n".join(each["detail"] for each in json.loads(ran.stdout)["checks"])
    expected = [
        *("bootsteps", "solar", ".steps", "sqs as the broker", "django-db", "pool gevent", "redbeat", "enable_utc"),
        *("task_serializer", "priority=4", "task_default_expires", 'schedule "first"', 'schedule "second"'),
        *("shop/broken.py:1", "serializer of the task", "pydantic of the task", "priority=7", "'often'"),
        *("the exchange of", "async function", "app.connection", "thumbnails declares", "--detach"),
    ]
    assert (ran.returncode, {text: said.count(text) for text in expected}) == (1, dict.fromkeys(expected, 1)), said
