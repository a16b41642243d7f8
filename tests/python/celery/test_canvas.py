"""Signatures, chains, groups, chords and callbacks."""

from __future__ import annotations

import json
import traceback
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from http import HTTPMethod
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import patch

import leveret
import pytest
from leveret._admin.actions.purge import purge
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery, Task, _packing, _state, _walking, chain, chord, group, signals, signature
from leveret.celery.exceptions import ChordError, Ignore, TaskRevokedError
from leveret.celery.result import result_from_tuple

pytestmark = pytest.mark.more


@pytest.fixture
def t(app):
    """Some tasks, and `calls`, in which `note` and the error callbacks write."""
    calls = []

    def fail(*args):
        raise KeyError(*args)

    def ignore():
        raise Ignore

    functions = {
        "add": lambda x, y: x + y,
        "same": lambda x=None: x,
        "total": lambda numbers: sum(numbers),  # noqa: PLW0108
        "note": lambda value: calls.append(value),  # noqa: PLW0108
        "details": lambda request, error, traceback: calls.append((request.id, type(error), "in fail" in traceback)),
        "fail": fail,
        "ignore": ignore,
    }
    return SimpleNamespace(calls=calls, **{name: app.task(name=name)(each) for name, each in functions.items()})


@pytest.fixture
def run(start):
    engines = []

    def call(flow, *args, **options):
        engines.extend([] if engines else [start()])
        result = flow.apply_async(args, **options)
        engines[0].advance(3600)
        return result

    return call


FLOWS = [
    (lambda t: t.add.s(1, 2) | t.add.s(10) | t.add.s(100), 113),
    (lambda t: chain(t.add.s(1, 2), t.add.si(5, 5), chain([t.add.s(1), t.add.s(1)])), 12),
    (lambda t: group(t.add.s(n, n) for n in range(3)), [0, 2, 4]),
    (lambda t: group(t.same.s(1), group(t.same.s(2), t.same.s(3))), [1, 2, 3]),
    (lambda t: group(t.same.s(1), t.same.s(1) | group(t.add.s(2), t.add.s(3))), [1, [3, 4]]),
    (lambda t: chord([t.add.s(n, n) for n in range(20)], t.total.s()), 380),
    (lambda t: chord([], t.same.s()), []),
    (lambda t: t.add.s(1, 1) | group([]) | t.same.s(), []),
    (lambda t: t.add.s(1, 1) | group([]) | t.total.s() | t.add.s(5), 5),
    (lambda t: chain(t.add.s(1, 1), group([]), t.same.s()), 2),
    (lambda t: group(t.add.s(1, 1)) | t.same.s(), [2]),
    (lambda t: t.add.s(1, 1) | group(t.add.s(1)) | t.same.s(), 3),
    (lambda t: t.same.s(1) | group(t.add.s(1), t.add.s(2) | t.add.s(3)) | t.total.s() | t.add.s(1), 9),
    (lambda t: group(t.same.s(1), t.same.s(2)) | group(t.same.s(), t.total.s()), [[1, 2], 3]),
    (lambda t: chord([chord([t.same.s(1), t.same.s(2)], t.total.s()), t.same.s(4)], t.total.s()), 7),
    (lambda t: t.total.map([[1, 2], [3]]) | t.total.s(), 6),
    (lambda t: t.add.starmap(zip(range(3), range(3), strict=True)), [0, 2, 4]),
    (lambda t: t.add.chunks(((n, n) for n in range(5)), 2).group().skew(stop=2), [[0, 2], [4, 6], [8]]),
    (lambda t: chain(t.add.s(1), t.add.s(2)).clone((10,)), 13),
    (lambda t: chord([t.add.s(1), t.add.si(2, 2)], t.total.s()).clone((10,)), 15),
]


@pytest.mark.parametrize("eager", [False, True])
def test_flows_give_celerys_results_also_after_a_way_through_json(app, t, run, eager):
    app.conf.task_always_eager = eager
    for make, expected in FLOWS:
        assert run(make(t)).get() == expected
        assert run(signature(json.loads(json.dumps(make(t))))).get() == expected


def test_a_signature_is_changed_only_by_set_and_freeze(t, run):
    first = t.add.s(1).set(countdown=1)
    second = first.clone((2,), queue="celery")
    assert (first.args, first.options, second.args, second()) == ((1,), {"countdown": 1}, (2, 1), 3)
    flow = second | chord([first, first], t.total.s())
    assert run(flow).id != run(flow).id
    frozen = flow.freeze()
    sent = run(flow)
    assert (frozen.get(), frozen.parent.get(), frozen.parent.parent.get()) == (8, [4, 4], 3)
    assert result_from_tuple(sent.as_tuple()).parent.results == frozen.parent.results


