"""An action on many jobs shows its progress, stops at Ctrl-C, says what it has done, and can be repeated."""
# ruff: noqa: F811 - fixtures of another module

import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import leveret
import leveret.dashboard
import pika
import pytest
from leveret._admin.actions import waiting_jobs
from leveret._admin.jobs.search import Filter
from leveret._base import long_action
from leveret._base.long_action import LongAction
from leveret._core import Client
from leveret.cli import _progress
from support.dashboard_requests import ask
from support.processes import PATIENCE, until
from system.admin.test_exact_actions import LATER, on, redis, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.more

JOBS = 1500
"""More than any first step has."""
COUNTS = {"replay": "replayed", "drop": "dropped", "done": "done", "erase": "erased", "cancel-all": "cancelled"}


def press_ctrl_c():
    os.kill(os.getpid(), signal.SIGINT)


@pytest.fixture(autouse=True)
def _ctrl_c_raises():
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits an ignored one
    yield
    signal.signal(signal.SIGINT, before)


class Stopped:
    """Presses Ctrl-C in the first step of the next change of jobs."""

    def __init__(self, monkeypatch):
        self.actions = []
        monkeypatch.setattr(LongAction, "change", self._change(LongAction.change))
        for name in ("replay", "drop_dead", "mark_done", "erase", "cancel"):
            monkeypatch.setattr(Client, name, self._call(getattr(Client, name)))
        self.is_pressed = False

    def _change(self, change):
        def noting(action, *args):
            self.actions.append(action)
            return change(action, *args)

        return noting

    def _call(self, method):
        def after_ctrl_c(*args, **named):
            if self.actions and not self.is_pressed:
                self.is_pressed = True
                press_ctrl_c()
                until(lambda: self.actions[-1].stopped, "the action is stopped")
            return method(*args, **named)

        return after_ctrl_c


