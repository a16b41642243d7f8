"""Results and records go at their own time or at the cap, and `erase` finds whatever is still stored of a job."""

import json
import logging
import uuid
from contextlib import ExitStack

import leveret
import pytest
from leveret._admin.jobs.result_cap import read_cap, set_cap
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of
from leveret.cli import doctor
from support.database import run_sql
from support.processes import PATIENCE, until
from support.processes import leveret as command
from support.redis_server import RedisServer

pytestmark = pytest.mark.more

AT_NIGHT = pytest.mark.nightly("the store has the same code as the broker")
SQL = ["sqlite", "postgresql", *(pytest.param(f"rabbitmq with {s}", marks=AT_NIGHT) for s in ("sqlite", "postgresql"))]
STORED = [*SQL, "rabbitmq with redis"]
YEAR = 365 * 86_400
MIB = 1 << 20


class Site:
    def __init__(self, stack, url, results):
        self.stack, self.url, self.results, self.store = stack, url, results, results or url
        self.queue = f"kept-{uuid.uuid4().hex[:12]}"
        self.app = self.open(YEAR)
        self.client = connection_of(self.app).client()
        self.echo, self.export, self.flow = (self.app.tasks[name] for name in ("echo", "export", "flow"))

    def open(self, keep_finished):
        app = self.stack.enter_context(leveret.App(self.url, results=self.results, keep_finished=keep_finished))

        @app.task(name="echo", queue=self.queue)
        def echo(text: str) -> str:
            return text.upper()

        @app.task(name="export", queue=self.queue)
        def export(_name: str, size: int) -> str:
            return "x" * size

        @app.task(name="flow", queue=self.queue)
        def flow(text: str) -> None:
            leveret.current_job().step("shout", text.upper)

        return app

    def stored(self, job):
        """Return the results and records of a job's first message."""
        message = job.id.rpartition("/")[0] or job.id
        return b"".join(chunk[3] for chunk in self.client.fetch_results([message, f"record\t{message}"]))

    def waits_for(self, condition, what):
        """Wait, and spare PostgreSQL's workers the pause between two cleanings."""

        def is_met():
            if self.store.startswith("postgres"):
                run_sql(self.store, "UPDATE cleaning SET time = 0")
                run_sql(self.store, "SELECT v1_clean(?, true)", 1 << 40)
            return condition()

        until(is_met, what)


@pytest.fixture
def site(setup, url_on):
    broker, _, store = setup.partition(" with ")
    with ExitStack() as stack:
        results = stack.enter_context(RedisServer()).url if store == "redis" else url_on(store) if store else None
        yield Site(stack, url_on(broker), results)


@pytest.mark.parametrize("setup", STORED)
def test_a_record_goes_at_its_time_behind_one_that_stays_for_a_year(site):
    with site.app.worker():
        (earlier := site.echo.send("earlier")).result(PATIENCE)
    with site.open(1).worker():
        (later := site.echo.send("later")).result(PATIENCE)
        site.waits_for(lambda: b"later" not in site.stored(later), "the arguments are gone")
    assert b"LATER" in site.stored(later)
    assert b"earlier" in site.stored(earlier)
    if not site.store.startswith("redis"):
        assert run_sql(site.store, "SELECT count(*) FROM result WHERE reply = 'leveret.records'") == [(1,)]


@pytest.mark.nightly("waits 5 s for the next check")
@pytest.mark.parametrize("setup", ["sqlite"])
def test_a_file_that_lacks_the_index_still_loses_what_has_expired(site):
    with site.app.worker():
        (earlier := site.echo.send("earlier")).result(PATIENCE)
        (later := site.echo.send("later")).result(PATIENCE)
        run_sql(site.store, "DROP INDEX result_by_expires")
        run_sql(site.store, "UPDATE result SET expires = 1 WHERE id LIKE ?", f"%{later.id[:-2]}")
        until(lambda: not site.stored(later), "the result is gone")
    assert b"EARLIER" in site.stored(earlier)


@pytest.mark.parametrize("setup", ["postgresql"])
def test_what_has_expired_while_no_worker_runs_can_be_erased(site):
    job = site.echo.send("ann@example.com")
    with site.open(YEAR) as other:
        other.worker().run_until_idle(PATIENCE)
    run_sql(site.store, "UPDATE result SET expires = 1")
    assert site.app.erase(contains="ann@example.com") == 1
    assert b"example" not in b"".join(data for (data,) in run_sql(site.store, "SELECT data FROM result")).lower()
    assert job.state() == "unknown"


