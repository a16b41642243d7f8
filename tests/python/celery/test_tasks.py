"""Sending, running, retries, hooks, signals and results. An engine runs the jobs, or the calls are eager."""

from __future__ import annotations

import asyncio
import copy
import os
import re
import socket
import subprocess
import sys
import uuid
from datetime import UTC, date, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import patch

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret.celery import Task, signals
from leveret.celery.exceptions import (
    EncodeError,
    Ignore,
    MaxRetriesExceededError,
    Reject,
    Retry,
    TaskRevokedError,
    TimeoutError,  # noqa: A004 - the name is Celery's
)
from leveret.celery.result import allow_join_result


class OutOfStockError(Exception):
    def __init__(self, item, *, count):
        super().__init__(item, count)


def echo(*args, **kwargs):
    return args, kwargs


def fail(*args):
    raise KeyError(*args)


@pytest.fixture(params=["worker", "eager"])
def run(request, app, start):
    """Sends a job, lets it finish with all its retries, and returns its result."""

    def call(task, *args, **options):
        app.conf.task_always_eager = request.param == "eager"
        engine = None if app.conf.task_always_eager else start()
        result = task.apply_async(args, **options)
        if engine:
            engine.advance(86_400 / 2)
        return result

    return call


def test_values_keep_their_types_and_annotations_do_not_count(app, run):
    @app.task
    def same(value: str) -> int:
        return value

    result = run(same, (date(2027, 1, 4), {1: 2}))
    assert (result.get(), result.state, result.successful()) == ((date(2027, 1, 4), {1: 2}), "SUCCESS", True)
    assert uuid.UUID(result.id).version == 4


def test_number_and_names_of_arguments_are_checked_at_the_send(app, start):
    strict, loose = app.task(name="strict")(lambda x: x), app.task(name="loose", typing=False)(lambda x: x)
    engine = start()
    with pytest.raises(TypeError, match='cannot send "strict"'):
        strict.delay(y=1)
    result = loose.delay()
    engine.run_until_idle()
    assert isinstance(result.result, TypeError)


def test_delay_calls_apply_async_which_tests_can_patch(app):
    task = app.task(echo)
    for target in (task, Task):
        with patch.object(target, "apply_async") as sent:
            task.delay(1, a=2)
        sent.assert_called_once_with((1,), {"a": 2})


def test_a_class_can_add_an_argument_and_remove_it_again_also_in_a_retry(app, run):
    users = []

    class WithUser(Task):
        typing = False

        def apply_async(self, args=None, kwargs=None, **options):
            return super().apply_async(args, {**(kwargs or {}), "user": "ann"}, **options)

        def __call__(self, *args, **kwargs):
            users.append(kwargs.pop("user", "ann" if self.request.is_eager else None))
            return super().__call__(*args, **kwargs)

    @app.task(base=WithUser, bind=True)
    def work(self, run=0):
        return run or self.retry(kwargs={"run": 5}), self.request.called_directly

    assert (run(work).get(), users) == ((5, False), ["ann", "ann"])


def test_the_options_of_a_send_reach_the_job(app, start):
    @app.task(bind=True, time_limit=60)
    def facts(self):
        request = self.request
        return request.id, request.headers, request.tenant, request.delivery_info["routing_key"], request.timelimit

    engine = start("mail")
    result = facts.apply_async(queue="mail", countdown=60, headers={"tenant": "a"}, task_id="x", soft_time_limit=30)
    engine.advance(59)
    assert (result.state, result.ready(), result.result) == ("PENDING", False, None)
    with pytest.raises(TimeoutError):
        result.get(timeout=1)
    with pytest.raises(ValueError, match='an unfinished job has the id "x"'):
        facts.apply_async(task_id="x")
    engine.advance(2)
    assert app.AsyncResult("x").get() == ("x", {"tenant": "a"}, "a", "mail", [60, 30])


