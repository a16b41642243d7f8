"""A function that creates an app for each test, with the same module of tasks."""

from __future__ import annotations

import gc
import importlib
import sys

import leveret
import pytest
from leveret._tasks.spec import spec_of
from leveret.testing import Engine

TASKS = """
import leveret
@leveret.task
def where() -> str:
    return leveret.current_job().queue
early = where.options(priority="high").options(delay=0)
"""


@pytest.fixture
def module(tmp_path, monkeypatch):
    name = f"factory_{tmp_path.name}"
    (tmp_path / f"{name}.py").write_text(TASKS)
    monkeypatch.syspath_prepend(tmp_path)
    yield name
    sys.modules.pop(name, None)


def create_app(module, queue, **options):
    return leveret.App(f"memory://{module}-{queue}", include=[module], defaults={"queue": queue}, **options)


def test_each_new_app_takes_over_the_tasks_and_their_senders_with_its_own_settings(module):
    senders, apps = [], []
    for queue in ("first", "second", "third"):
        with create_app(module, queue, full_names=queue == "second") as app, Engine(app) as engine:
            tasks = importlib.import_module(module)
            senders.append(tasks.where.options(headers={"made": queue}))
            jobs = [sender.send() for sender in (tasks.where, tasks.early, *senders)]
            engine.run_until_idle()
            assert {app.job(job.id).result(0) for job in jobs} == {queue}
            assert [each.load() for each in apps] == [{}] * len(apps), "a closed app takes nothing back"
        apps.append(app)


def test_an_open_app_refuses_and_names_the_remedy(module):
    with create_app(module, "first") as first:
        tasks = first.load()
        with pytest.raises(ValueError, match=r"includes it already; .* call close\(\)"):
            create_app(module, "second")
        assert tasks["where"].app is first


def test_a_module_that_is_imported_late_belongs_to_the_open_app(module):
    closed = [create_app(module, f"closed{number}") for number in range(8)]
    for each in closed:
        each.close()
    with create_app(module, "open") as app:
        where = importlib.import_module(module).where
        where.send()
        assert where.app is app


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_send_does_not_load_the_modules_of_another_app(module, is_closed):
    with create_app("missing", "other") as other, create_app(module, "own"):
        if is_closed:
            other.close()
        assert importlib.import_module(module).where.send().queue == "own"


def test_a_task_does_not_hold_the_senders_that_the_program_has_dropped(module):
    with create_app(module, "first") as app:
        where = app.load()["where"]
        for number in range(100):
            where.options(id=f"job-{number}")
        gc.collect()
        assert len(spec_of(where).derived) == len(["early", "its origin"])