def test_a_group_is_sent_directly_and_a_chain_is_one_job_in_the_queue_of_its_first_task(t, start):
    engine = start("celery", "first")
    result = group(t.same.s(1), t.same.s(2))()
    assert ([job.task for job in engine.sent()], result.ready()) == (["same", "same"], False)
    (t.same.s(1).set(queue="first") | t.same.s())()
    assert [(job.task, job.queue) for job in engine.sent()[2:]] == [("leveret.celery.walk", "first.priority.high")]
    engine.run_until_idle()
    assert (result.join(), result.completed_count()) == ([1, 2], 2)


def test_each_job_is_prepared_once_by_its_own_apply_async_the_first_ones_in_the_sender(app, run, heard):
    user, prepared, told = ContextVar("user", default="nobody"), [], heard("after_task_publish")

    class WithUser(Task):
        def apply_async(self, args=None, kwargs=None, **options):
            prepared.append(user.get())
            return super().apply_async(args, kwargs, headers={"user": user.get()}, **options)

    who = app.task(base=WithUser, bind=True)(lambda self, *before: [*before, self.request.user])
    run(who.s())
    token = user.set("ann")
    result = run(group(who.s(), who.s() | who.si()) | who.s())
    user.reset(token)
    assert result.get() == [[["ann"], ["nobody"]], "nobody"]
    assert (prepared[1:], len(told)) == (["ann", "ann", "nobody", "nobody"], 5)


def test_jobs_of_a_chain_know_their_parent_and_their_root(app, run):
    ids = app.task(bind=True)(lambda self: (self.request.root_id, self.request.parent_id))
    last = run(ids.si() | ids.si() | ids.si())
    root = last.parent.parent.id
    assert (last.parent.parent.get(), last.get()) == ((root, None), (root, last.parent.id))


def test_a_failure_ends_a_chain_and_reaches_those_who_have_only_the_last_id(app, t, run):
    result = run((t.same.s(7) | t.fail.s() | t.note.s()).on_error(t.details.s()).on_error(t.note.s()))
    with pytest.raises(KeyError, match="7"):
        app.AsyncResult(result.id).get()
    assert t.calls == [(result.parent.id, KeyError, True), result.parent.id]


def test_a_chord_with_a_failed_part_waits_for_the_others_and_calls_back_once(app, t, run):
    header = [t.fail.s(1), t.same.s() | t.fail.s(), t.note.s("slow").set(countdown=60)]
    result = run(chord(header, t.note.s()), link_error=[t.details.s(), t.note.s()])
    assert t.calls == ["slow", (result.id, ChordError, True), result.id]
    assert (result.state, type(app.AsyncResult(result.id).result)) == ("FAILURE", ChordError)
    for failed in (result, run(chord([t.fail.s()], t.same.s() | t.same.s()))):
        with pytest.raises(KeyError):
            failed.get()


@pytest.mark.parametrize("eager", [False, True])
def test_links_get_the_result_and_error_callbacks_the_id(app, t, run, eager):
    app.conf.task_always_eager = eager
    good = run(t.add, 1, 2, link=t.add.s(10) | t.note.s(), link_error=t.note.s())
    bad = run(t.fail, link=t.note.s(), link_error=[t.note.s(), t.details.s()])
    assert (good.get(), t.calls) == (3, [13, (bad.id, KeyError, True), bad.id])


def test_a_link_of_a_group_follows_its_first_member_and_its_error_callback_each_failure(t, run):
    flow = group(t.same.s(1), t.fail.s(), t.fail.s())
    flow.link(t.note.s("linked"))
    result = run(flow.on_error(t.note.s()))
    assert sorted(t.calls) == sorted(["linked", result[1].id, result[2].id])


def test_a_group_of_one_chain_that_ends_in_a_group_has_the_results_of_that(t, run):
    assert run(group(t.same.s(3) | group(t.add.s(1), t.add.s(2)))).get() == [4, 5]


def test_a_result_is_passed_on_also_if_results_are_ignored(app, t, run):
    app.conf.task_ignore_result = True
    anything = app.task(lambda: object())  # noqa: PLW0108
    result = run(anything.s() | chord([t.same.si(1), t.same.si(2) | t.same.s()], t.note.s()))
    assert (t.calls, result.ignored, result.get()) == ([[1, 2]], True, None)