def test_an_eta_without_a_zone_is_utc_and_an_expired_job_is_revoked(app, start, heard):
    task, told = app.task(echo), heard("task_revoked")
    engine = start()
    soon = (datetime.now(UTC) + timedelta(hours=1)).replace(tzinfo=None)
    timely, late = task.apply_async(eta=soon), task.apply_async(eta=soon, expires=soon - timedelta(minutes=1))
    engine.advance(3000)
    assert timely.state == "PENDING"
    engine.advance(1000)
    assert (timely.state, late.state) == ("SUCCESS", "REVOKED")
    assert [(each["request"].id, each["expired"]) for _, each in told] == [(late.id, True)]


def test_a_revoked_job_does_not_run(app, start):
    task = app.task(fail)
    engine = start()
    result = task.delay()
    result.revoke()
    assert engine.run_until_idle().dead == 0
    with pytest.raises(TaskRevokedError):
        result.get()


def test_forget_erases_a_finished_job_and_leaves_an_unfinished_one(app, start):
    task = app.task(echo)
    engine = start()
    finished = task.delay("secret")
    engine.run_until_idle()
    waiting = task.delay("later")
    assert (finished.state, finished.args) == ("SUCCESS", ["secret"])
    finished.forget()
    waiting.forget()
    engine.run_until_idle()
    assert (finished.state, finished.args, app.AsyncResult(finished.id).state) == ("PENDING", None, "PENDING")
    assert waiting.state == "SUCCESS"


def test_routes_choose_the_queue(app, start):
    app.conf.task_routes = {"mail.*": "mail", "mail.bulk": {"queue": "bulk"}, re.compile(r"img\d"): {"queue": "img"}}
    app.conf.leveret_priorities = {9: "low"}
    own = app.task(name="mail.own", queue="own")(echo)
    engine = start()
    for name in ("mail.one", "mail.bulk", "img1", "other"):
        app.send_task(name)
    own.delay()
    own.apply_async(queue="given", priority=9)
    queues = ["mail", "bulk", "img", "celery", "own", "given.priority.low"]
    assert [job.queue for job in engine.sent()] == queues


def test_a_job_knows_its_parent_and_its_root(app, start):
    seen = []

    @app.task(bind=True)
    def nest(self, depth):
        seen.append((self.request.id, self.request.parent_id, self.request.root_id))
        if depth:
            self.delay(depth - 1)

    engine = start()
    root = nest.delay(2).id
    engine.run_until_idle()
    assert [each[1:] for each in seen] == [(None, root), (root, root), (seen[1][0], root)]


def test_a_failure_is_not_retried_and_get_raises_it_with_its_arguments(app, run):
    runs = []
    result = run(app.task(lambda: fail(runs.append(1) or 17, "a")))
    with pytest.raises(KeyError) as raised:
        result.get()
    assert (raised.value.args, runs, result.state, result.failed()) == ((17, "a"), [1], "FAILURE", True)
    assert isinstance(result.get(propagate=False), KeyError)
    assert "in fail" in result.traceback


def test_an_exception_that_cannot_be_made_again_keeps_its_class_or_its_name(app, start):
    class LocalError(Exception):
        pass

    errors = [OutOfStockError("hare", count=2), LocalError("x"), ValueError("y" * 5000), OSError(2, "gone")]

    @app.task
    def throw(number):
        raise errors[number]

    engine = start()
    results = [throw.delay(number) for number in range(4)]
    engine.run_until_idle()
    own, local, long, system = (each.result for each in results)
    assert (type(own), own.args, type(local).__name__, local.args) == (
        OutOfStockError,
        ("hare", 2),
        "LocalError",
        ("x",),
    )
    assert (type(long), str(long)[:800], type(system), system.errno) == (ValueError, "y" * 800, FileNotFoundError, 2)


@pytest.mark.parametrize(("exc", "raised"), [(None, MaxRetriesExceededError), (KeyError(1), KeyError)])
def test_a_task_is_retried_three_times(app, run, exc, raised):
    counts = []

    @app.task(bind=True)
    def flaky(self):
        counts.append(self.request.retries)
        raise self.retry(exc=exc)

    assert (type(run(flaky).result), counts) == (raised, [0, 1, 2, 3])


