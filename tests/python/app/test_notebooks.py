"""Cells of IPython, which Jupyter runs inside an event loop, and tasks that are defined while a worker runs."""

from __future__ import annotations

import asyncio
import importlib
import sys
import threading
from contextlib import contextmanager

import leveret
import pytest
from IPython.core.interactiveshell import InteractiveShell
from support.pages import blocks
from support.paths import ROOT
from traitlets.config import Config

PATIENCE = 120
SQUARE = "@app.task\ndef square(n: int) -> int: return n {} n\n"


@pytest.fixture
def notebook(app, tmp_path, monkeypatch):
    """Runs cells as Jupyter does, and returns the notebook's variables. Raises what a cell raised."""
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])  # the shell replaces it
    monkeypatch.setattr("leveret._base.blocking._warned", False)
    shell = InteractiveShell(config=Config({"HistoryManager": {"enabled": False}}))
    shell.showtraceback = lambda *_, **__: None
    shell.user_ns.update(app=app, leveret=leveret, asyncio=asyncio, PATIENCE=PATIENCE)

    async def run(cells):
        for cell in cells:
            ran = await shell.run_cell_async(cell, transformed_cell=shell.transform_cell(cell))
            ran.raise_error()
        return shell.user_ns

    yield lambda *cells: asyncio.run(run(cells))
    if "worker" in shell.user_ns:
        shell.user_ns["worker"].stop()
    shell.cleanup()


def test_a_cell_may_send_and_wait_without_await(notebook):
    names = notebook(
        SQUARE.format("*"),
        "worker = app.worker(); worker.start()",
        "def helper(n): return square.send(n).result(PATIENCE)",
        "jobs = square.send_many([(1,), (2,)])",
        "found = [helper(3), *jobs.results(PATIENCE), *(each.result for each in app.results(jobs, PATIENCE))]",
        "found += [await (await square.send_async(4)), helper(5)]",
    )
    assert names["found"] == [9, 1, 4, 1, 4, 16, 25]


@pytest.mark.parametrize("cell", ["await view()", "await asyncio.create_task(view())"])
def test_a_coroutine_of_a_notebook_must_still_await(notebook, cell):
    notebook(SQUARE.format("*"), "job = square.send(1)", "async def view(): return job.result(0)")
    with pytest.raises(RuntimeError, match="use: await job"):
        notebook(cell)


def test_a_running_worker_runs_the_corrected_task(notebook):
    names = notebook(
        SQUARE.format("+"),
        "worker = app.worker(); worker.start(); old = square; found = [square.send(3).result(PATIENCE)]",
        SQUARE.format("*"),
        SQUARE.format("*"),
        "found += [old.send(3).result(PATIENCE), await (await square.send_async(4))]",
        "counts = worker.stop()",
    )
    assert (names["found"], names["counts"].succeeded) == ([6, 9, 16], 3)


def test_a_notebook_may_start_its_worker_before_it_has_tasks(notebook):
    names = notebook(
        "worker = app.worker(); worker.start()", SQUARE.format("*"), "found = square.send(3).result(PATIENCE)"
    )
    assert names["found"] == 9


def test_a_cell_replaces_neither_its_own_task_nor_that_of_a_module(notebook, app):
    with pytest.raises(ValueError, match='second task "square"'):
        notebook(SQUARE.format("+") + SQUARE.format("*"))
    app.task(name="mail")(lambda: None)
    with pytest.raises(ValueError, match='second task "mail"'):
        notebook("@app.task\ndef mail(): ...")


def test_a_second_worker_warns_if_the_first_still_runs_an_earlier_definition(notebook, url):
    cell = f"app = leveret.App({url!r})\n{SQUARE.format('*')}worker = app.worker(); worker.start()"
    first = notebook(cell)["worker"]
    try:
        with pytest.warns(RuntimeWarning, match='earlier definition of "square"'):
            notebook(cell)
    finally:
        first.stop()