def test_a_chain_waits_for_retries_and_ends_at_ignore(app, t, run):
    flaky = app.task(bind=True)(lambda self: self.request.retries or self.retry())
    assert run(flaky.s() | t.add.s(1)).get() == 2
    assert (run(t.ignore.s() | t.note.s()).state, t.calls) == ("PENDING", [])


@pytest.mark.parametrize(("which", "after"), [(0, 0), (0, 1), (1, 1)])
def test_a_job_of_a_chain_can_be_revoked_before_it_is_sent(t, start, which, after):
    engine = start()
    result = (t.same.s(1).set(countdown=60) | t.same.s() | t.note.s())()
    if after:
        engine.advance(after)
    [result.parent.parent, result.parent][which].revoke()
    engine.advance(3600)
    with pytest.raises(TaskRevokedError):
        result.get()
    assert t.calls == []


def test_a_job_that_cannot_be_sent_fails_its_chain(t, run):
    result = run((t.same.s(1) | t.add.s() | t.note.s()).on_error(t.note.s()))
    assert (type(result.result), t.calls) == (TypeError, [result.parent.id])


def test_mistakes_in_a_flow_are_raised_where_it_is_sent(t, start):
    engine = start()
    with pytest.raises(ValueError, match="64 MiB"):
        (t.same.s(1) | t.note.si("x" * (64 << 20)))()
    with pytest.raises(leveret.Unsupported, match="leveret_priorities"):
        (t.same.s(1) | t.same.s().set(priority=1))()
    with pytest.raises(TypeError, match="use a chord"):
        group(t.same.s(1), t.same.s(2)).apply_async(link=t.note.s())
    assert engine.sent() == []


def test_a_revocation_that_comes_while_a_chain_sends_the_job_applies(t, start):
    engine = start()
    result = (t.same.s(1) | t.note.s().set(countdown=60))()
    signals.before_task_publish.connect(lambda **_: result.revoke(), sender="note", weak=False)
    engine.advance(3600)
    assert (result.state, t.calls) == ("REVOKED", [])


@pytest.mark.parametrize("countdown", [None, 60])
def test_such_a_revocation_also_applies_if_the_chain_fails_before_it_cancels_the_job(app, t, start, heard, countdown):
    told = heard("task_revoked")
    engine = start()
    result = (t.same.s(1) | t.note.s().set(countdown=countdown) | t.note.s())()

    def revoke(**_):
        result.parent.revoke()
        failing.start()

    def fail(_jobs):
        failing.stop()
        raise leveret.BrokerUnavailable("the connection was lost")

    failing = patch.object(app.broker, "cancelled", fail)
    signals.before_task_publish.connect(revoke, sender="note", weak=False)
    engine.advance(3600)
    assert (result.parent.state, result.state, t.calls) == ("REVOKED", "REVOKED", [])
    assert [(each["request"].id, each["expired"]) for _, each in told] == [(result.parent.id, False)]


@pytest.mark.parametrize("first", ["same", "fail"])
def test_a_chain_waits_for_a_revocation_that_holds_the_id_of_its_next_job(app, t, start, first):
    engine = start()
    result = (getattr(t, first).s(1) | t.note.s() | t.note.s())()
    client = connection_of(app.leveret).client()
    cancel, left = type(client).cancel, [None, None]

    def lost_at_the_third_call(*args, **named):
        if not left:
            raise leveret.BrokerUnavailable("the connection was lost")
        left.pop()
        return cancel(*args, **named)

    with patch.object(type(client), "cancel", lost_at_the_third_call), pytest.raises(leveret.BrokerUnavailable):
        result.parent.revoke()
    engine.advance(3600)
    assert (result.state, t.calls) == ("REVOKED" if first == "same" else "FAILURE", [])


def test_a_revoked_job_of_a_chain_has_not_expired(t, start, heard):
    told = heard("task_revoked")
    engine = start()
    result = (t.same.s(1) | t.note.s())()
    result.revoke()
    assert result.state == "REVOKED"
    engine.advance(3600)
    assert [(each["request"].id, each["expired"]) for _, each in told] == [(result.id, False)]
    assert str(result.app.AsyncResult(result.id).result) == "revoked"