def test_a_retry_waits_180_seconds_and_has_a_state(app, start):
    @app.task(bind=True)
    def flaky(self):
        return self.request.retries or self.retry(exc=KeyError(1))

    engine = start()
    result = flaky.delay()
    engine.advance(170)
    assert (result.state, result.result.args) == ("RETRY", (1,))
    engine.advance(10)
    assert result.get() == 1


@pytest.mark.parametrize("throw", [True, False])
def test_the_call_decides_a_retry_and_not_the_exception(app, run, throw):
    @app.task(bind=True, max_retries=None)
    def catching(self):
        try:
            if self.request.retries < 5:
                assert self.retry(countdown=1, throw=throw).when == 1
        except Exception as error:  # noqa: BLE001
            assert isinstance(error, Retry)  # noqa: PT017
        return self.request.retries

    assert run(catching).get() == 5


def test_a_retry_in_another_queue_keeps_the_id_the_count_and_the_chain(app, start):
    seen = []

    @app.task(bind=True)
    def flaky(self):
        seen.append((self.request.id, self.request.retries, self.request.delivery_info["routing_key"]))
        return "done" if self.request.retries == 2 else self.retry(queue="slow", countdown=60)

    upper = app.task(name="upper")(lambda text: text.upper())
    engine = start("celery", "slow")
    result = (flaky.s() | upper.s())()
    engine.advance(30)
    assert result.parent.state == "RETRY"
    engine.advance(60)
    assert re.match(r"Retry in \d+s", result.parent.traceback)
    engine.advance(3600)
    assert seen == [(result.parent.id, *each) for each in enumerate(["celery", "slow", "slow"])]
    assert (result.parent.get(), result.get()) == ("done", "DONE")


def test_sys_exit_is_a_failure_that_receivers_hear_of(app, start, heard):
    task, told = app.task(name="command")(lambda: sys.exit(3)), heard("task_failure")
    engine = start()
    result = task.delay()
    engine.run_until_idle()
    assert [repr(each["exception"]) for _, each in told] == [repr(result.result)]
    assert repr(result.result) == "WorkerLostError('the task has called sys.exit(3)')"


def test_the_correlation_id_is_the_jobs_unless_a_header_has_that_name(app):
    task = app.task(bind=True)(lambda self, _: (self.request.correlation_id, self.request.argsrepr))
    assert task.apply((1,), task_id="a").get() == ("a", "(1,)")
    assert task.apply((1,), headers={"correlation_id": "b"}).get() == ("b", "(1,)")


def test_a_router_function_sees_the_arguments_and_a_routing_key_may_lead_to_its_queue(app, start):
    def by_size(_name, args, _kwargs, _options, task=None):
        return {"queue": f"large-{task.name}"} if args[0] > 9 else None

    app.conf.task_queues = [SimpleNamespace(name="feeds", routing_key="feed.#")]
    app.conf.task_routes = (by_size, {"*": {"queue": "feeds", "routing_key": "feed.import"}})
    task = app.task(name="times")(lambda number: number * 10)
    engine = start("feeds", "large-times")
    result = (task.s(1) | task.s())()
    engine.advance(60)
    assert (result.get(), result.parent.queue, result.queue) == (100, "feeds", "large-times")
    with pytest.raises(TypeError):
        task.delay("text")
    with pytest.raises(leveret.Unsupported, match="routing_key"):
        task.apply_async((1,), routing_key="feeder")


def test_autoretry_backs_off_and_spares_other_exceptions(app, heard):
    told, errors = heard("task_retry"), [KeyError(), LookupError(), KeyError(), KeyError(), IndexError()]

    class Patient(Task):
        autoretry_for, dont_autoretry_for = (LookupError,), (IndexError,)
        retry_backoff, retry_backoff_max, retry_jitter, retry_kwargs = 3, 20, False, {"max_retries": 9}

    @app.task(base=Patient)
    def flaky():
        raise errors.pop(0)

    assert isinstance(flaky.apply().result, IndexError)
    assert [each["reason"].when for _, each in told] == [3, 6, 12, 20]


