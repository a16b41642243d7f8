"""RabbitMQ carries a job once: what goes on after its first delivery is in the SQL store."""

from __future__ import annotations

import json
from urllib.parse import urlsplit

import leveret
import pytest
from support.ports import free_port
from support.processes import PATIENCE, until
from support.processes import leveret as command
from support.proxy import ProxyProcess
from support.store_site import create_without_owner, open_site

pytestmark = pytest.mark.long("has a virtual host and a store of its own, and starts workers")

NEXT_WEEK = 7 * 86400


@pytest.fixture(params=["sqlite", "postgresql"])
def store(request, tmp_path):
    return f"sqlite:///{tmp_path}/s.db" if request.param == "sqlite" else request.getfixturevalue("postgres").new_url()


@pytest.fixture
def site(node, store, tmp_path):
    with open_site(node, store, tmp_path) as made:
        yield made


def die(site):
    """Let a job fail twice. Return where it is then."""
    job = site.send("child", -1)
    site.burst()
    assert [each.id for each in site.app.jobs(state="dead")] == [job.id]
    with site.host.client() as plain:
        return "RabbitMQ" if plain.stats("default")[0]["dead"] else "store"


def queued_in_store(site):
    job = site.app.send_task("child", [2], queue="default", delay=NEXT_WEEK)
    command("jobs", "run-now", job.id, "--url", site.url)
    return job


def store_check(site):
    said = command("doctor", "--url", site.url, "--management", f"http://127.0.0.1:{free_port()}", "--json").stdout
    return next(each for each in json.loads(said)["checks"] if each["check"] == "store")


@pytest.mark.each_broker_in_ci
def test_a_scheduled_job_is_listed_counted_cancelled_and_run_early(site):
    early, cancelled = (site.app.send_task("child", [n], queue="default", delay=NEXT_WEEK) for n in (2, 3))
    assert (early.state(), site.app.queues()[0].delayed_jobs) == ("scheduled", 2)
    assert {job.id for job in site.app.jobs(state="scheduled")} == {early.id, cancelled.id}
    assert cancelled.cancel()
    command("jobs", "run-now", early.id, "--url", site.url)
    site.burst()
    assert (early.result(0), cancelled.state(), site.app.queues()[0].delayed_jobs) == (2, "cancelled", 0)


@pytest.mark.each_broker_in_ci
def test_a_dead_job_and_its_replay_never_go_back_to_rabbitmq(site):
    assert die(site) == "store"
    (site.folder / "repaired").touch()
    assert site.client.replay("default", [], all=True) == 1
    assert (site.at_rabbitmq("default"), site.count("ready")) == (0, 1)
    assert [job.state for job in site.app.jobs(task="child")] == ["queued"]
    with pytest.raises(leveret.Unsupported, match="does not show them"):
        list(site.app.jobs(state="queued"))
    assert site.burst()["succeeded"] == 1


def test_due_jobs_are_counted_and_a_worker_without_the_store_is_named(site):
    site.app.queues()  # connecting must not take the whole delay
    job = site.app.send_task("child", [2], queue="default", delay=2)
    without_store = leveret.App(site.host.url)
    without_store.task(name="child")(lambda n: n)
    with without_store, without_store.worker():
        until(lambda: job.state() == "queued" and site.app.workers(), "the job is due")
        assert (site.app.queues()[0].ready, [each.id for each in site.app.jobs()]) == (1, [job.id])
        assert "add results=" in command("jobs", "why", job.id, "--url", site.url).stdout
        assert "add results=" in store_check(site)["detail"]


def test_another_program_sees_the_progress_of_a_job_from_rabbitmq(site):
    with site.worker(), leveret.App(site.url) as other:
        job = site.send("halfway")
        until(lambda: other.job(job.id).progress(), "the other program sees it")
        (site.folder / "go").touch()


@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_killed_workers_report_does_not_keep_a_job_without_a_result_running(site):
    job = site.app.send_task("halfway", queue="default", ignore_result=True)
    with site.worker() as killed:
        until(lambda: job.state() == "running", "a report names the job")
        killed.kill()
    (site.folder / "go").touch()
    until(lambda: site.burst()["succeeded"], "the job has come back")
    assert job.state() == "pending"