@pytest.mark.parametrize("setup", STORED)
def test_the_arguments_of_an_earlier_job_with_the_same_id_can_be_erased(site):
    with site.app.worker():
        for name in ("ann", "bob"):
            (job := site.echo.options(id="invoice").send(f"{name}@example.com")).result(PATIENCE)
    assert site.app.erase(contains="ann@") == (0 if site.store.startswith("redis") else 1)
    assert b"ann@" not in site.stored(job).lower()
    assert site.app.find_job("invoice")[3:5] == ("succeeded", ("bob@example.com",))
    if not site.results:
        site.echo.options(id="invoice").send("cy@example.com")
        assert site.app.erase(contains="bob@") == 1
        assert b"bob@" not in site.stored(job).lower()
        assert site.app.find_job("invoice")[3:5] == ("queued", ("cy@example.com",))


@pytest.mark.parametrize("setup", SQL)
def test_a_record_that_has_outlasted_its_result_can_be_erased(site):
    with site.app.worker():
        jobs = site.echo.send_many([("ann@example.com",), ("bob@example.com",)])
        list(jobs.results(PATIENCE))
    run_sql(site.store, "DELETE FROM result WHERE reply <> 'leveret.records'")
    assert site.app.erase(contains="ann@", state="cancelled") == 0
    assert site.app.erase(contains="ann@") == 1
    assert b"ann@" not in site.stored(jobs[0])
    assert b"bob@" in site.stored(jobs[1])


@pytest.mark.parametrize("setup", SQL)
def test_the_cap_drops_the_oldest_jobs_whole_and_says_so(site, caplog):
    url = site.app.url if "results=" in site.app.url or not site.results else f"{site.url}?results={site.results}"

    def metrics():
        return {name: rows[0][2] for name, _, _, rows in Reader(site.client).read([]) if "_results_" in name}

    with caplog.at_level(logging.WARNING), site.app.worker():
        (flow := site.flow.send("ann@example.com")).result(PATIENCE)
        assert metrics() == {"leveret_results_cap_bytes": 1 << 30, "leveret_results_dropped_bytes": 0}
        command("retention", "--cap", "1MiB", "--url", url, "--yes")
        exports = []
        for n in range(6):
            exports.append(site.export.send(f"export {n}", 300_000))
            exports[-1].result(PATIENCE)
        (late := site.echo.send("bob@example.com")).result(PATIENCE)
        until(lambda: "leveret retention --cap" in caplog.text, "the worker warns")
        site.waits_for(lambda: not site.stored(exports[2]), "the cap is kept")
        site.waits_for(lambda: not run_sql(site.store, "SELECT 1 FROM entry"), "the steps are gone")
    assert [bool(site.stored(job)) for job in (flow, *exports)] == [False] * 4 + [True] * 3
    assert [job.args[0] for job in site.app.jobs(contains="export ")] == ["export 5", "export 4", "export 3"]
    assert site.app.erase(contains="bob@example.com") == 1
    assert b"bob" not in site.stored(late).lower()

    shown = json.loads(command("retention", "--url", url, "--json").stdout)
    assert 900_000 < shown["dropped_bytes"] < 910_000
    assert metrics() == {"leveret_results_cap_bytes": MIB, "leveret_results_dropped_bytes": shown["dropped_bytes"]}
    status, text = doctor.retention.status(url)
    assert (status, "0.9 MiB were dropped before their time" in text) == ("warning", True)
    command("retention", "--cap", "2GiB", "--url", url)
    assert doctor.retention.status(url) == ("ok", "results and records of finished jobs may have 2,048 MiB")


def stored_bytes(site):
    return run_sql(site.store, "SELECT sum(length(data)) FROM result")[0][0]