def test_tests_can_call_a_task_with_a_request_of_their_own(app):
    task = app.task(bind=True)(lambda self: self.retry(exc=KeyError()))
    with pytest.raises(KeyError):
        task()
    task.push_request(called_directly=False, retries=1)
    with pytest.raises(Retry):
        task.run()
    task.pop_request()
    assert task.request.get("retries") == 0


def test_hooks_and_signals_come_in_celerys_order(app, run, heard):
    told = heard("task_prerun", "task_postrun", "task_success", "task_retry", "task_failure")
    hooks = ("before_start", "on_success", "on_retry", "on_failure", "after_return")
    base = type("Told", (Task,), {name: lambda _, *args, name=name: told.append((name, args)) for name in hooks})
    signals.task_prerun.connect(lambda **_: 1 / 0, weak=False)

    @app.task(base=base, bind=True)
    def flaky(self, x):
        return x if self.request.retries else self.retry()

    result = run(flaky, 7)
    assert [name for name, _ in told] == [
        *("task_prerun", "before_start", "on_retry", "task_retry", "task_postrun"),
        *("task_prerun", "before_start", "on_success", "task_success", "after_return", "task_postrun"),
    ]
    last = told[-1][1]
    assert (last["sender"], last["task_id"], last["retval"], last["state"]) == (flaky, result.id, 7, "SUCCESS")


def test_a_failure_is_told_once_and_logged_unless_it_is_expected(app, run, heard, caplog):
    told = heard("task_failure")
    base = type("Told", (Task,), {"on_failure": lambda _, *args: told.append(("on_failure", args))})
    result = run(app.task(base=base, throws=(KeyError,))(fail), 17)
    (_, (error, job, args, _, info)), (_, signalled) = told
    assert (job, list(args), info.exception, signalled["exception"]) == (result.id, [17], error, error)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


def test_receivers_can_add_headers_and_arguments_but_not_change_celerys_own(app, start, heard):
    task = app.task(bind=True, typing=False)(lambda self, **kwargs: (self.request.headers, kwargs))
    told, changes = heard("after_task_publish"), {"tenant": "ann"}

    @signals.before_task_publish.connect(sender=task.name)
    def add(headers, body, **_):
        headers.update(changes)
        body[1]["by"] = headers["id"]

    engine = start()
    result = task.delay()
    engine.run_until_idle()
    assert result.get() == ({"tenant": "ann"}, {"by": result.id})
    assert [each["headers"]["id"] for _, each in told] == [result.id]
    changes["eta"] = "2030-01-01"
    with pytest.raises(leveret.Unsupported, match="give apply_async that option"):
        task.delay()
    assert signals.before_task_publish.disconnect(add, sender=task.name)
    task.delay()


def test_ignore_and_reject_end_a_job_without_hooks(app, start, heard):
    told = heard("task_failure", "task_success")

    @app.task(bind=True, acks_late=True)
    def end(self, how):
        if self.request.delivery_info["redelivered"]:
            raise Reject("second")
        raise {"ignore": Ignore(), "requeue": Reject(requeue=True), "fail": KeyError()}[how]

    engine = start()
    ignored, rejected, failed = map(end.delay, ("ignore", "requeue", "fail"))
    assert engine.advance(3600).dead == 2
    assert (ignored.state, rejected.state, rejected.result.reason) == ("PENDING", "FAILURE", "second")
    assert [each["task_id"] for _, each in told] == [failed.id]


@pytest.mark.parametrize("settings", [{"task_ignore_result": True}, {"result_backend": None}])
def test_a_result_that_nobody_keeps_may_be_any_object(app, start, settings):
    app.conf.update(settings)
    task = app.task(lambda: object())  # noqa: PLW0108
    engine = start()
    result = task.delay()
    assert engine.run_until_idle().succeeded == 1
    if app.conf.result_backend:
        assert (result.get(), result.state) == (None, "PENDING")
    else:
        with pytest.raises(NotImplementedError, match="set result_backend"):
            result.get()


