"""A result whose job has no record cannot be searched. `erase` says so, and can still remove it."""
# ruff: noqa: F811 - a fixture of another module

import leveret
import pytest
from support.processes import PATIENCE
from support.processes import leveret as command
from system.jobs.test_retention import SQL, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.more


@pytest.mark.parametrize("setup", SQL)
@pytest.mark.parametrize("keep_finished", [0, 1])
def test_erase_counts_results_without_records_and_its_advice_removes_them(site, keep_finished, caplog):
    site.echo.send("recorded")
    site.app.worker().run_until_idle(PATIENCE)
    assert (site.app.erase(task="echo"), "erase" in caplog.text) == (1, False)
    jobs = [*site.echo.send_many([("acme",)] * 3), site.echo.options(id="chosen").send("acme")]
    with site.open(keep_finished).worker():
        assert [job.result(PATIENCE) for job in jobs] == ["ACME"] * 4
        site.waits_for(lambda: not any(b"acme" in site.stored(job) for job in jobs), "the records expire")
    waiting = site.echo.options(id="waiting").send("other")
    site.app.erase(jobs[1].id)
    assert (site.app.erase(state="dead"), "erase" in caplog.text) == (0, False)
    for given in ({"task": "echo"}, {"contains": "acme"}, {"queue": site.queue, "state": "succeeded"}):
        caplog.clear()
        assert site.app.erase(**given) == 0
        assert "could not search 3 results without a record" in caplog.text
    words = "--yes", "--url", site.url + (f"?results={site.results}" if site.results else "")
    advice = command("jobs", "erase", "--task", "echo", *words).stdout.splitlines()
    advice = next(line for line in advice if "without a record" in line).rpartition(": leveret ")[2]
    assert command(*advice.split(), *words).stdout == "erased 3 jobs\n"
    assert not any(b"ACME" in site.stored(job) for job in jobs)
    assert waiting.state() in {"queued", "pending"}


@pytest.mark.parametrize("setup", SQL)
def test_erase_counts_and_removes_the_steps_of_finished_jobs_without_results(site, caplog):
    app = site.open(0)

    @app.task(name="quiet", queue=site.queue, ignore_result=True)
    def quiet(text: str, seconds: int) -> None:
        leveret.current_job().step("shout", text.upper)
        leveret.current_job().sleep("rest", seconds)

    quiet.send("acme", 0)
    cancelled, waiting = quiet.send("acme", 3600), quiet.send("other", 3600)
    app.worker().run_until_idle(PATIENCE)
    cancelled.cancel()
    app.worker().run_until_idle(PATIENCE)
    assert app.erase(contains="acme") == 0
    assert "could not search the steps of 2 jobs without a record" in caplog.text
    assert "erase --state cancelled --state succeeded" in caplog.text
    assert [app.erase(state=state) for state in ("cancelled", "succeeded")] == [1, 1]
    assert [gate.job for gate in site.client.read_gates(prefix="job ")] == [waiting.id]


@pytest.mark.nightly("makes 5,001 commits")
@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_they_are_found_behind_more_results_than_one_page_reads(site):
    forgetful = site.open(0)
    site.echo.send("first")
    forgetful.worker().run_until_idle(PATIENCE)
    for number in range(5001):
        site.client.keep_record(f"other-{number}", 1, b"{}\n")
    site.echo.send("last")
    forgetful.worker().run_until_idle(PATIENCE)
    assert site.app.erase(state="succeeded") == 2


@pytest.mark.parametrize("setup", ["memory", "rabbitmq with redis"])
def test_a_store_that_cannot_find_them_gets_a_general_warning(site, caplog):
    assert site.open(0).erase(task="echo") == 0
    assert "could not search for results without a record" in caplog.text