@pytest.mark.parametrize("first", ["same", "fail"])
def test_a_revoked_job_stays_revoked_while_its_chain_sends_and_cancels_it(app, t, start, first):
    engine = start()
    result = (getattr(t, first).s(1) | t.note.s())()
    result.revoke()
    cancel, seen = leveret.Job.cancel, []

    def look_and_cancel(job):
        found = app.AsyncResult(result.id)
        seen.append((job.state(), found.ready(), found.state, str(found.result)))
        return cancel(job)

    with patch.object(leveret.Job, "cancel", look_and_cancel):
        engine.advance(3600)
    assert seen == [("running", True, "REVOKED", "revoked")]


def test_a_job_that_runs_in_spite_of_a_revocation_is_not_ready(app, t, start):
    @app.task(bind=True)
    def revokes_itself(self):
        found = app.AsyncResult(self.request.id)
        found.revoke()
        t.calls.append(found.ready())

    engine = start()
    (t.same.s(1) | revokes_itself.si())()
    app.control.revoke("sent-later")
    engine.advance(1)
    revokes_itself.apply_async(task_id="sent-later")
    engine.advance(1)
    assert t.calls == [False, False]


def test_an_error_callback_sees_the_result_that_the_failed_job_was_given(app, t, run):
    errback = app.task(name="errback")(lambda request, _error, _traceback: t.calls.append(request.args))
    run((t.same.s("order") | t.fail.s(2)).on_error(errback.s()))
    assert t.calls == [["order", 2]]


def test_an_error_callback_runs_while_the_exception_is_handled(app, t, run):
    errback = app.task(name="errback")(lambda _request, _error, _traceback: t.calls.append(traceback.format_exc()))
    run(t.fail.s(7), link_error=errback.s())
    run(chord([t.fail.s(7), t.same.s(1)], t.same.s()).on_error(errback.s()))
    assert ["KeyError: 7" in t.calls[0], "ChordError" in t.calls[1]] == [True, True]


def test_the_apps_group_result_refuses_to_restore(app):
    assert app.GroupResult("id", []).app is app
    with pytest.raises(leveret.Unsupported, match="result_from_tuple"):
        app.GroupResult.restore("id")


def test_a_chain_whose_first_apply_async_is_a_mock_sends_nothing(t, start):
    engine = start()
    with patch.object(t.add, "apply_async") as mock:
        (t.add.s(1, 2) | t.note.s()).delay()
        assert mock.call_args.args == ((1, 2), {})
        with pytest.raises(leveret.Unsupported, match='"add" in a chain'):
            chord([t.same.s(1), t.add.s(1, 2)], t.note.s())()
    assert engine.sent() == []


def test_a_chord_is_sent_when_an_apply_async_that_waits_for_a_commit_goes_on(app, t, start):
    at_commit = []

    class OnCommit(Task):
        def apply_async(self, *args, **options):
            at_commit.append(partial(super().apply_async, *args, **options))

    first = app.task(name="first", base=OnCommit)(lambda x: x)
    engine = start()
    result = chord([first.s(1), first.s(2)], t.total.s())()
    assert engine.sent() == []
    for send in at_commit:
        send()
    engine.advance(60)
    assert result.get() == 3


@dataclass
class Scan:
    file: Path

    def __post_init__(self):
        self.file.read_text()


@pytest.fixture
def scans(tmp_path):
    for name in "ab":
        (tmp_path / name).touch()
    return [Scan(tmp_path / name) for name in "ab"]


def test_objects_are_not_decoded_again_after_their_jobs_have_run(app, t, run, scans):
    consume = app.task(name="consume")(lambda *given: given[-1].file.unlink())
    flow = chord([consume.s(scans[0]), t.same.s() | t.same.si(scans[1]) | consume.s() | t.same.si(2)], t.same.s())
    assert run(flow).get() == [None, 2]


def test_a_chain_that_cannot_begin_fails_without_moving(t, start, scans, monkeypatch):
    engine = start("celery", "video")
    monkeypatch.setattr(_state.process, "flows", "flows")
    result = (t.same.si(scans[0]).set(queue="video") | t.note.s())()
    scans[0].file.unlink()
    engine.advance(60)
    assert type(result.result) is FileNotFoundError


def test_an_object_that_cannot_be_decoded_fails_its_step_and_calls_back(app, t, run, scans):
    consume = app.task(name="consume")(lambda scan: scan.file.unlink())
    errback = app.task(name="errback")(lambda request, error, _: t.calls.append((request.args, type(error))))
    result = run((consume.si(scans[0]) | consume.si(scans[0]) | t.note.s()).on_error(errback.s()))
    assert (result.state, t.calls) == ("FAILURE", [([{"file": str(scans[0].file)}], FileNotFoundError)])


