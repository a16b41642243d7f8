"""What public objects show, what their types are called, and that the names of earlier releases still work."""

from __future__ import annotations

import ast
import copy
import gc
import inspect
import re
import typing
import weakref
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import leveret
import leveret.dashboard
import leveret.errors
import leveret.logs
import leveret.otel
import leveret.testing
import leveret.worker
import pytest
from leveret._base.former_names import FORMER
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import define

MODULES = (leveret, leveret.dashboard, leveret.errors, leveret.logs, leveret.otel, leveret.testing, leveret.worker)
PUBLIC = {name: getattr(module, name) for module in MODULES for name in dir(module) if name in module.__all__}

SENDER = "app args check name options queue send send_async send_many send_many_async send_on_commit"
SHOWN = {
    "App": """args as_completed as_completed_async batch_task close erase find_job job jobs limits load mark_done native
        pause queues reset_limit results results_async resume schedule schedules send_task set_limit task tasks url
        worker workers workflow""",
    "Args": "keywords positional sender",
    "Children": "ends ends_async ids results results_async",
    "CurrentJob": """args call call_async cancelled deadline headers id kwargs last_attempt local_tick queue receive
        receive_async result retry_count set_progress sleep sleep_async start start_async step step_async stopping task
        tick timeout undo undo_async version waiting""",
    "EndedJob": "args ended failure headers id job kwargs queue result started state task",
    "Engine": "advance now run_until_idle sent",
    "Job": """cancel cancel_async duplicate id progress progress_async queue result result_async state state_async task
        tell tell_async url_id watch watch_async""",
    "Jobs": "cancel cancel_async count ids index messages results results_async",
    "NativeTask": SENDER,
    "Outgoing": "args headers id kwargs queue task",
    "Schedules": "add list pause remove resume run",
    "Sender": SENDER,
    "Task": SENDER,
    "Worker": "run_until_idle start stop",
    "leveret.logs": "FORMATS JobFilter JsonFormatter LEVELS LineFormatter configure",
}


def add(x: int, y: int) -> int:
    return x + y


@pytest.fixture
def objects():
    """One of each public object, as a program gets it."""
    found = {"leveret.logs": leveret.logs}

    class Collector(leveret.Middleware):
        def sending(self, job):
            found["Outgoing"] = job

        @contextmanager
        def running(self, job):
            found["CurrentJob"] = job
            found["Children"] = job.start("none", [])
            yield

        def ended(self, job):
            found["EndedJob"] = job

    app = leveret.App(middleware=[Collector()])
    task, native = app.task(add), app.native(name="native")(add)
    with leveret.testing.Engine(app, queues=["default"]) as engine:
        sent = [task.send(1, 2), task.send_many([(1, 2)])]
        engine.run_until_idle()
        made = [app, task, native, task.options(delay=1), task.args(1, 2), *sent, app.worker(), app.schedules, engine]
        yield found | {type(each).__name__: each for each in made}


def test_public_objects_show_exactly_their_public_names(objects):
    shown = {kind: [name for name in dir(each) if name[0] != "_"] for kind, each in objects.items()}
    assert shown == {kind: names.split() for kind, names in SHOWN.items()}


def test_the_package_shows_its_public_names_also_those_that_it_loads_later():
    assert dir(leveret) == sorted([*leveret.__all__, "__version__"])
    assert leveret.Worker is leveret.worker.Worker


def test_each_former_name_can_be_read(objects):
    for kind, names in FORMER.items():
        for name in names:
            getattr(objects["Task" if kind == "_Declared" else kind], name)


def test_former_names_do_what_they_did(app, url):
    task = app.task(max_retries=2)(add)
    job = task.send(1, 2)
    assert app.client() is leveret.App.client(app) is app.connected is connection_of(app).client()
    assert (app.broker_url(), app.sender("add"), app.has_schedules()) == (url, task, False)
    assert (task.function, task.settings.max_retries, task.native, task.compiled().returns) == (add, 2, False, int)
    assert (job.full_id, job.place[2], task.args(1, 2).fields) == (job.id, 1, "")
    assert app.outcomes(app.client(), "add", task.settings, int, [("m", 1)]).job_id(0, 1) == "m/1"
    app.schedules.store(define("sum", leveret.every(hours=1), task.args(1, 2)))
    assert [each.name for each in app.schedules.list()] == ["sum"]
    assert {"LogPump", "configure"} <= set(leveret.logs.__all__)


def test_former_names_can_be_set_and_patched(app):
    entered = []

    @contextmanager
    def lifespan(given):
        entered.append(given)
        yield

    app.lifespan = lifespan
    task = app.task(add)
    app.worker().run_until_idle(timeout=60)
    assert entered == [app]
    with mock.patch.object(app, "client", side_effect=leveret.Closed("patched")), pytest.raises(leveret.Closed):
        task.send(1, 2)
    assert task.send(1, 2).state() == "queued"