def test_a_task_can_keep_its_errors_although_its_result_is_ignored(app, start):
    task = app.task(ignore_result=True, store_errors_even_if_ignored=True)(fail)
    engine = start()
    result = task.delay()
    engine.run_until_idle()
    assert (result.state, result.get(), copy.deepcopy(result).state) == ("FAILURE", None, "FAILURE")


def test_a_result_that_cannot_be_stored_is_a_failure(app, start, heard):
    task, told = app.task(lambda: object()), heard("task_success", "task_failure")  # noqa: PLW0108
    engine = start()
    result = task.delay()
    engine.run_until_idle()
    assert (type(result.result), [name for name, _ in told]) == (EncodeError, ["task_failure"])


def test_a_task_may_not_wait_for_a_result_unless_it_says_so(app, run):
    inner = app.task(echo)

    @app.task
    def outer():
        with pytest.raises(RuntimeError, match="Never call"):
            inner.apply().get()
        with allow_join_result():
            return inner.apply().get(), inner.apply().get(disable_sync_subtasks=False)

    assert run(outer).successful()


def test_a_result_can_be_read_in_an_event_loop(app):
    task = app.task(echo)

    async def view():
        return app.AsyncResult(result.id).get(timeout=120), app.AsyncResult(result.id).state

    with app.leveret, app.leveret.worker():
        result = task.delay(1)
        assert asyncio.run(view()) == (((1,), {}), "SUCCESS")


@pytest.mark.filterwarnings("ignore:this works only with task_always_eager")
def test_eager_calls_need_no_broker_and_can_raise_and_store(app):
    app.conf.update(broker_url="redis://nowhere", task_always_eager=True)
    changing, failing, given = app.task(lambda items: items.pop()), app.task(fail), [1]
    result = changing.delay(given)
    assert (result.get(), given, app.AsyncResult(result.id).state) == (1, [1], "PENDING")
    app.conf.update(task_store_eager_result=True, task_eager_propagates=True)
    assert app.AsyncResult(changing.delay(given).id).get() == 1
    with pytest.raises(KeyError):
        failing.delay()
    assert failing.apply(throw=False).failed()


def test_leverets_own_settings_apply(app, start):
    task = app.task(leveret={"idempotency_key": "order", "limit": leveret.at_most(1, key="order")})(lambda order: order)
    engine = start()
    first, second = task.delay(1), task.delay(order=1)
    assert (engine.run_until_idle().succeeded, second.id, second.get()) == (1, first.id, 1)


def test_a_result_knows_its_job_before_and_after_the_end(app, start):
    @app.task(name="flaky", bind=True, queue="mail")
    def flaky(self, day, times):  # noqa: ARG001
        return self.request.retries or self.retry(countdown=60)

    engine = start()
    result = app.AsyncResult(flaky.delay(date(2027, 1, 4), times=2).id)
    sent = "flaky", [date(2027, 1, 4)], {"times": 2}, "mail"
    assert (result.name, result.args, result.kwargs, result.queue) == sent
    assert (result.state, result.retries, result.worker, result.date_done) == ("PENDING", 0, None, None)
    engine.advance(1)
    assert (result.state, result.retries, result.date_done) == ("RETRY", 1, None)


def test_a_finished_job_has_its_arguments_its_worker_and_its_time(app, start):
    task = app.task(name="echo")(echo)
    engine = start()
    result = app.AsyncResult(task.delay(1, b=2).id)
    engine.run_until_idle()
    assert (result.name, result.args, result.kwargs, result.retries) == ("echo", [1], {"b": 2}, 0)
    assert (result.worker, result.date_done.tzinfo) == (socket.gethostname(), UTC)


@pytest.mark.parametrize(("tracks", "seen"), [(True, ["STARTED", "STARTED"]), (False, ["PENDING", "RETRY"])])
def test_a_running_job_has_a_state_besides_its_own_progress(app, start, tracks, seen):
    app.conf.task_track_started = tracks
    found = []

    @app.task(bind=True)
    def flaky(self):
        leveret.current_job().set_progress(0.5, "half")
        found.append(app.AsyncResult(self.request.id).state)
        return self.request.retries or self.retry()

    engine = start()
    result = flaky.delay()
    engine.advance(3600)
    assert (result.state, found) == ("SUCCESS", seen)


