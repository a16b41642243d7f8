"""`leveret send --from` does for each line what a single send does, and no job goes unnoticed to an unread queue."""

from __future__ import annotations

import json
import os
import sys

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret.cli import main

TASKS = """
import leveret

ran, ends = [], []

class Tenant(leveret.Middleware):
    def sending(self, job):
        if job.args == ("closed",):
            raise RuntimeError("the shop is closed")
        job.headers.setdefault("tenant", "ann")

    def ended(self, job):
        ends.append(job.id)

app = leveret.App("sqlite:///own.db")

@app.task(queue="mail", unique_until="end", expires=3600)
def welcome(name: str) -> None:
    ran.append(name)

@app.task(ordered=True, key="account")
def book(account: int, amount: int) -> None:
    ran.append((account, amount))

@app.task(middleware=[Tenant()], max_retries=7)
def resize(file: str) -> None:
    ran.append((file, leveret.current_job().headers["tenant"]))
"""


@pytest.fixture(autouse=True)
def _shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "tasks", raising=False)
    for name in [name for name in os.environ if name.startswith("LEVERET_")]:
        monkeypatch.delenv(name)
    (tmp_path / "tasks.py").write_text(TASKS)
    yield
    sys.modules.pop("tasks", None)


@pytest.fixture
def send(tmp_path, capsys):
    """Sends jobs from a file, and returns the command's JSON or its error."""

    def run(jobs, *words, expect=0):
        lines = (job if isinstance(job, str) else json.dumps(job) for job in jobs)
        (tmp_path / "jobs.ndjson").write_text("\n".join(lines))
        with pytest.raises(SystemExit) as ended:
            main(["send", "--from", "jobs.ndjson", "--json", *words])
        out, err = capsys.readouterr()
        assert ended.value.code == expect, err
        return err if expect else json.loads(out)

    return run


def run_all():
    tasks = sys.modules["tasks"]
    with tasks.app:
        tasks.app.worker().run_until_idle(60)
    return tasks


def waiting(queue):
    with sys.modules["tasks"].app as app:
        entries, _ = connection_of(app).client().browse(queue, "ready", "", "", 100)
    return [json.loads(line) for entry in entries for line in entry["data"].splitlines()]


def test_each_line_goes_by_the_settings_of_its_task(send, tmp_path) -> None:
    bookings = [{"task": "book", "args": [n % 3, n]} for n in range(900)]
    ann = {"task": "welcome", "kwargs": {"name": "Ann"}}
    files = [{"task": "resize", "args": ["a.png"]}, {"task": "resize", "args": ["b.png"], "headers": {"tenant": "bob"}}]
    sent = send([ann, *bookings, ann, *files, {"task": "in_cpp"}, {"order": 7}])
    assert (sent["url"], sent["jobs"], sent["queue"]) == (f"sqlite:///{tmp_path}/own.db", 905, None)
    assert sent["queues"] == {"mail": 1, "default": 902, "native": 2}
    assert {path.name for path in tmp_path.glob("*.db")} == {"own.db"}
    tasks = run_all()
    assert tasks.ran.count("Ann") == 1
    assert {("a.png", "ann"), ("b.png", "bob")} <= set(tasks.ran)
    assert [each[1] for each in tasks.ran if each[0] == 1] == list(range(1, 900, 3))
    assert len(tasks.ends) == 2


def test_jobs_of_one_task_share_messages(send) -> None:
    sent = send([{"task": "resize", "args": [f"{n}.png"]} for n in range(3000)], "--app", "tasks:app")
    assert (sent["jobs"], sent["queue"]) == (3000, "default")
    assert 2 <= sent["messages"] <= 10
    assert len(set(run_all().ran)) == 3000


def test_the_members_of_a_line_and_the_options_win_over_the_task(send) -> None:
    jobs = [
        {"task": "resize", "args": ["a"], "max_retries": 1, "id": "file-1"},
        {"task": "resize", "args": ["b"], "max_retries": None},
    ]
    assert send(jobs, "--queue", "other")["queue"] == "other"
    found = [(job["max_retries"], job["retries_of_task"], job.get("id")) for job in waiting("other")]
    assert found == [(1, False, "file-1/1"), (7, True, None)]


def test_wrong_arguments_are_named_by_their_line_and_nothing_is_sent(send, tmp_path) -> None:
    said = send([{"task": "resize", "args": ["a"]}, "", {"task": "resize", "args": [7]}], expect=2)
    assert "line 3: " in said
    assert "args[0]: expected str" in said
    assert list(tmp_path.glob("*.db")) == []


def test_a_send_that_stops_says_where_to_go_on(send) -> None:
    said = send([{"task": "resize", "args": [name]} for name in ("a", "b", "closed", "c")], expect=1)
    assert "the shop is closed; the jobs before it were sent: go on from line 3" in said
    assert [job["args"] for job in waiting("default")] == [["a"], ["b"]]


def test_empty_lines_and_the_marks_of_joined_files_are_left_out(send, url) -> None:
    job = '{"task": "work"}'
    assert send(["", job, "", " \r", f"\ufeff{job}", f"  {job}", ""], "--queue", "q", "--url", url)["jobs"] == 3


def test_a_running_worker_says_the_queue_of_each_line(send, app, url, tmp_path) -> None:
    (tmp_path / "tasks.py").unlink()
    app.task(name="note", queue="notes")(lambda: None)
    with app.worker():
        app.send_task("note").result(60)
        while not app.workers():
            pass
        assert send([{"task": "note"}, {"task": "other"}], "--url", url)["queues"] == {"notes": 1, "native": 1}


def test_send_task_warns_once_if_no_worker_reads_its_default_queue(app, caplog) -> None:
    app.send_task("add", queue="native")
    assert caplog.messages == []
    for name in ("add", "add", "subtract"):
        app.send_task(name)
    (warning,) = caplog.messages
    assert 'send_task("add")' in warning
    assert 'queue="default"' in warning


def test_send_task_does_not_warn_if_a_worker_reads_it(app, work, caplog) -> None:
    work()
    while not app.workers():
        pass
    app.send_task("noop").result(60)
    assert caplog.messages == []


def test_send_task_finds_a_task_of_a_module_that_is_not_imported_yet(tmp_path, url) -> None:
    (tmp_path / "tasks.py").write_text("import leveret\n@leveret.task(queue='mail')\ndef note(): ...\n")
    sys.path.insert(0, str(tmp_path))
    with leveret.App(url, include=["tasks"]) as app:
        app.send_task("note")
        assert [queue.name for queue in app.queues() if queue.ready] == ["mail"]


def test_a_table_and_a_task_next_to_a_file_are_refused_with_what_to_do(send):
    assert 'each line is a job in JSON: {"task"' in send(["name,mail", "ann,a@example.org"], expect=2)
    assert "TASK cannot be combined with --from" in send([], "welcome", expect=2)