def test_properties_that_were_attributes_can_be_patched(app):
    task = app.task(add)
    for thing, name in ((task, "name"), (app, "tasks")):
        before = getattr(thing, name)
        with mock.patch.object(thing, name, "patched"):
            assert getattr(thing, name) == "patched"
        assert getattr(thing, name) is before


def test_a_job_is_sent_run_and_scheduled_without_former_names(url, monkeypatch):
    used = []
    monkeypatch.setattr("leveret._base.former_names._Former.__get__", lambda *arguments: used.append(arguments))
    app = leveret.App(url)
    task = app.task(add)
    with app, app.worker():
        app.schedules.add("sum", leveret.every(hours=1), task.args(1, 2))
        jobs = [task.send(1, 2), app.send_task("add", (1, 2), priority="high"), app.schedules.run("sum")]
        jobs += task.send_many([task.args(1, 2)])
        assert [ended.result for ended in app.results(jobs, timeout=60)] == [3] * 4
    assert used == []


def test_an_app_without_tasks_is_freed_with_its_last_reference():
    app = leveret.App("memory://")
    app.send_task("add", (1, 2))
    connection = weakref.ref(connection_of(app))
    del app
    assert connection() is None


def package_statements():
    """Yield the statements at the top level of the package's modules, also under `if TYPE_CHECKING`."""
    folder = Path(leveret.__file__).parent
    for file in [*folder.rglob("*.py"), folder / "_core.pyi"]:
        for node in ast.parse(file.read_text()).body:
            yield from node.body if isinstance(node, ast.If) else [node]


def annotated(thing):
    """Yield all that has annotations that a user of a public function or class sees."""
    if inspect.isfunction(thing):
        yield from typing.get_overloads(thing)
        yield thing
    elif isinstance(thing, property):
        yield thing.fget
    elif inspect.isclass(thing):
        yield thing
        special = {"__call__", "__enter__", "__getitem__", "__iter__"}
        if thing in {leveret.App, leveret.testing.Engine} or issubclass(thing, BaseException):
            special.add("__init__")  # users create only these themselves
        for name in dir(thing):
            if name in special or (name[0] != "_" and name not in getattr(thing, "_former", ())):
                yield from annotated(inspect.getattr_static(thing, name))


def test_each_type_in_a_public_annotation_has_a_public_name():
    ours = set()
    for node in package_statements():
        if isinstance(node, ast.ClassDef):
            ours.add(node.name)
        elif isinstance(node, ast.AnnAssign) and ast.unparse(node.annotation) == "TypeAlias":
            ours.add(node.target.id)
        elif isinstance(node, ast.Assign) and isinstance(node.value, (ast.Subscript, ast.BinOp)):
            ours.add(ast.unparse(node.targets[0]))
    unnamed = {
        (each.__qualname__, word)
        for thing in PUBLIC.values()
        for each in annotated(thing)
        for name, annotation in each.__annotations__.items()
        if name != "self"
        for word in re.findall(r"(?<![\w.])\w+", str(getattr(annotation, "__forward_arg__", annotation)))
        if word in ours - PUBLIC.keys()
    }
    # Protocols that stand for `App` and `Args` in modules that may not import these.
    protocols = {("Engine.__init__", "AnyApp"), ("RetryAfter.__init__", "_Args")}
    methods = ("call", "call_async", "start", "start_async")
    protocols |= {(f"CurrentJob.{method}", word) for method in methods for word in ("_AnyCall", "_Call")}
    # Only for type checkers: `Args` with the type of its result, and what `await` and `async for` both accept.
    for_checkers = {("Children.ends_async", "_Later"), ("Children.results_async", "_Later")}
    assert unnamed == protocols | for_checkers | {("Sender.args", "_TypedArgs")}


def test_each_public_name_has_a_docstring(objects):
    things = [thing for thing in PUBLIC.values() if inspect.isclass(thing) or inspect.isfunction(thing)]
    for kind, names in SHOWN.items():
        members = (inspect.getattr_static(type(objects[kind]), name, None) for name in names.split())
        things += [each for each in members if inspect.isfunction(each) or isinstance(each, property)]
    inside = "leveret._handlers.ended_hooks"  # `EndedJob` describes its properties
    assert [each for each in things if not each.__doc__ and getattr(each, "fget", each).__module__ != inside] == []


def test_help_names_every_option_of_a_send():
    assert {
        key for key in leveret.SendOptions.__optional_keys__ if f"`{key}`" not in leveret.SendOptions.__doc__
    } == set()


def test_a_job_that_cannot_be_copied_leaves_no_second_error(app):
    job = app.task(add).send(1, 2)
    with pytest.raises(TypeError):
        copy.deepcopy(job)
    gc.collect()  # pytest fails on an error in `__del__`