@pytest.fixture(params=["60", "0"], ids=["records", "no records"])
def keep_finished(request, monkeypatch):
    monkeypatch.setenv("LEVERET_KEEP_FINISHED", request.param)


@pytest.mark.usefixtures("keep_finished")
@pytest.mark.parametrize(
    ("exc", "is_cause"),
    [
        (None, lambda found: isinstance(found, Retry)),
        (KeyError(1, "a: b)"), lambda found: (type(found), found.args) == (KeyError, (1, "a: b)"))),
        (KeyError("é" * 2000), lambda found: found is None or "KeyError" in repr(found)),
    ],
    ids=["none", "short", "too long"],
)
def test_a_job_that_waits_for_a_retry_has_its_cause(app, start, exc, is_cause):
    task = app.task(bind=True)(lambda self: self.retry(exc=exc))
    engine = start()
    result = app.AsyncResult(task.delay().id)
    engine.advance(1)
    assert app.broker.keeps_records() == (os.environ["LEVERET_KEEP_FINISHED"] != "0")
    assert (result.state, result.ready()) == ("RETRY", False)
    assert is_cause(result.result)


def test_a_request_has_the_times_of_its_job(app, start):
    task = app.task(bind=True)(lambda self: [self.request.eta, self.request.expires])
    engine = start()
    now = datetime.now(UTC)
    plain, timed = task.delay(), task.apply_async(countdown=600, expires=now + timedelta(hours=1))
    engine.advance(700)
    assert plain.get() == [None, None]
    assert [round((datetime.fromisoformat(each) - now) / timedelta(minutes=10)) for each in timed.get()] == [1, 6]


def test_a_result_of_an_unknown_job_or_an_eager_call_has_no_record(app):
    unknown, eager = app.AsyncResult("unknown"), app.task(name="echo")(echo).apply()
    assert (unknown.name, unknown.args, unknown.date_done, eager.name, eager.args) == (None, None, None, "echo", None)


def test_jobs_of_a_task_follow_each_change_of_settings_options_and_broker(app, start):
    task = app.task(echo)
    engine = start()
    ids = [task.delay().id, task.delay().id]
    app.conf.task_default_queue = "other"
    ids += [task.apply_async(headers={"n": number}).id for number in (1, True)]
    sent = [(job.queue, repr(job.headers.get("n"))) for job in engine.sent()]
    assert sent == [("celery", "None"), ("celery", "None"), ("other", "1"), ("other", "True")]
    assert [app.AsyncResult(each).queue for each in ids] == ["celery", "celery", "other", "other"]
    task.delay()
    app.conf.broker_url += "-second"
    assert app.AsyncResult(task.delay().id).name == task.name


def test_a_plain_send_makes_few_calls():
    # In a process of its own, because other tests load libraries that listen to sends.
    script = """
import cProfile, pstats
from leveret.celery import Celery
task = Celery("few", broker="memory://few").task(name="echo", ignore_result=True)(lambda value: value)
task.delay(1)
with cProfile.Profile() as profile:
    task.delay(2)
print(pstats.Stats(profile).total_calls)
"""
    assert int(subprocess.check_output([sys.executable, "-c", script])) < 310


@pytest.mark.parametrize("how", ["done", "replayed"])
def test_a_result_that_has_seen_a_failure_follows_the_dead_job(app, start, how):
    stock = []
    task = app.task(name="take")(lambda: stock.pop())  # noqa: PLW0108
    engine = start()
    sent = task.delay()
    results = [sent, app.AsyncResult(sent.id)]
    engine.run_until_idle()
    assert [each.state for each in results] == ["FAILURE"] * 2
    if how == "done":
        app.leveret.mark_done(sent.id, 7)
    else:
        stock.append(7)
        connection_of(app.leveret).client().replay("celery", [], all=True)
        assert not any(each.ready() for each in results)
        engine.run_until_idle()
    assert [(each.state, each.get()) for each in results] == [("SUCCESS", 7)] * 2