@pytest.mark.parametrize("error", [leveret.NotFound("the store has lost them"), leveret.StorageFailed("disk full")])
def test_a_walking_job_that_cannot_go_on_fails_the_results(t, start, error):
    engine = start()
    result = chord([t.same.s(1)], t.note.s()).on_error(t.note.s())()
    with patch.object(_walking, "_together", side_effect=error):
        engine.advance(86_400 / 2)
    assert (result.state, t.calls) == ("FAILURE", [result.id])


def test_a_step_whose_id_another_job_keeps_for_hours_fails_the_rest_of_its_chain(t, start):
    engine = start()
    t.same.apply_async(task_id="taken", countdown=100_000)
    result = (t.same.s() | t.same.s().set(task_id="taken") | t.note.s())()
    engine.advance(3600)
    assert result.state == "PENDING"
    engine.advance(3600)
    assert "unfinished job" in str(result.result)


def test_members_with_the_same_id_fail_their_chord_immediately(t, run):
    assert "two children" in str(run(t.same.s() | chord([t.same.s().set(task_id="twice")] * 2, t.note.s())).result)


def test_a_frozen_chain_that_is_sent_twice_runs_twice(t, start):
    engine = start()
    flow = (t.note.si("a").set(countdown=5) | t.note.si("b")).on_error(t.note.s())
    result = flow.freeze()
    flow(), flow()
    engine.advance(3600)
    assert (sorted(t.calls), result.state) == (["a", "a", "b", "b"], "SUCCESS")


def test_each_member_of_a_body_calls_back_if_the_header_fails(t, run):
    body = group(t.same.s(), t.same.s().on_error(t.note.s()))
    first, second = run(chord([t.fail.s()], body).on_error(t.details.s()))
    assert t.calls == [(first.id, ChordError, True), (second.id, ChordError, True), second.id]


def test_a_step_whose_apply_async_sends_it_under_another_id_fails(app, t, run):
    class OwnId(Task):
        def apply_async(self, args=None, kwargs=None, **_):
            return super().apply_async(args, kwargs)

    renamed = app.task(name="renamed", base=OwnId)(lambda: None)
    assert type(run(t.same.s() | renamed.si() | t.note.s()).result) is leveret.Unsupported


@pytest.mark.parametrize("sender_is_worker", [False, True])
def test_chains_of_several_queues_begin_in_order_without_the_shared_queue(t, start, monkeypatch, sender_is_worker):
    engine = start("celery", "video")
    monkeypatch.setattr(_state.process, "flows", "flows" * sender_is_worker)
    for number in range(3):
        (t.note.si(number).set(queue="video") | t.same.si())()
    monkeypatch.setattr(_state.process, "flows", "flows")
    engine.advance(60)
    assert t.calls == [0, 1, 2]


@pytest.mark.parametrize("how", ["goes on", "fails", "cancelled"])
def test_a_chain_that_has_moved_gets_the_end_of_a_first_step_that_takes_days(app, t, start, monkeypatch, how):
    engine = start("celery", "video", "flows")
    monkeypatch.setattr(_state.process, "flows", "flows")
    first = (t.fail if how == "fails" else t.same).si(1).set(queue="video", countdown=3 * 86_400)
    result = (first | t.note.s()).on_error(t.note.s())()
    engine.advance(3 * 86_400 - 60)
    if how == "cancelled":
        purge(connection_of(app.leveret).client(), "flows")
    engine.advance(120)
    assert (result.parent.state, result.state, t.calls) == {
        "goes on": ("SUCCESS", "SUCCESS", [1]),
        "fails": ("FAILURE", "FAILURE", [result.parent.id]),
        "cancelled": ("SUCCESS", "REVOKED", []),
    }[how]


@pytest.mark.parametrize(("second", "walks_in"), [("video", "video"), ("celery", "flows")])
def test_a_chain_of_several_queues_moves_to_the_one_that_all_workers_read(t, start, monkeypatch, second, walks_in):
    engine, queues = start("celery", "video", "flows"), []
    signals.before_task_publish.connect(lambda **_: queues.append(leveret.current_job().queue), "note", weak=False)
    (t.same.si(1).set(queue="video") | t.note.s().set(queue=second))()
    monkeypatch.setattr(_state.process, "flows", "flows")
    engine.advance(60)
    assert (queues, t.calls) == ([walks_in], [1])