def fill(site, state):
    for _ in range(JOBS // 50):
        site.ingest.options(delay=3600 if state == "scheduled" else None).send_many((n,) for n in range(50))
    if state == "dead":
        site.app.worker(queues=[site.queue]).run_until_idle(PATIENCE)
        until(lambda: len(site.args(state)) == JOBS, "all are dead")


def run(site, capsys, *words):
    code = site.command(*words, "--yes", "--json")
    printed = capsys.readouterr()
    return code, json.loads(printed.out), printed.err


def nightly(*case):
    return pytest.param(*case, marks=pytest.mark.nightly("each broker's own code has a case in CI"))


ALL_CASES = [
    *(
        (broker, f"dead {verb} {which}")
        for broker in ("sqlite", "postgresql", "rabbitmq", "rabbitmq+sqlite", "rabbitmq+redis")
        for verb in ("replay", "drop", "done")
        for which in ("--all", "--task ingest")
    ),
    *((broker, "jobs erase --task ingest") for broker in ("sqlite", "postgresql", "rabbitmq", "rabbitmq+sqlite")),
    ("rabbitmq+redis", "jobs erase --task ingest"),
    *((broker, "jobs cancel-all --in-store") for broker in ("sqlite", "postgresql", "rabbitmq+sqlite")),
]
IN_CI = {
    ("sqlite", "dead drop --all"),
    ("sqlite", "dead done --task ingest"),
    ("sqlite", "jobs erase --task ingest"),
    ("sqlite", "jobs cancel-all --in-store"),
    ("postgresql", "dead replay --all"),
    ("rabbitmq", "dead replay --task ingest"),
}


@pytest.mark.parametrize(
    ("site", "line"), [case if case in IN_CI else nightly(*case) for case in ALL_CASES], indirect=["site"]
)
def test_a_command_stops_at_ctrl_c_counts_what_it_did_and_can_be_repeated(site, line, capsys, monkeypatch):
    words, state = line.split(), "scheduled" if "cancel-all" in line else "dead"
    fill(site, state)
    Stopped(monkeypatch)
    code, first, error = run(site, capsys, *words)
    done = first[COUNTS[words[1]]]
    assert (code, first["interrupted"]) == (1, True)
    assert "interrupted: the other jobs are unchanged; run the command again" in error
    assert done < JOBS / 2
    assert len(site.args(state)) == JOBS - done
    code, second, _ = run(site, capsys, *words)
    assert (code, second[COUNTS[words[1]]], "interrupted" in second, site.args(state)) == (0, JOBS - done, False, [])


@on("sqlite", nightly("postgresql"), "rabbitmq", nightly("rabbitmq+sqlite"))
def test_a_purge_stops_between_two_steps(site, capsys, monkeypatch):
    jobs = 3000
    change = LongAction.change

    def stop_soon(action):
        while action.progress.jobs == 0:
            assert threading.main_thread().is_alive()
        action.progress.stop()

    def watched(action, *args):
        threading.Thread(target=stop_soon, args=(action,), daemon=True).start()
        return change(action, *args)

    for _ in range(5):  # on a busy machine the stop may come after the last step
        site.ingest.options(max_crashes=1).send_many((n,) for n in range(jobs))  # each in a message of its own
        with monkeypatch.context() as patch:
            patch.setattr(LongAction, "change", watched)
            code, first, _ = run(site, capsys, "purge")
        if first["jobs"][site.queue] < jobs:
            break
    assert (code, first["interrupted"]) == (1, True)
    assert 0 < first["jobs"][site.queue] < jobs
    until(lambda: site.client.stats(site.queue)[0]["ready"] == jobs - first["jobs"][site.queue], "the rest is counted")
    assert run(site, capsys, "purge")[1]["jobs"] == {site.queue: jobs - first["jobs"][site.queue]}


def test_ctrl_c_does_not_wait_for_a_search(site, capsys, monkeypatch):
    site.ingest.send(1)
    ended = threading.Event()
    monkeypatch.setattr(waiting_jobs, "_matching", lambda *_: (press_ctrl_c(), ended.wait(PATIENCE)))
    code, answer, error = run(site, capsys, "jobs", "cancel-all")
    ended.set()
    assert (code, answer["cancelled"], answer["interrupted"]) == (1, 0, True)
    assert "interrupted: no job was changed" in error


def test_a_change_shows_its_progress_and_a_second_ctrl_c_does_not_wait_for_it():
    lines, ended = [], threading.Event()
    action = LongAction(lines.append, every=0)

    def work():
        action.progress.jobs = 1200
        for line in ("replaying jobs: 1,200 of 5,000", "stopping jobs: 1,200 of 5,000"):
            until(lambda line=line: line in lines, "the progress is shown")
            press_ctrl_c()
        ended.wait(PATIENCE)

    with pytest.raises(KeyboardInterrupt):
        action.change("replaying", 5000, work)
    ended.set()


def test_a_command_writes_its_progress_to_standard_error(capsys):
    def work():
        until(lambda: "erasing jobs: 0 of 3\n" in capsys.readouterr().err, "the progress is shown")

    with _progress.long_action(None, {}, as_json=False) as action:
        action.change("erasing", 3, work)


def test_python_raises_keyboard_interrupt_with_the_count(site, monkeypatch):
    fill(site, "dead")
    jobs = site.ingest.send_many((n,) for n in range(JOBS))
    stopped = Stopped(monkeypatch)
    with pytest.raises(KeyboardInterrupt, match="cancelled 1,000 of the jobs, and left the others unchanged"):
        jobs.cancel()
    assert jobs.cancel() == JOBS - 1000
    stopped.is_pressed = False
    with pytest.raises(KeyboardInterrupt, match="erased 16 of the jobs"):
        site.app.erase(state="dead")
    assert site.app.erase(state="dead") == JOBS - 16


def test_the_dashboard_shows_and_stops_a_change(site, monkeypatch):
    fill(site, "scheduled")
    begun, asked, cancel = threading.Event(), threading.Event(), Client.cancel

    def cancel_when_asked(*args, **named):
        begun.set()
        assert asked.wait(PATIENCE)
        return cancel(*args, **named)

    monkeypatch.setattr(Client, "cancel", cancel_when_asked)
    body = {"filter": {"queue": site.queue}, "until": LATER, "token": "a"}
    with closing(leveret.dashboard.site(site.app, history=site.folder / "h.db")) as page, ThreadPoolExecutor() as pool:
        answer = pool.submit(ask, page, "/act/cancel-all", body)
        assert begun.wait(PATIENCE)
        assert ask(page, "/act/progress", {"token": "b", "stop": True}).json == {"line": ""}
        assert ask(page, "/act/progress", {"token": "a"}).json == {"line": "cancelling jobs: 0 of 1,500"}
        ask(page, "/act/progress", {"token": "a", "stop": True})
        asked.set()
        assert answer.result().json["waiting"] == JOBS - len(site.args("scheduled")) == 16


def test_a_stopped_cancellation_counts_the_children_of_its_parents(site, monkeypatch):
    monkeypatch.setattr(long_action, "_LARGEST_PAGE", 2)

    @site.app.task(name="parent", queue=site.queue)
    def parent() -> None:
        leveret.current_job().start("children", [site.ingest.options(delay=3600).args(n) for n in range(3)]).ends()

    parent.send_many(() for _ in range(5))
    site.work_until(5, "parked")
    Stopped(monkeypatch)
    done = waiting_jobs.cancel_matching(site.client, Filter([site.queue]), LATER, long_action.logged())
    assert (done.waiting, len(site.args("parked")), len(site.args("scheduled"))) == (8, 3, 9)


@on(nightly("rabbitmq"))
def test_a_search_that_is_closed_ends_its_round_and_leaves_no_record_twice(site, node):
    dead, records = f"{site.queue}.dead", 4 * JOBS
    site.client.declare(site.queue)
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection, ThreadPoolExecutor() as pool:
        channel = connection.channel()
        for number in range(records):
            channel.basic_publish("", dead, json.dumps({"number": number}))

        def count():
            return channel.queue_declare(dead, passive=True).method.message_count

        until(lambda: count() == records, "all are stored")
        search = pool.submit(site.client.dead, site.queue, "", records)
        until(lambda: count() < records, "the pass has begun")
        site.client.close(PATIENCE)
        assert isinstance(search.exception(), leveret.Closed)
        until(lambda: count() == records, "each is there once")
