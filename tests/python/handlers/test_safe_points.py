"""An interrupt waits until the handler has left code whose locks other jobs need."""

import asyncio
import contextlib
import importlib
import logging
import sys
import threading
import time
import uuid
import weakref

import leveret
import pytest
from leveret._handlers import interrupts, safe_points
from leveret._handlers.interrupts import limited
from leveret._jobs.connection import Connection
from support.processes import PATIENCE, until


@pytest.fixture
def app():
    factory = logging.getLogRecordFactory()
    with leveret.App(f"memory://{uuid.uuid4().hex}") as opened:
        yield opened
    logging.setLogRecordFactory(factory)


def spin():
    while True:
        pass


def logger_with(emit):
    logger, handler = logging.getLogger(uuid.uuid4().hex), logging.Handler()
    handler.emit = lambda _record: emit()
    logger.addHandler(handler)
    logger.propagate = False
    return logger


@pytest.mark.parametrize("cause", ["soft limit", "cancel", "end of the grace period"])
@pytest.mark.parametrize("place", ["logging", "import", "connecting"])
def test_an_interrupt_comes_after_shared_code_has_finished(app, cause, place, monkeypatch, tmp_path):
    inside, tries, seen = threading.Event(), [], []
    interrupt = interrupts.interrupt

    def counted(*arguments):
        if not inside.is_set():
            return False
        tries.append(interrupt(*arguments))
        return tries[-1]

    def stay():
        inside.set()
        while len(tries) < 10:
            logger_with(list).error("no way out")
            with contextlib.suppress(ImportError):
                importlib.import_module("an_optional_package")
        seen.append("finished")

    class Slow(Connection):
        seconds_to_keep = staticmethod(stay)

    def connect():
        Slow("memory://", publish_deadline=None, batch_bytes=None, linger=None, results=None).client()

    monkeypatch.setattr(interrupts, "interrupt", counted)
    monkeypatch.setattr(sys, "stay", stay, raising=False)
    module = f"slow_{uuid.uuid4().hex}"
    (tmp_path / f"{module}.py").write_text("import sys; sys.stay()")
    monkeypatch.syspath_prepend(tmp_path)
    places = {"logging": lambda: logger_with(stay).error("row"), "import": lambda: importlib.import_module(module)}

    @app.task(soft_limit=0.01 if cause == "soft limit" else None, max_retries=0)
    def work():
        try:
            places.get(place, connect)()
            spin()
        except leveret.SoftTimeLimit, leveret.JobCancelled, SystemExit:
            seen.append("interrupted")

    with app.worker():
        job = work.send()
        assert inside.wait(PATIENCE)
        if cause == "cancel":
            job.cancel(terminate=True)
        elif cause != "soft limit":
            interrupts.cut_off()
        until(lambda: "interrupted" in seen, "the handler is interrupted")
    assert seen == ["finished", "interrupted"]


@pytest.mark.parametrize("what", ["logs", "imports", "sends", "waits", "polls"])
def test_a_handler_that_hardly_leaves_shared_code_is_interrupted_and_leaves_no_lock(app, what):
    logger = logger_with(lambda: time.sleep(0.002))
    job = app.send_task("nobody", queue="default")
    once = {
        "logs": lambda: logger.error("row"),
        "imports": lambda: importlib.import_module("an_optional_package"),
        "sends": lambda: app.send_task("nobody", queue="default"),
        "waits": lambda: job.result(timeout=0.001),
        "polls": job.state,
    }[what]
    end = time.monotonic() + PATIENCE

    def repeat():
        while time.monotonic() < end:
            with contextlib.suppress(ImportError, leveret.ResultTimeout):
                once()

    for _ in range(20):
        with pytest.raises(leveret.SoftTimeLimit):
            limited(repeat, 0.005)()

    def use_all():
        logger.error("row")
        with contextlib.suppress(leveret.ResultTimeout):
            job.result(timeout=0)

    other = threading.Thread(target=use_all, daemon=True)
    other.start()
    other.join(PATIENCE)
    assert not other.is_alive()


def test_dropped_jobs_run_no_python_code_in_which_an_interrupt_would_be_ignored(app):
    @app.task
    def double(number: int) -> int:
        return 2 * number

    jobs = [double.send(1), double.send_many([(1,), (2,)])]
    with app.worker():
        assert (jobs[0].result(PATIENCE), list(jobs[1].results(PATIENCE))) == (2, [2, 4])
    outcomes, called = weakref.ref(jobs[0]._outcomes), []  # noqa: SLF001 - to see that it is dropped
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_qualname))
    jobs.clear()
    sys.setprofile(None)
    assert (outcomes(), called) == (None, [])


@pytest.mark.parametrize("make", [weakref.WeakSet, lambda kept: weakref.WeakValueDictionary(enumerate(kept))])
def test_an_interrupt_waits_for_the_callback_of_a_weak_reference(make):
    kept, answers = [threading.Event()], []
    weak, is_safe = make(kept), vars(safe_points)["_is_safe"]

    def ask(frame, event, _argument):
        if event == "call":
            answers.append(is_safe(frame))

    sys.setprofile(ask)
    kept.clear()
    sys.setprofile(None)
    assert (len(weak), answers) == (0, [False])


def test_a_cancellation_at_a_handlers_end_leaves_no_limit_for_the_next_job(monkeypatch):
    watch = vars(interrupts)["_watch"]

    def cancelled(_entry):
        monkeypatch.undo()
        raise leveret.JobCancelled("cancelled", "id", "task")

    monkeypatch.setattr(watch, "leave", cancelled)
    with pytest.raises(leveret.JobCancelled):
        limited(list, 3600)()
    assert threading.get_ident() not in {entry.thread for entry in vars(watch)["_running"]}


@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_that_goes_on_long_after_its_soft_limit_is_logged_once(app, is_async, monkeypatch, caplog):
    monkeypatch.setattr(interrupts, "_OVERDUE", 0.05)

    def warnings():
        return [each for each in caplog.records if getattr(each, "event", "") == "soft_limit_overrun"]

    def plain():
        try:
            spin()
        finally:
            until(warnings, "the job is logged")

    async def coroutine():
        try:
            await asyncio.Future()
        finally:
            until(warnings, "the job is logged")

    job = app.task(name="slow", soft_limit=0.5, max_retries=0)(coroutine if is_async else plain).send()
    app.worker().run_until_idle()
    (warning,) = warnings()
    assert warning.job == job.id
    assert warning.getMessage().startswith('"slow" still runs 0.05 s after its soft limit of 0.5 s')