@pytest.fixture
def small(monkeypatch):
    """Makes a group of a few members a large one."""
    for name, size in (("_LARGEST_TREE", 3000), ("_LARGEST_PART", 1500), ("_LARGE_GROUP", 500)):
        monkeypatch.setattr(_packing, name, size)


@pytest.mark.usefixtures("small")
def test_large_groups_travel_in_parts_wherever_they_are(t, run):
    def large():
        return group(t.add.s(n) for n in range(30))

    assert run(large() | t.same.s(), 1).get() == list(range(1, 31))
    assert run(t.same.s(1) | large() | t.total.s() | large()).get() == list(range(465, 495))
    assert (
        run(t.same.s(1) | group(large() | t.total.s(), t.same.s() | large() | t.total.s()) | t.total.s()).get() == 930
    )
    assert run(t.same.s(1) | group(t.add.s(n) | t.add.s(1) for n in range(30)) | t.total.s()).get() == 495


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("first", ["fail", "ignore", "member", "purged"])
def test_no_part_of_a_large_group_is_left_waiting(app, t, start, first):
    engine = start()
    members = [*(t.same.si(n) for n in range(30)), t.fail.si(7) if first == "member" else t.same.si()]
    result = (getattr(t, first, t.same).s() | chord(members, t.note.s().on_error(t.note.s())))()
    parts = [job.id for job in engine.sent()[:-1]]
    if first == "purged":
        app.leveret.job(parts[1]).cancel()
    engine.advance(60)
    expected = {"fail": "FAILURE", "ignore": "PENDING", "member": "FAILURE", "purged": "REVOKED"}[first]
    assert (result.state, t.calls) == (expected, [result.id] * (first == "member"))
    assert result.parent[0].state == (expected if first in {"fail", "ignore"} else "SUCCESS")
    assert {app.leveret.job(part).state() for part in parts} <= {"succeeded", "cancelled"}
    assert len(parts) > 2


@pytest.mark.long("70 MiB of arguments")
def test_the_members_of_a_chord_may_have_more_than_one_job_can(app, t, run):
    size = app.task(name="size")(lambda text: len(text))  # noqa: PLW0108 - len has no signature
    assert run(chord([size.s("x" * (10 << 20)) for _ in range(7)], t.same.s())).get() == [10 << 20] * 7


@pytest.mark.usefixtures("small")
def test_no_member_runs_if_a_large_chord_cannot_be_sent(app, t, start):
    engine = start()
    with pytest.raises(ValueError, match="64 MiB"):
        chord([t.note.s(n) for n in range(30)], t.note.si("x" * (33 << 20)) | t.note.si("x" * (33 << 20)))()
    parts = engine.sent()
    engine.advance(60)
    assert (t.calls, {app.leveret.job(job.id).state() for job in parts}) == ([], {"cancelled"})


@pytest.mark.parametrize("members", [3000, pytest.param(100_000, marks=pytest.mark.nightly("runs 100,000 jobs"))])
@pytest.mark.timeout(600)
def test_a_chord_may_be_larger_than_a_job(t, run, members):
    assert run(chord((t.same.s(n) for n in range(members)), t.total.s())).get() == sum(range(members))


def test_chunks_go_to_the_queue_of_their_task(app, t, start):
    app.conf.task_routes = {"add": "sums"}
    engine = start()
    t.add.chunks([(1, 1)] * 3, 2)()
    assert [job.queue for job in engine.sent()] == ["sums", "sums"]


def test_an_error_callback_knows_how_the_failed_job_was_delivered(app, t, run):
    flaky = app.task(name="flaky", bind=True, max_retries=2)(lambda self: self.retry())
    errback = app.task(name="errback")(lambda request, _error, _traceback: t.calls.append(request))
    result = run((t.same.s() | flaky.si().set(headers={"tenant": "ann"})).on_error(errback.s()))
    [request] = t.calls
    assert (request.retries, request.headers, request.get("tenant")) == (2, {"tenant": "ann"}, "ann")
    assert (request.delivery_info["routing_key"], request.hostname) == ("celery", result.worker)


def test_a_group_raises_a_failure_while_an_earlier_member_still_waits(app, t):
    with app.leveret.worker(), pytest.raises(KeyError, match="7"):
        group(t.same.s().set(countdown=1000), t.fail.s(7))().get(timeout=60)


