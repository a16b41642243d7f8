"""An erase cannot search RabbitMQ's queues, so the cancelled jobs there must not bring their arguments back."""

import pytest
from support.processes import PATIENCE, until
from support.store_site import open_site

pytestmark = pytest.mark.long("has a virtual host and a store of its own, and starts workers")


@pytest.fixture
def site(node, postgres, tmp_path):
    with open_site(node, postgres.new_url(), tmp_path, "holding") as made:
        yield made


def test_jobs_that_were_cancelled_before_an_erase_are_recorded_without_their_arguments(site):
    hold = site.app.task(name="hold")(lambda _n, _file: 0)
    other, shared = hold.send_many([(1, "."), (2, "ann@example.com")])
    single = hold.options(headers={"user": "ann@example.com"}).send(3, "ann@example.com")
    chosen = site.send("hold", 4, _file="ann@example.com", chosen="order-17")
    erased = [shared, single, chosen, site.send("export", "ann@example.com")]
    later = hold.send(5, "bob@example.com")
    for job in erased:
        job.cancel()
    assert site.app.erase(contains="ann@example.com") == 0
    until(lambda: site.at_rabbitmq("default") >= 5, "all jobs are still queued")
    later.cancel()
    site.burst()

    assert site.client.read_records("ann@example.com", "")[0] == []
    cancelled = {job.id: job.args for job in site.app.jobs(state="cancelled")}
    assert cancelled == {later.id: (5, "bob@example.com")} | {job.id: ("…",) for job in erased}
    assert site.app.find_job(other.id).args == (1, ".")
    assert site.app.erase(contains="ann@example.com") == 0


def test_a_job_that_ran_during_the_erase_keeps_the_arguments_by_which_the_next_erase_finds_its_result(site):
    hold = site.app.task(name="hold")(lambda _n, _file: 0)
    first, shared = hold.send_many([(1, "go"), (2, "ann@example.com")])
    single = hold.send(3, "ann@example.com")
    with site.worker("--threads", "3") as worker:
        until(lambda: len(site.notes()) == 3, "the jobs run")
        shared.cancel(), single.cancel()
        assert site.app.erase(contains="ann@example.com") == 0
        site.app.pause("default")
        worker.wait_log("queue_paused")  # so it knows of the erase too
        (site.folder / "go").touch()
        first.result(PATIENCE)
        (site.folder / "ann@example.com").touch()
        assert [shared.result(PATIENCE), single.result(PATIENCE)] == [2, 3]
    assert site.app.erase(contains="ann@example.com") == 2
