"""What the command line, the metrics and the dashboard show of parked jobs, limits, steps and children."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import sqlite3
import threading
from urllib.parse import urlencode

import leveret
import leveret.dashboard
import pytest
from leveret import at_most
from leveret._admin.jobs import steps
from leveret._admin.limits.listing import find_limits, span
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of
from leveret.cli import _gates_check, main
from support.processes import until

pytestmark = pytest.mark.more

HOUR = 3600
CANARY = "canary-of-no-number"


@pytest.fixture
def cli(url, capsys):
    """Runs a command in this process, and returns its output or its error. With --json it is parsed."""

    def run(*words, expect=0):
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended:
            main([*words, "--url", url])
        out, error = capsys.readouterr()
        assert ended.value.code == expect, (out, error)
        return error if expect else json.loads(out) if "--json" in words else out

    return run


@pytest.fixture
def page(app, tmp_path):
    """Asks a dashboard for data, as its page does."""
    sites = {}

    def get(data, /, hide=(), status=200, **query):
        if hide not in sites:
            sites[hide] = leveret.dashboard.site(app, history=tmp_path / f"history{len(sites)}.db", hide=hide)
        environ = {"REQUEST_METHOD": "GET", "PATH_INFO": f"/data/{data}", "QUERY_STRING": urlencode(query)}
        environ |= {"HTTP_HOST": "127.0.0.1:8580", "REMOTE_ADDR": "127.0.0.1"}
        told = []
        body = b"".join(sites[hide](environ, lambda *answer: told.extend(answer)))
        assert told[0].startswith(str(status)), body
        return json.loads(body)

    yield get
    for site in sites.values():
        site.close()


class Watched:
    """A client that notes the answers of one method, and calls `after` behind each."""

    def __init__(self, app, method, after=lambda *_: None):
        self._client, self._method, self._after = connection_of(app).client(), method, after
        self.answers = []

    def __getattr__(self, name):
        def call(*args, **kwargs):
            self.answers.append(getattr(self._client, name)(*args, **kwargs))
            self._after(*args)
            return self.answers[-1]

        return call if name == self._method else getattr(self._client, name)


def work(app):
    app.worker(threads=1, queues=["default"]).run_until_idle(120)


@pytest.fixture
def exports(app):
    """Five jobs of one customer, of which two run until the end of the test."""
    end, began = threading.Event(), threading.Semaphore(0)

    @app.task(limit=at_most(2, key="customer"))
    def export(customer: int) -> None:
        del customer
        began.release()
        end.wait(120)

    jobs = export.send_many([(17,)] * 5)
    with app.worker(threads=4):
        try:
            assert began.acquire(timeout=60)
            assert began.acquire(timeout=60)
            yield jobs
        finally:
            end.set()


@pytest.fixture
def ask(app):
    """A task of whose jobs one starts in an hour for each user."""

    @app.task(limit=at_most(1, per=HOUR, key="user"))
    def ask(user: str) -> None: ...

    return ask


@pytest.fixture
def book(app):
    """A task with a step and children. Those with a number from 0 end, and the others wait in a queue."""

    @app.task(max_retries=0)
    def leaf(n: int) -> int:
        return 10 // n

    @app.task
    def book(pages: list[int], password: str = "") -> None:
        job = leveret.current_job()
        job.step(f"cover {password}".strip(), lambda: {"title": f"<b>{password}</b>", "token": "t0ken"})
        list(job.start("parts", ((leaf if n >= 0 else leaf.options(queue="idle")).args(n) for n in pages)).ends())

    return book


def test_parked_jobs_have_a_count_of_their_own_in_their_queue(app, exports, cli, page):
    assert [job.state() for job in exports] == ["running"] * 2 + ["parked"] * 3
    counts = {queue.name: (queue.ready, queue.delayed, queue.parked) for queue in app.queues()}
    assert counts["default.with-permit"] == (0, 0, 3)
    assert sum(queue["parked"] for queue in cli("queues", "default", "--json")["queues"]) == 3
    assert re.search(r"workers +parked *\n.*default\.with-permit .* 3 *\n", cli("queues"), re.DOTALL)
    assert "parked" in cli("top", "--once", "--interval", "0.2")
    metrics = {name: samples for name, _, _, samples in Reader(connection_of(app).client()).read([])}
    messages = {(labels["queue"], labels["state"]): value for _, labels, value in metrics["leveret_queue_messages"]}
    assert {queue for queue, _ in messages} == {"default"}
    assert [messages["default", state] for state in ("ready", "delayed", "parked", "running")] == [0, 0, 3, 2]
    assert ("", {"queue": "default", "state": "parked"}, 3) in metrics["leveret_queue_jobs"]
    overview = page("overview")
    assert [(queue["queue"], queue["parked"], queue["oldest_s"]) for queue in overview["queues"]] == [
        ("default", 3, None)
    ]
    assert overview["health"]["level"] == "ok"


def test_parked_jobs_are_listed_shown_and_cancelled(exports, cli, page):
    listed = cli("jobs", "list", "default", "--state", "parked", "--json")["jobs"]
    assert [(job["id"], job["state"], job["due"]) for job in listed] == [(j.id, "parked", None) for j in exports[2:]]
    assert cli("jobs", "list", "--state", "scheduled", "--json")["jobs"] == []
    assert [(job["id"], job["queue"]) for job in page("jobs", state="parked", queue="default")["jobs"]] == [
        (job.id, "default") for job in exports[2:]
    ]
    assert re.search("state +parked", cli("jobs", "show", exports[4].id))
    assert re.search("state +running", cli("jobs", "show", exports[0].id))
    cli("jobs", "cancel", exports[4].id)
    assert exports[4].state() == "cancelled"


def test_a_job_says_behind_how_many_it_waits_for_its_limit_and_which_run(exports, cli):
    first, second = exports.ids[:2]
    said = cli("jobs", "why", exports[4].id)
    rule = "for its limit: at most 2 of export run for customer 17"
    assert re.fullmatch(rf"It waits behind 2 jobs {rule}\. \S+ has run for \d+ s, \S+ for \d+ s\.\n", said)
    assert first in said
    assert second in said
    assert cli("jobs", "why", exports[2].id).startswith(f"It waits {rule}.")
    cli("pause", "default")
    assert 'Its queue "default" has been paused' in cli("jobs", "why", exports[2].id)


def test_a_job_says_when_its_rate_lets_it_start(app, ask, cli):
    _, second, _, fourth = ask.send_many([("ann",)] * 4)
    work(app)
    rule = "for its limit: at most 1 of ask starts in 1 h for user ann."
    assert cli("jobs", "why", second.id).startswith(f"It waits {rule} It may start ")
    assert cli("jobs", "why", fourth.id).startswith(f"It waits behind 1 job {rule} No worker takes jobs from its queue")
    with app.worker(threads=1):
        until(app.workers, "the worker has reported")
        assert cli("jobs", "why", fourth.id).endswith("At this rate it starts in about 2 h, or later.\n")
    assert [span(seconds) for seconds in (0.5, 60.0, 90.0, 9000.0)] == ["0.5 s", "1 min", "90 s", "150 min"]


def test_limits_are_listed_with_their_running_and_waiting_jobs(app, exports, cli, page):
    assert list(app.limits()) == [leveret.LimitInfo("export", 2, None, "customer", "17", 2, 3)]
    assert list(app.limits("exp")) == []
    found = cli("limits", "--json")
    assert {permit["job"] for permit in found["limits"][0]["oldest"]} == set(exports.ids[:2])
    assert page("limits") == {"limits": found["limits"], "left_out": []}
    assert re.search(r"export +2 +customer +17 +2 +3 ", cli("limits", "--name", "export", "--key", "17", "--parked"))
    assert "no jobs run or are parked under such a limit" in cli("limits", "--key", "1")


@pytest.mark.long("parks 2,400 jobs")
def test_many_keys_are_read_in_pages_and_a_cut_list_says_so(app, ask, cli):
    @app.task(limit=at_most(1, per=HOUR))
    def later() -> None: ...

    ask.send_many([(f"{n:04}",) for n in range(1200)] * 2 + [("1199",)])
    later.send_many([()] * 2)
    work(app)
    assert sum(1 for _ in app.limits()) == 1201
    client = Watched(app, "read_gates")
    found, left_out = find_limits(client, names=[], key=None, waiting=False, most=10, patience=60)
    assert [key.info.name for key in found] == ["ask"] * 10 + ["later"]
    assert left_out == [("ask", "limit", 10)]
    assert sum(map(len, client.answers)) < 30
    assert found[0].info.key == "1199"
    assert "ask has more than these 100 keys" in cli("limits")


def test_purge_removes_parked_jobs_and_their_permits(app, ask, cli):
    jobs = ask.send_many([("ann",)] * 4)
    work(app)
    assert cli("purge", "default", "--yes", "--json")["removed"] == {"default": 3}
    assert [job.state() for job in jobs] == ["succeeded", *["cancelled"] * 3]
    assert list(app.limits()) == []


def test_purge_includes_ordered_jobs_and_counts_jobs(app, cli):
    @app.task(ordered=True, max_retries=0)
    def post(n: int) -> int:
        return 1 // n

    for purges in ((), ("--json",)):  # no worker has created the other parts of the queue
        jobs = post.options(key="ann").send_many((n,) for n in range(10))
        said = cli("purge", "default", "--yes", *purges)
        assert {job.state() for job in jobs} == {"cancelled"}
        assert (said["removed"], said["jobs"]) == ({"default": 1}, {"default": 10}) if purges else "10 jobs" in said
    post.options(key="ann").send(0)
    work(app)
    assert cli("purge", "default", "--dead", "--yes") == "default: deleted 1 dead job\n"


def test_jobs_whose_start_is_planned_under_a_rate_are_parked(app):
    task = app.task(name="call", limit=at_most(5, per=HOUR))(lambda: None)
    task.send_many([()] * 12)
    work(app)
    (limit,) = app.limits()
    assert (limit.running, limit.waiting, sum(queue.parked for queue in app.queues())) == (0, 7, 7)


def waiting_jobs(cli):
    (check,) = [check for check in cli("doctor", "--json")["checks"] if check["check"] == "waiting jobs"]
    return check["status"], check["detail"]


def test_doctor_names_a_lost_permit_and_release_frees_only_that(app, ask, cli, tmp_path):
    _, lost, behind, _, kept = ask.send_many([("ann",)] * 3 + [("bob",)] * 2)
    work(app)
    assert waiting_jobs(cli) == ("ok", "no permit is known to be lost")
    with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as file, file:
        (number,) = file.execute("SELECT msg FROM parked WHERE job = ?", [lost.id]).fetchone()
        for table in ("parked", "delayed", "body"):
            file.execute(f"DELETE FROM {table} WHERE msg = ?", [number])  # noqa: S608 - no input
    status, detail = _gates_check.status(app.url)  # the whole command would also find the file damaged
    assert status == "warning"
    assert f"{lost.id} (ask, key ann); leveret limits release --lost" in detail
    assert "Missing --lost, --name or --job" in cli("limits", "release", "--yes", expect=2)
    assert "Write the options after release" in cli("limits", "--key", "ann", "release", "--name", "ask", expect=2)
    assert "Cannot free 1 permit without confirmation" in cli("limits", "release", "--lost", expect=2)
    assert cli("limits", "release", "--lost", "--yes") == "freed 1 permit\n"
    assert [key["oldest"][0]["job"] for key in cli("limits", "--json")["limits"]] == [behind.id, kept.id]
    assert cli("limits", "release", "--job", kept.url_id, "--yes", "--json")["released"] == 1
    assert cli("limits", "release", "--name", "ask", "--key", "bob", "--yes", "--json")["released"] == 0


def test_release_lets_the_jobs_of_a_removed_rate_go_now(app, ask, cli):
    jobs = ask.send_many([("ann",)] * 5)
    work(app)
    with leveret.App(app.url) as deployed:
        deployed.task(name="ask")(lambda _user: None)
        assert cli("limits", "release", "--name", "ask", "--yes") == "freed 1 permit\n"
        work(deployed)
    assert [job.state() for job in jobs] == ["succeeded"] * 5


def test_why_says_which_replay_can_help_a_dead_parent(app, cli):
    child = app.task(name="child", max_retries=0)(lambda: 1 / 0)
    parent = app.task(name="parent")(lambda: leveret.current_job().call("one", child.args())).send()
    impatient = app.task(name="impatient")(lambda: leveret.current_job().receive("answer", timeout=0)).send()
    work(app)
    assert f"replay {parent.id} --queue default --with-children" in " ".join(cli("jobs", "why", parent.id).split())
    assert "A replay would time out too" in " ".join(cli("jobs", "why", impatient.id).split())


def test_doctor_names_a_worker_of_an_older_release(app, ask, cli, tmp_path):
    ask.send_many([("ann",)] * 2)
    work(app)
    with app.worker(threads=1), contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as file:
        until(app.workers, "the worker has reported")
        assert waiting_jobs(cli)[0] == "ok"
        with file:
            older = "SELECT kind, 'old', time, expires, json_set(json_remove(body, '$.gates'), '$.name', 'old:1')"
            file.execute(f"INSERT INTO report {older} FROM report WHERE body ->> 'state' = 'running'")
        assert re.fullmatch(r"these workers are of an older release, .*: old:1; upgrade them", waiting_jobs(cli)[1])


@pytest.mark.parametrize("chosen", [None, "leave-17"])
def test_a_typed_value_that_would_kill_the_job_is_refused(app, cli, chosen):
    @app.task
    def approve() -> bool:
        return leveret.current_job().receive("approved", type=bool)

    job = approve.options(id=chosen).send()
    work(app)
    assert '"boolean"' in cli("jobs", "tell", job.id, "approved", '"yes"', expect=2)
    cli("jobs", "tell", job.id, "approved", "true")
    work(app)
    assert job.result(60) is True


def test_a_job_that_waits_to_be_told_says_so_and_is_told(app, cli):
    @app.task
    def approve() -> dict[str, int]:
        return leveret.current_job().receive("approved", timeout=HOUR)

    job = approve.options(id="leave-17").send()
    work(app)
    assert re.fullmatch(r'It waits to be told "approved", until (tomorrow )?[\d:]+ \S+\.\n', cli("jobs", "why", job.id))
    assert "VALUE is not JSON" in cli("jobs", "tell", job.id, "approved", "yes", expect=2)
    assert "a name must have" in cli("jobs", "tell", job.id, "a\nb", "1", expect=2)
    assert "has no trace of the job" in cli("jobs", "tell", "leave-18", "approved", "1", expect=2)
    assert cli("jobs", "tell", job.id, "approved", '{"days": 3}') == "leave-17: told approved\n"
    assert job.state() == "queued"
    assert cli("jobs", "show", job.id, "--json")["job"]["state"] == "queued"
    work(app)
    assert job.result(60) == {"days": 3}
    assert "it has finished" in cli("jobs", "tell", job.id, "approved", "1", expect=2)
    (step,) = cli("jobs", "show", job.id, "--json")["job"]["steps"]
    assert (step["name"], step["kind"], step["result"]) == ("approved", "receive", {"days": 3})
    approve.options(id="leave-17").send()
    assert "steps" not in cli("jobs", "show", job.id, "--json")["job"]


def test_steps_that_have_timed_out_are_shown(app, cli):
    async def hang(scope):
        scope.reschedule(0)
        await asyncio.Event().wait()

    @app.task
    async def order() -> None:
        job = leveret.current_job()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HOUR) as timeout:
                await job.step_async("card", hang, timeout)
        with contextlib.suppress(ValueError):
            await job.step_async("coupon", int, "x")
        with contextlib.suppress(TimeoutError), job.timeout("payment", 0):
            await job.step_async("transfer", str)
        await job.step_async("invoice", str)

    job = order.send()
    work(app)
    shown = cli("jobs", "show", job.id, "--json")["job"]["steps"]
    outcomes = [(step["name"], step.get("timed_out")) for step in shown if step["kind"] == "step"]
    assert outcomes == [("card", True), ("transfer", True), ("invoice", None)]
    assert re.search(r"card +step .* timed out", cli("jobs", "show", job.id))
    assert [step.name for step in app.workflow(job.id).steps] == ["payment", "invoice"]


def test_a_job_that_sleeps_says_until_when(app, cli):
    @app.task
    def nap() -> None:
        leveret.current_job().sleep("short", 0)
        leveret.current_job().sleep("grace", 3 * 24 * HOUR)

    job = nap.send()
    work(app)
    assert re.fullmatch(r'It sleeps in its step "grace", until \d{4}-.*\.\n', cli("jobs", "why", job.id))
    assert re.search(r"grace +sleep .* until \d{4}-", cli("jobs", "show", job.id))


def test_a_parent_shows_its_steps_and_children_and_says_for_which_it_waits(app, book, cli):
    job = book.send([1, 0, -1, -2])
    work(app)
    shown = cli("jobs", "show", job.id, "--json")["job"]
    cover, parts = shown["steps"]
    assert (shown["state"], shown["progress"]["progress"], cover["result"]["token"]) == ("parked", 0.5, "t0ken")
    assert [child["state"] for child in parts["children"]] == ["succeeded", "dead", "queued", "queued"]
    child = parts["children"][2]["id"]
    assert cli("jobs", "why", job.id).startswith(
        f'It waits for 2 of its 4 children "parts". The first is {child}: no worker takes jobs from its queue "idle"'
    )
    assert cli("jobs", "show", child, "--json")["job"]["parent"] == job.id
    text = cli("jobs", "show", job.id, "--limit", "1")
    for part in ("1 earlier steps are not shown", "2 of 4 ended, 1 failed", "3 more children are not shown"):
        assert part in text
    cli("jobs", "cancel", job.id)
    assert app.job(child).state() == "cancelled"


def test_the_page_reads_many_children_a_page_at_a_time(app, book, page, monkeypatch):
    job = book.send([1] * 40 + [-1] * 20)
    work(app)
    assert page("job", id=job.id)["has_steps"]
    group = page("steps", id=job.id)["steps"][1]["group"]
    children, after = [], ""
    while after is not None:
        found = page("children", group=group["id"], after=after)
        assert len(found["children"]) <= 25
        children, after = children + found["children"], found["next"]
    assert [child["state"] for child in children] == ["succeeded"] * 40 + ["queued"] * 20
    assert len({child["id"] for child in children}) == 60
    assert "cannot go on after" in page("children", group=group["id"], after="x", status=400)["error"]
    monkeypatch.setattr(steps, "_MOST_SEARCHED", 30)
    assert f'20 of its 60 children "parts". One is {children[40]["id"]}' in page("job", id=job.url_id)["why"]


def test_the_page_reads_steps_in_their_order_and_leaves_out_long_results(app, page):
    @app.task
    def turns() -> None:
        for n in range(60):
            leveret.current_job().step(f"turn {n}", lambda n: "x" * 900_000 if 50 < n < 56 else n, n)

    job = turns.send()
    work(app)
    last = page("steps", id=job.id)
    assert (last["before"], last["total"]) == (10, 60)
    assert [step["name"] for step in last["steps"]] == [f"turn {n}" for n in range(10, 60)]
    assert [step.get("result", step.get("bytes")) for step in last["steps"][40:42]] == ["50", 900_002]
    assert page("steps", id=job.id, before=0)["steps"][0]["result"] == "0"
    assert "must be a number" in page("steps", id=job.id, before="-1", status=400)["error"]


def test_the_page_hides_values_in_steps_and_in_the_keys_of_limits(app, book, ask, page):
    parent, done = book.send([-1], CANARY), book.send([], CANARY)
    _, limited = ask.send_many([(CANARY * 20,)] * 2)
    work(app)
    questions = [("steps", {"id": parent.id}), ("steps", {"id": done.id}), ("job", {"id": limited.id}), ("limits", {})]
    for name, query in questions:
        assert CANARY in json.dumps(page(name, **query))
        hidden = json.dumps(page(name, hide=("password", "user", "token"), **query))
        assert CANARY not in hidden
        assert "t0ken" not in hidden
    cover, parts = page("steps", hide=("password", "user", "token"), id=parent.id)["steps"]
    assert (cover["name"], parts["name"]) == ("cover (hidden)", "parts")
    assert cover["result"] == '{"title": "<b>(hidden)</b>", "token": "(hidden)"}'


@pytest.mark.parametrize("end", ["raise", "reject", "return"])
@pytest.mark.parametrize("source", ["told", "step", "result", "failure"])
def test_the_page_hides_what_a_job_has_learned_from_steps_and_children(app, page, source, end):
    @app.task(max_retries=0)
    def log_in(password: str, works: bool) -> dict[str, str]:  # noqa: FBT001
        if not works:
            raise ValueError(f"refused {password}")
        return {"token": password}

    def learn(job):
        if source == "told":
            return job.receive("token")
        if source == "step":
            return job.step("log in", lambda: {"token": CANARY})["token"]
        (child,) = job.start("log in", [log_in.args(CANARY, source == "result")]).ends()
        return child.failure.message if child.failure else child.result["token"]

    @app.task(max_retries=0)
    def connect() -> str:
        job = leveret.current_job()
        address = job.step("address", "/export?key={}".format, learn(job))
        if end == "return":
            return address
        raise (leveret.Reject if end == "reject" else OSError)(f"401 for {address}")

    job = connect.send()
    job.tell("token", CANARY if source == "told" else "unused")
    until(lambda: (work(app), job.state() in {"dead", "succeeded"})[1], "the job has finished")
    hide = ("password", "token")
    for name in ("job", "steps"):
        assert CANARY in json.dumps(page(name, id=job.id))
        shown = json.dumps(page(name, hide=hide, id=job.id))
        assert CANARY not in shown
        assert "/export?key=(hidden)" in shown or (source, name) == ("failure", "job")
    for name in ("jobs", "causes"):
        assert CANARY not in json.dumps(page(name, hide=hide))
    assert page("jobs", hide=hide, error=CANARY[:10])["jobs"] == []


def test_a_replay_warns_of_children_whose_parent_has_gone_on(app, url, capsys):
    book = app.task(name="book", max_retries=0)(lambda: 1 / 0)

    @app.task
    def trip(end: str):
        with contextlib.suppress(() if end == "dead" else leveret.JobFailed):
            leveret.current_job().call("book", book.args())
        if end == "parked":
            leveret.current_job().receive("never")

    jobs = {end: trip.send(end) for end in ("dead", "succeeded", "parked")}
    until(lambda: (work(app), all(job.state() == end for end, job in jobs.items()))[1], "the parents have run")
    with pytest.raises(SystemExit):
        main(["dead", "replay", "--queue", "default", "--all", "--yes", "--url", url])
    assert "for 2 of these jobs, the parent has gone on" in capsys.readouterr().err


def test_a_job_with_a_chosen_id_keeps_the_time_of_its_send_when_it_is_parked(app, cli):
    @app.task
    def waits():
        leveret.current_job().receive("go")

    waits.options(id="order-1").send()
    sent = round(app.find_job("order-1").sent.timestamp() * 1000)
    app.worker().run_until_idle()
    shown, (listed,) = cli("jobs", "show", "order-1", "--json")["job"], cli("jobs", "list", "--json")["jobs"]
    assert (shown["state"], shown["time"], listed["time"]) == ("parked", sent, sent)


def test_a_usage_error_names_the_help_of_its_subcommand(cli):
    assert cli("dead", "replay", expect=2).endswith("See leveret dead replay --help\n")