@pytest.mark.parametrize("chosen", ["user/1/export", "a b", "я" * 200, "01a2b17b-d3fe-74c5-91d3-f267ded2ca1c", "a/1"])
def test_a_task_id_may_be_any_text(app, t, start, chosen):
    own = app.task(name="own", bind=True)(lambda self: self.request.id)
    engine = start()
    assert app.AsyncResult(chosen).state == "PENDING"
    result = own.apply_async(task_id=chosen)
    with pytest.raises(ValueError, match="an unfinished job has the id"):
        own.apply_async(task_id=chosen)
    left_out = (t.fail.s() | own.si().set(task_id=f"{chosen} 2"))()
    revoked = (t.same.s() | own.si().set(task_id=f"{chosen} 3"))()
    revoked.revoke()
    engine.advance(60)
    assert (result.id, app.AsyncResult(chosen).get(), result.name) == (chosen, chosen, "own")
    assert (left_out.state, revoked.state) == ("FAILURE", "REVOKED")


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize("members", [2, 30])
@pytest.mark.parametrize("begun", [False, True])
@pytest.mark.parametrize("how", ["purged", "cancelled"])
def test_the_tasks_that_a_removed_chain_has_not_sent_are_revoked(app, t, start, how, begun, members):  # noqa: PLR0913, PLR0917
    engine = start()
    header = [t.same.s().set(countdown=60) | t.note.s() for _ in range(members)]
    result = (t.same.s(1) | chord(header, t.note.s())).on_error(t.note.s())()
    own = [job.id for job in engine.sent()]
    if begun:
        engine.advance(1)
    if how == "purged":
        purge(connection_of(app.leveret).client(), "celery")
    for job in own if how == "cancelled" else ():
        app.leveret.job(job).cancel()
    engine.advance(3600)
    assert {each.state for each in (result, *result.parent, result.parent[0].parent)} == {"REVOKED"}
    assert (result.parent.parent.state, t.calls) == ("SUCCESS" if begun else "REVOKED", [])


@pytest.mark.usefixtures("small")
def test_a_chord_ends_if_a_part_is_cancelled_while_its_members_wait(app, t, start):
    engine = start()
    result = chord([t.same.s(n).set(countdown=60) for n in range(30)], t.note.s())()
    engine.advance(1)
    app.leveret.job(engine.sent()[0].id).cancel()
    engine.advance(3600)
    assert (result.parent[0].state, result.parent[-1].state, result.state) == ("REVOKED", "SUCCESS", "REVOKED")


def test_a_dead_chain_fails_its_tasks_and_calls_back_and_a_replay_runs_them(app, t, start):
    engine = start()
    result = (t.same.s(1) | t.add.s(1)).on_error(t.note.s())()
    with patch.object(_walking._Walk, "run", side_effect=ValueError("broken")):  # noqa: SLF001
        engine.advance(60)
    assert (result.state, str(result.result), t.calls) == ("FAILURE", "broken", [result.parent.id])
    assert connection_of(app.leveret).client().replay("celery", [], all=True)
    engine.advance(60)
    assert result.get() == 2


def test_a_timeout_says_that_a_chord_has_not_sent_its_body_yet(app, t):
    app.conf.broker_url = "memory://without-workers"
    with pytest.raises(leveret.celery.exceptions.TimeoutError, match=r"after the tasks before it, so wait longer$"):
        chord([t.same.s()], t.note.s())().get(timeout=0.01)


def test_headers_arrive_as_json_values_and_others_are_refused_at_the_send(app, t, run):
    seen = app.task(name="seen", bind=True)(lambda self: self.request.headers)
    call = seen.si().set(headers={"method": HTTPMethod.GET, "files": (Path("a"),)})
    assert run(call).get() == run(call | call).get() == {"method": "GET", "files": ["a"]}
    with pytest.raises(TypeError, match='"seen" with these headers'):
        run(t.same.s() | seen.si().set(headers={"lock": object()}))


def test_a_chain_whose_first_task_expires_is_revoked(t, run):
    assert run(t.same.s(1) | t.note.s(), countdown=60, expires=1).state == "REVOKED"


def test_a_worker_hears_of_the_purged_chain_of_an_app_with_another_name(app, t):
    other = Celery("client", broker=app.conf.broker_url, backend="rpc://", set_as_current=False)
    result = (other.signature(t.same.name) | other.signature(t.note.name))()
    purge(connection_of(other.leveret).client(), "celery")
    with app.leveret.worker(), pytest.raises(TaskRevokedError):
        result.get(timeout=60)


