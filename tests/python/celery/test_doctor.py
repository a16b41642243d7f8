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


def found_in(ran, name):
    [check] = [each for each in json.loads(ran.stdout)["checks"] if each["check"] == name]
    return check["status"], [line.split(": ", 1) for line in check["detail"].splitlines()]


def assert_named(found, files):
    """Each line with a comment must have one finding, which contains that comment."""
    expected = {
        f"shop/{name}.py:{number}": comment[1]
        for name, text in files.items()
        for number, line in enumerate(text.splitlines(), 1)
        if (comment := re.search("  # (.*)", line))
    }
    assert sorted(place for place, _ in found) == sorted(expected)
    assert [(place, text) for place, text in found if expected[place] not in text] == []


COMPUTED = {
    "__init__": FILES["__init__"] + "app.conf.leveret_priorities = {0: 'high'}",
    "tasks": """
from functools import partial
from leveret.celery import Task, signature
from . import app

class Late(Task):
    def apply_async(self, *args, **options):
        return super().apply_async(*args, **options)

@app.task(base=Late)
def late(): pass

@app.task(bind=True)
def work(self, view, how, more):
    work.apply_async(priority=0, serializer="json", countdown=how(), queue=how())
    work.apply_async(priority=how())  # priority=how() works: each number must be in the setting leveret_priorities
    work.apply_async_on_commit(serializer=how.name)  # only json
    work.s().set(exchange=how)  # exchange=how
    signature("work", routing_key=how)  # routing_key=how
    work.signature(options=more)  # options=more
    self.retry(**more)  # **more
    app.control.revoke("a", signal=how)  # SIGTERM
    late.apply_async(priority=9)  # priority=9
    view.task.apply_async(priority=how)  # priority=how
    view.task.apply_async(priority=0)
    partial(work.apply_async, priority=9)  # priority=9
    view.set(priority=how)
""",
}


def test_doctor_warns_of_each_value_that_it_cannot_know(tmp_path):
    ran = doctor(tmp_path, COMPUTED, "--json")
    status, found = found_in(ran, "celery doubts")
    assert (ran.returncode, status) == (0, "warning"), ran.stdout
    assert_named(found, COMPUTED)


OVERRIDING = {
    "__init__": """
from leveret.celery import Celery
class App(Celery):
    backend_cls = "shop.backend:Own"  # Celery.backend_cls
    def _get_backend(self): pass  # Celery._get_backend
    def gen_task_name(self, name, module): return name
app = App("shop", broker="sqlite:///jobs.db", include=["shop.tasks"])
""",
    "mixins": """
class Audited:
    def add_trail(self, result): pass  # Task.add_trail
""",
    "tasks": """
import sys
sys.path.append("site-packages")
from library import Named
from leveret.celery.schedules import crontab
from shop import app
from shop.mixins import Audited

class Base(Audited, Named):
    def log(self): pass
    def on_failure(self, *_): pass
    @classmethod  # Task.bind
    def bind(cls, app): pass

class Workdays(crontab):
    def remaining_estimate(self, last): pass  # crontab.remaining_estimate
""",
    "views": """
from leveret.celery.result import AsyncResult, GroupResult
class Owner:
    def _get_task_meta(self): pass  # AsyncResult._get_task_meta
class Safe(Owner, AsyncResult):
    def get(self): pass
class Safer(Safe):
    def _maybe_set_cache(self, meta): pass  # AsyncResult._maybe_set_cache
class Several(GroupResult):
    def _on_ready(self): pass  # ResultSet._on_ready
AsyncResult._set_cache = print  # AsyncResult._set_cache
""",
}


def test_doctor_names_each_override_that_leveret_never_calls_and_only_warns_of_those_in_libraries(tmp_path):
    (tmp_path / "site-packages").mkdir()
    library = "from leveret.celery import Task\nclass Named(Task):\n    def shadow_name(self, *_): pass"
    (tmp_path / "site-packages/library.py").write_text(library)
    ran = doctor(tmp_path, OVERRIDING, "--json")
    assert ran.returncode == 1
    assert_named(found_in(ran, "celery code")[1], OVERRIDING)
    [(place, text)] = found_in(ran, "celery doubts")[1]
    assert (place, "Task.shadow_name" in text) == ("site-packages/library.py:3", True)


def test_each_method_of_celerys_classes_is_here_or_is_named_by_doctor():
    program = """
import celery.app.control, celery.result, celery.schedules
from leveret.celery._overrides import UNCALLED
of_objects = {"_Celery__autoset", "app", "backend", "conf", "control", "ignored", "oid"}
for own, names in UNCALLED.items():
    other = getattr(__import__(own.__module__.removeprefix("leveret."), fromlist=["*"]), own.__name__)
    for kind in other.__mro__:
        for name, value in vars(kind).items():
            is_known = hasattr(own, name) or name in names.split() or name in of_objects or name.startswith("__")
            assert is_known or not hasattr(value, "__get__"), (own, name)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize(
    "argument", ['backend="django-db", loader="shop.Loader", task_protocol=1', 'task_cls="shop.missing:Task"']
)
def test_doctor_goes_on_after_a_refused_argument_of_the_app(tmp_path, argument):
    start = FILES["__init__"].replace('"shop",', f'"shop", {argument},') + 'app.conf.task_serializer = "pickle"'
    ran = doctor(tmp_path, {"__init__": start, "tasks": "from . import app\n@app.task\ndef a(): app.connection()"})
    said = " ".join(ran.stdout.split())
    assert ran.returncode == 1
    assert [text for text in ("pickle", "app.connection") if text not in said] == [], said + ran.stderr


def test_the_remedies_for_batches_and_for_celerys_own_command_are_named(tmp_path):
    tasks = """
from leveret.celery import Task
from . import app
class Batches(Task):
    flush_every = 10
    def Strategy(self, task, app, consumer): pass
@app.task(base=Batches)
def count(requests): pass
"""
    assert (
        "@app.leveret.batch_task" in doctor(tmp_path, {"__init__": FILES["__init__"], "tasks": tasks}, "--json").stdout
    )
    for words in (["-m", "celery", "-A", "shop", "worker"], ["-c", "import leveret.celery.__main__"]):
        ran = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert 'watchfiles --filter python "leveret celery -A APP worker"' in ran.stderr