def test_a_module_that_is_reloaded_replaces_its_tasks(app, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(leveret, "tested_app", app, raising=False)
    file = tmp_path / "reloaded_tasks.py"
    file.write_text("from leveret import tested_app as app\n" + SQUARE.format("+"))
    module = importlib.import_module("reloaded_tasks")
    try:
        with app.worker():
            file.write_text("from leveret import tested_app as app\n\n" + SQUARE.format("*"))
            assert importlib.reload(module).square.send(3).result(PATIENCE) == 9
    finally:
        del sys.modules["reloaded_tasks"]


def test_new_tasks_and_queues_run_in_the_same_lifespan_while_an_older_job_goes_on(url):
    lives, began, go_on = [], [], threading.Event()
    running = threading.Event()

    @contextmanager
    def lifespan(_app):
        lives.append("up")
        yield
        lives.append("down")

    with leveret.App(url, lifespan=lifespan) as app:

        @app.task
        def slow() -> bool:
            began.append(1)
            running.set()
            return go_on.wait(PATIENCE)

        with app.worker():
            older = slow.send()
            assert running.wait(PATIENCE)

            @app.task(queue="new")
            async def later() -> int:
                return 7

            assert later.send().result(PATIENCE) == 7
            go_on.set()
        assert (older.result(0), began, lives) == (True, [1], ["up", "down"])


def test_a_new_task_runs_and_keeps_its_schedule_though_the_program_sends_nothing(app):
    app.task(name="first")(lambda: None)
    ran = threading.Event()
    with app.worker():
        app.task(name="tick", queue="new", schedule=leveret.every(seconds=0.2))(lambda: ran.set())  # noqa: PLW0108
        assert ran.wait(PATIENCE)


def test_stop_returns_an_older_job_after_the_grace_period(app):
    running, go_on = threading.Event(), threading.Event()

    @app.task
    def slow() -> None:
        running.set()
        go_on.wait(PATIENCE)

    worker = app.worker()
    worker.start()
    job = slow.send()
    assert running.wait(PATIENCE)
    app.task(name="later")(lambda: None).send().result(PATIENCE)
    assert worker.stop(0).succeeded == 1
    assert job.state() == "queued"
    go_on.set()


def test_the_cells_of_the_manual_run(notebook, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for block in blocks((ROOT / "docs/frameworks/notebooks.md").read_text()):
        if block.language == "python":
            names = notebook(block.text)
        else:
            assert capsys.readouterr().out == block.text
    names["app"].close()


def test_a_cell_may_declare_its_schedule_again_and_the_running_worker_keeps_it(notebook):
    schedule = "app.schedule('tick', leveret.every(seconds={}), note.args())"
    names = notebook(
        "import threading\nran = threading.Event()\n@app.task\ndef note() -> None: ran.set()",
        schedule.format(86_400),
        "worker = app.worker(); worker.start()",
        schedule.format(0.2),
    )
    assert names["ran"].wait(PATIENCE)


MODELS = """
import pydantic
class Price(pydantic.BaseModel):
    amount: int
    @pydantic.field_validator("amount")
    @classmethod
    def in_cents(cls, euros): return euros * 100
class Offer(Price):
    days: int = 0
"""
DATACLASSES = """
import dataclasses
@dataclasses.dataclass
class Price:
    amount: int
    def __post_init__(self): self.amount *= 100
@dataclasses.dataclass
class Offer(Price):
    days: int = 0
"""


@pytest.mark.parametrize("classes", [MODELS, DATACLASSES], ids=["models", "dataclasses"])
def test_objects_keep_their_values_when_the_cell_of_their_class_runs_again(notebook, classes):
    task = "@app.task\ndef echo(price: Price) -> Price: return price"
    make = "made += [Price(amount=5), Offer(amount=5, days=3)]"
    send = "got += [repr(echo.send(each).result(PATIENCE)) for each in made]; sent += map(repr, made)"
    start = "made, sent, got = [], [], []; worker = app.worker(); worker.start()"
    names = notebook(classes, task, start, make, classes, make, send, task, send)
    assert names["got"] == names["sent"]
    assert len(names["got"]) == 8


def test_an_earlier_object_is_refused_if_the_corrected_class_would_change_it(notebook):
    earlier = "import dataclasses\n@dataclasses.dataclass\nclass Price: amount: int\nold = Price(5)"
    with pytest.raises(TypeError, match=r"args\[0\]\.amount: it would arrive with another value"):
        notebook(earlier, DATACLASSES, "@app.task\ndef show(price: Price): pass", "show.send(old)")