@pytest.fixture
def becomes(app, t):
    """A task that replaces itself by its last argument."""

    @app.task(bind=True, autoretry_for=(Exception,))
    def task(self, *given):
        t.calls.append("ran")
        return self.replace(given[-1])

    return task


@pytest.mark.parametrize("eager", [False, True])
def test_a_replaced_task_runs_once_and_has_the_result_of_any_flow(app, t, run, becomes, eager):
    app.conf.task_always_eager = eager
    for make, expected in FLOWS:
        assert run(becomes.s(make(t))).get() == expected
    assert (len(t.calls), run(becomes.s(group([]))).get()) == (len(FLOWS), [])


@pytest.mark.usefixtures("small")
def test_what_follows_a_replaced_task_waits_for_its_replacement(app, t, run, becomes):
    app.conf.task_ignore_result = True
    late, large = becomes.s(t.same.s(1).set(countdown=60)), chord([t.same.s(n) for n in range(30)], t.total.s())
    run(chord([becomes.s(late), becomes.s(large)], t.note.s()))
    assert t.calls == ["ran"] * 3 + [[1, 435]]


def test_a_replaced_task_fails_or_is_revoked_with_its_replacement(t, start, becomes):
    engine = start()
    failed = (becomes.s(t.same.s(7) | t.fail.s()) | t.note.s()).on_error(t.details.s())()
    revoked = becomes.delay(t.note.s("late").set(countdown=60))
    engine.advance(1)
    revoked.revoke()
    engine.advance(3600)
    assert (repr(failed.result), revoked.state) == ("KeyError(7)", "REVOKED")
    assert t.calls == ["ran", "ran", (failed.parent.id, KeyError, True)]


def test_members_and_their_replacements_know_their_id_and_place(app, run, becomes):
    place = app.task(name="place", bind=True)(lambda self: (self.request.id, self.request.group_index))
    result = run(group(place.s(), becomes.s(place.s())))
    assert result.get() == [(result[0].id, 0), (result[1].id, 1)]


def test_the_error_callback_of_a_chord_is_called_if_its_header_never_starts(t, run):
    unsent = run(t.same.s() | chord([t.add.s(), t.add.s()], t.total.s()).on_error(t.note.s()))
    nested = run(chord([t.fail.s()], chord([t.same.s(), t.same.s()], t.total.s())), link_error=t.note.s())
    assert t.calls == [unsent.id, nested.id]


def test_an_error_callback_with_arguments_of_its_own_gets_the_id(app, t, run):
    errback = app.task(name="errback")(lambda job, label: t.calls.append((job, label)))
    result = run(t.fail.s(), link_error=[errback.s("a"), errback.s(label="b")])
    assert sorted(t.calls) == [(result.id, "a"), (result.id, "b")]


def test_the_tuple_of_a_result_has_each_id_once(t):
    result = (t.same.s() | group(t.same.s(), t.same.s() | t.same.s())).freeze()
    assert str(result.as_tuple()).count(result.parent.id) == 1
    assert result_from_tuple(result.as_tuple())[1].parent.parent == result.parent


def test_a_retry_may_pass_arguments_in_the_other_way(app, run):
    @app.task(bind=True)
    def add(self, x, y):
        changes = [{"args": (10,)}, {"kwargs": {"x": x, "y": 20}}, None][self.request.retries]
        return self.retry(**changes) if changes else x + y

    assert run(add.s(x=1, y=2)).get() == 30


def test_only_a_walking_job_that_does_not_succeed_costs_a_notice(app, t, start):
    engine = start()
    with patch("leveret._handlers.ended_hooks.that_define", return_value=[]) as read_notice:
        t.same.delay(), t.fail.delay(), (t.same.s() | t.same.s())()
        engine.advance(60)
        assert not read_notice.called
        (t.same.s() | t.same.s())()
        app.leveret.job(engine.sent()[-1].id).cancel()
        engine.advance(60)
        assert read_notice.called


def test_a_task_that_is_declared_late_hears_of_the_jobs_of_another_program(app):
    class Hears(leveret.Middleware):
        def ended(self, job):
            heard.put(job.state)

    heard = SimpleQueue()
    app.leveret.task(name="late", queue="celery", middleware=[Hears()])(lambda: None)
    with app.leveret.worker():
        Celery("client", broker=app.conf.broker_url, set_as_current=False).send_task("late")
        assert heard.get(timeout=60) == "succeeded"
