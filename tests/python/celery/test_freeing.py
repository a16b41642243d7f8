"""A job's variables and a closed app's connection go without Python's collector of cycles."""

import asyncio
import gc
import logging
import os
import sys
import weakref
from contextlib import contextmanager, suppress

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery
from leveret.celery.exceptions import Ignore, Reject, Retry
from support.processes import PATIENCE


class Document:
    pass


@pytest.fixture(autouse=True)
def _nothing_collects_or_records():
    gc.disable()
    logging.disable()  # pytest would keep the records with their exceptions
    yield
    logging.disable(logging.NOTSET)
    gc.enable()


def fail(kind, *args):
    raise kind(*args)


def retry_with_cause(task):
    try:
        fail(OSError)
    except OSError as error:
        raise task.retry(exc=error) from error


def catch_retry(task):
    with suppress(Retry, OSError):
        retry_with_cause(task)


def spin(_task):
    while True:
        pass


ENDS = {
    "error": lambda _: fail(ValueError),
    "autoretry": lambda _: fail(ConnectionError),
    "retry": lambda task: task.retry(),
    "retry with a cause": retry_with_cause,
    "caught retry": catch_retry,
    "error after retry": lambda task: (task.retry(throw=False), fail(ValueError)),
    "ignore": lambda _: fail(Ignore),
    "reject": lambda _: fail(Reject, "no"),
    "exit": lambda _: sys.exit(3),
    "replace": lambda task: task.replace(task.app.signature("other")),
    "soft limit": spin,
}


@pytest.mark.parametrize("end", ENDS)
def test_a_task_that_raises_frees_its_variables(app, end):
    made = []
    limit = 0.5 if end == "soft limit" else None

    @app.task(bind=True, autoretry_for=(ConnectionError,), max_retries=1, default_retry_delay=0, soft_time_limit=limit)
    def upload(self):
        document = Document()
        made.append(weakref.ref(document))
        ENDS[end](self)

    app.task(name="other")(lambda: None)
    upload.delay()
    app.broker.load().worker().run_until_idle(PATIENCE)
    assert {each() for each in made} == {None}


@pytest.mark.parametrize("end", [each for each in ENDS if each != "soft limit"])
@pytest.mark.parametrize("propagates", [False, True])
def test_an_eager_call_that_raises_frees_its_variables(app, end, propagates):
    made = []
    app.conf.update(task_always_eager=True, task_eager_propagates=propagates)

    @app.task(bind=True, autoretry_for=(ConnectionError,), max_retries=1)
    def upload(self):
        document = Document()
        made.append(weakref.ref(document))
        ENDS[end](self)

    app.task(name="other")(lambda: None)
    with suppress(Exception, SystemExit):
        upload.delay()
    assert {each() for each in made} == {None}


@pytest.mark.parametrize("timer", ["soft limit", "timeout", "wait_for"])
@pytest.mark.parametrize("has_steps", [False, True])
def test_a_coroutine_that_times_out_frees_its_variables(timer, has_steps):
    made = []
    with leveret.App("memory://freeing") as app:

        @app.task(max_retries=0, soft_limit=0.5 if timer == "soft limit" else None)
        async def upload():
            document = Document()
            made.append(weakref.ref(document))
            if has_steps:
                await leveret.current_job().step_async("first", asyncio.sleep, 0)
            async with asyncio.timeout(0.01 if timer == "timeout" else None):
                await asyncio.wait_for(asyncio.Event().wait(), 0.01 if timer == "wait_for" else None)

        upload.send()
        assert app.worker().run_until_idle(PATIENCE).dead == 1
    assert {each() for each in made} == {None}


@pytest.mark.parametrize("backend", [None, "rpc://"])
def test_a_closed_app_gives_up_its_connection_and_can_send_again(tmp_path, backend):
    with Celery("shop", broker=f"sqlite:///{tmp_path}/jobs.db", backend=backend, set_as_current=False) as app:
        task = app.task(name="mail", shared=False)(lambda: None)
        app.send_task("export")
        assert task.delay().id
        client = weakref.ref(connection_of(app.leveret).client())
    assert client() is None
    with app:
        task.delay()


def test_a_result_outlives_the_close_of_its_app(app, tmp_path):
    task = app.task(name="mail")(lambda: "sent")
    for url in (app.conf.broker_url, f"sqlite:///{tmp_path}/jobs.db"):
        app.conf.broker_url = url
        result = task.delay()
        app.close()
        with app.leveret.worker():
            assert result.get(PATIENCE) == "sent"


def test_a_thread_of_the_former_broker_does_not_undo_a_change_of_the_url(app, tmp_path):
    app.task(name="mail")(lambda: "sent")
    former, url = app.leveret, f"sqlite:///{tmp_path}/jobs.db"
    state = vars(app.broker)
    lock = state["_lock"]

    @contextmanager
    def lock_after_the_change():
        state["_lock"] = lock
        app.conf.broker_url = url
        assert app.leveret is not former
        with lock:
            yield

    state["_lock"] = lock_after_the_change()
    former.load()  # as the thread that deletes old dead jobs does
    assert app.leveret.url == url


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_touch_a_connection_that_is_still_needed(tmp_path):
    with Celery("shop", broker=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as app:
        client = connection_of(app.leveret).client()
    if (child := os.fork()) == 0:
        try:
            client.where()
        finally:
            os._exit(0 if isinstance(sys.exception(), leveret.Closed) else 1)
    assert os.waitpid(child, 0)[1] == 0
    client.declare("mail")
    app.leveret.close()
    assert client.health()[0] == "closed"