@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_job_without_a_result_is_not_running_until_the_next_report(site):
    job = site.app.send_task("halfway", queue="default", ignore_result=True)
    with site.worker("--threads", "1"):
        until(lambda: job.state() == "running", "a report names the job")
        (site.folder / "go").touch()
        for number in (1, 2):  # the first may end in the same moment
            site.send("child", number).result(PATIENCE)
        assert job.state() == "pending"


@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_job_without_a_result_is_found_wherever_it_waits_in_the_store(site):
    app = leveret.App(site.url)

    @app.task(name="twice", ignore_result=True, backoff=lambda _: NEXT_WEEK)
    def twice():
        leveret.current_job().receive("first")
        leveret.current_job().receive("second")
        raise OSError

    def states():
        return site.app.job(job.id).state(), site.app.find_job(job.id).state

    with app:
        job = twice.send()
        for name in ("first", "second"):
            app.worker().run_until_idle()
            job.tell(name)
            assert states() == ("queued", "queued")
        app.worker().run_until_idle()
        assert states() == ("scheduled", "scheduled")


def test_a_timeout_on_a_paused_queue_does_not_ask_for_another_worker(site):
    site.app.pause("default")
    with site.worker():
        until(site.app.workers, "the worker has reported")
        with pytest.raises(leveret.ResultTimeout, match="leveret jobs why"):
            site.send("child", 1).result(0.1)


def test_an_older_store_keeps_jobs_only_after_setup(node, store, tmp_path):
    create_without_owner(store)
    with open_site(node, store, tmp_path) as site:
        assert die(site) == "RabbitMQ"
        assert "run leveret setup" in store_check(site)["detail"]
        command("setup", site.url, "--yes")
        assert store_check(site)["status"] == "ok"
        (site.folder / "repaired").touch()
        assert site.client.replay("default", [], all=True) == 1
        assert site.burst()["succeeded"] == 1
    (tmp_path / "repaired").unlink()
    with leveret.App(site.url) as site.app:
        assert die(site) == "store"


def test_a_second_virtual_host_leaves_the_jobs_of_the_first_alone_until_it_takes_the_store(site, node):
    job = queued_in_store(site)
    with open_site(node, site.store, site.folder) as second:
        assert second.burst()["succeeded"] == 0
        command("setup", second.url, "--yes")
        assert "--take-store" in store_check(second)["detail"]
        command("setup", second.url, "--yes", "--take-store")
        assert second.burst()["succeeded"] == 1
    assert job.result(PATIENCE) == 2


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_while_the_store_is_down_a_returned_message_waits_and_a_new_one_runs(site):
    site.app.send_task("child", [2], queue="default", ignore_result=True)
    with site.host.channel() as channel:
        taken, _, _ = channel.basic_get("default")
        port = urlsplit(site.store).port
        with ProxyProcess(port) as proxy, site.worker(url=site.url.replace(f"%3A{port}", f"%3A{proxy.port}")):
            proxy.tell("refuse")
            proxy.tell("reset")
            channel.basic_nack(taken.delivery_tag)
            until(lambda: site.at_rabbitmq("default") == 0, "the worker has the returned message")
            site.app.send_task("child", [3], queue="default", ignore_result=True)
            until(site.notes, "the new job runs")
            assert [line.split()[1] for line in site.notes()] == ["3"]
            proxy.tell("accept")
            until(lambda: len(site.notes()) == 2, "the returned job runs")


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_delayed_send_goes_to_rabbitmq_in_time_if_the_store_hangs(site):
    port = urlsplit(site.store).port
    with ProxyProcess(port) as proxy:
        app = leveret.App(site.url.replace(f"%3A{port}", f"%3A{proxy.port}"), publish_deadline=10)
        app.send_task("child", [1], queue="default")
        proxy.tell("blackhole both")
        app.send_task("child", [2], queue="default", delay=1)
        proxy.tell("pass")
        app.close()
    until(lambda: site.at_rabbitmq("default") == 2, "both jobs are in RabbitMQ")


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_timeout_names_a_lost_connection_and_does_not_wait_for_it(site):
    port = urlsplit(site.url).port
    with ProxyProcess(port) as proxy, leveret.App(site.url.replace(f":{port}", f":{proxy.port}", 1)) as app:
        job = app.send_task("child", [1], queue="default")
        proxy.tell("refuse")
        proxy.tell("reset")
        with pytest.raises(leveret.ResultTimeout, match="the connection is lost"):
            job.result(2)
        proxy.tell("accept")