@pytest.mark.parametrize("setup", SQL)
def test_at_the_cap_large_arguments_go_before_any_result_and_erase_says_so(site, caplog):
    url = f"{site.url}?results={site.results}" if site.results else site.url
    set_cap(site.client, MIB)
    headers = {"odd": 'é€😀 \\" \\\\303 \n"args":\\'}
    texts = [f'customer {n}. \0\\"é' + "x" * 100_000 for n in range(30)]
    with site.app.worker():
        jobs = []
        for n, text in enumerate(texts):
            jobs.append(site.export.options(headers=headers, id=None if n else "chosen").send(text, size=n))
            jobs[-1].result(PATIENCE)
        site.waits_for(lambda: stored_bytes(site) <= MIB, "the cap is kept")
    assert [site.app.job(job.id).state() for job in jobs] == ["succeeded"] * 30
    assert [site.app.job(job.id).result(PATIENCE) for job in jobs] == ["x" * n for n in range(30)]
    found = [site.app.find_job(job.id) for job in jobs]
    assert [job.args[0] for job in found] == ["…"] * 20 + texts[20:]
    assert [(job.task, job.headers) for job in found] == [("export", headers)] * 30
    assert 2_000_000 - 2000 < read_cap(site.client).dropped_bytes < 2_000_000 + 2000

    assert site.app.erase(contains="customer 3.", task="echo") == 0
    assert "could not search" not in caplog.text
    assert site.app.erase(contains="customer 29.") == 1
    assert "could not search 20 finished jobs" in caplog.text
    said = command("jobs", "erase", "--contains", "customer 3.", "--url", url, "--yes").stdout
    command(*said.partition("that age: leveret ")[2].splitlines()[0].split(), "--url", url, "--yes")
    assert {site.app.job(job.id).state() for job in jobs[:20]} == {"unknown"}
    caplog.clear()
    site.app.erase(contains="customer 3.")
    assert "could not search" not in caplog.text


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_jobs_go_whole_once_arguments_have_only_half_the_cap(site):
    set_cap(site.client, MIB)
    with site.app.worker():
        jobs = []
        for _ in range(10):
            batch = site.export.send_many([("x" * 20_000, 10_000)] * 10)
            list(batch.results(PATIENCE))
            jobs += batch
        site.waits_for(lambda: stored_bytes(site) <= MIB, "the cap is kept")
    found = [site.app.find_job(job.id) for job in jobs if site.app.job(job.id).state() == "succeeded"]
    assert 40 <= len(found) <= 60  # 34 with all their arguments
    assert 20 <= sum(job.args[0] != "…" for job in found) <= 30
    assert found[-1].args == ("x" * 20_000, 10_000)


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_large_arguments_are_found_behind_more_records_than_one_step_reads(site):
    with site.app.worker():
        jobs = [site.export.send("x" * 300_000, 1) for _ in range(4)]
        assert [job.result(PATIENCE) for job in jobs] == ["x"] * 4
        run_sql(
            site.store,
            "WITH RECURSIVE every (k) AS (VALUES (1) UNION ALL SELECT k + 1 FROM every WHERE k < 21000) "
            "INSERT INTO result (n, reply, id, first_line, last_line, expires, data) "
            "SELECT 1000000000 + k, 'leveret.records', 'record\tother', 1, 1, 9000000000000, ? FROM every",
            b"",
        )
        set_cap(site.client, MIB)
        site.waits_for(lambda: site.echo.send("").result(PATIENCE) or stored_bytes(site) <= MIB, "the cap is kept")
    assert [site.app.job(job.id).state() for job in jobs] == ["succeeded"] * 4


@pytest.mark.parametrize("setup", ["postgresql"])
def test_whole_jobs_may_go_when_arguments_come_too_fast(site):
    for _ in range(12):
        site.export.send("x" * 1_000_000, 1)
    site.app.worker().run_until_idle(PATIENCE)
    jobs_stay = "SELECT more FROM drop_arguments(?, 1 << 20, 1 << 30)"
    assert [run_sql(site.store, jobs_stay, total) for total in (12_000_000, 2 << 30)] == [[(True,)], [(False,)]]


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_the_cap_leaves_the_newest_of_the_jobs_that_share_an_id(site):
    with site.app.worker():
        for n in range(14):
            (job := site.export.options(id="report").send(f"run {n}.", 300_000)).result(PATIENCE)
        set_cap(site.client, MIB)
        site.echo.send("another").result(PATIENCE)
        site.waits_for(lambda: len(site.stored(job)) < MIB, "the cap is kept")
    assert [n for n in range(14) if f"run {n}.".encode() in site.stored(job)] in ([10, 11, 12, 13], [11, 12, 13])
    assert site.app.find_job("report")[3:5] == ("succeeded", ("run 13.", 300_000))


@pytest.mark.parametrize("setup", ["sqlite"])
def test_a_cap_is_checked_and_lowered_only_after_a_question(site):
    for wrong in ("10", "0", "much", "1001GiB"):
        assert "is not a size from 1MiB" in command("retention", "--cap", wrong, "--url", site.url, expect=2).stderr
    assert "add --yes" in command("retention", "--cap", "5MiB", "--url", site.url, expect=2).stderr
    assert read_cap(site.client) == (1 << 30, 0, None)
    assert "retention" in [check["check"] for check in doctor.examine(site.url).found]
