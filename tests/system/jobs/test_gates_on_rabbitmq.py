"""Steps, children and limits on RabbitMQ, with the gates in the store next to it."""

from __future__ import annotations

import signal
from collections import Counter
from urllib.parse import urlsplit

import leveret
import pytest
from leveret import _core
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess
from support.redis_server import RedisServer
from support.store_site import Site, create_without_owner, open_site
from support.streams import Host

pytestmark = pytest.mark.long("has a virtual host and a store of its own, and starts workers")

PERMITS = "default.with-permit"
OLD = "old:geheim-0123456789abcdef-0123456789"
NEW = "new:geheim-fedcba9876543210-fedcba9876"


@pytest.fixture(params=["sqlite", "postgresql"])
def store(request, tmp_path):
    return f"sqlite:///{tmp_path}/s.db" if request.param == "sqlite" else request.getfixturevalue("postgres").new_url()


@pytest.fixture
def site(request, node, store, tmp_path, monkeypatch):
    monkeypatch.delenv("LEVERET_SIGNING_KEYS", raising=False)
    if getattr(request, "param", "") == "no owner":
        create_without_owner(store)
    with open_site(node, store, tmp_path) as made:
        yield made


without_owner = pytest.mark.parametrize("site", ["no owner"], indirect=True)
with_and_without_owner = pytest.mark.parametrize("site", ["owner", "no owner"], indirect=True)


@pytest.mark.each_broker_in_ci
def test_a_burst_runs_children_with_retries_shards_and_priorities_and_then_their_parents(site):
    added, scattered = site.send("parent", [0, 1, 2]), site.send("scatter", 6)
    site.burst()
    assert (added.result(0), scattered.result(0)) == (3, 115)
    assert site.notes().count("begun") == 1


def test_results_and_progress_of_children_go_to_no_queue_and_a_replay_keeps_their_address(site):
    with site.worker("--log-level", "debug") as worker:
        job = site.send("parent", [5, -2])
        with pytest.raises(leveret.JobDead):
            job.result(PATIENCE)
        [ends] = site.client.read_gates(prefix="ends ")
        trap = ends[0].replace("ends ", "gate:")
        with site.host.channel() as channel:
            channel.queue_declare(trap, durable=True)
        (site.folder / "repaired").touch()
        child = next(line.split()[2] for line in site.notes() if line.startswith("child -2"))
        until(lambda: site.client.replay("default", [child], all=False) == 1, "the child is replayed")
        until(lambda: site.client.read_gates([ends[0]])[0][4] == 0, "no child has failed")
        until(lambda: site.client.replay("default", [job.id], all=False) == 1, "the parent is replayed")
        until(lambda: site.app.job(job.id).state() == "succeeded", "the parent has succeeded")
        worker.stop()
    assert site.at_rabbitmq(trap) == 0
    assert not [line for line in worker.log if "progress_lost" in line]


@pytest.mark.nightly("builds a core with fault points")
@pytest.mark.parametrize(
    ("site", "fault"),
    [("owner", "before_ack:KILL:1"), ("no owner", "before_mark:KILL:1"), ("no owner", "before_ack:KILL:3")],
    indirect=["site"],
)
def test_a_kill_between_store_and_broker_loses_no_child_and_sends_none_twice(site, fault):
    job = site.send("parent", [2, 3, 4])
    with site.worker(fault=fault, banner=False) as killed:
        killed.wait(-signal.SIGKILL)
    with site.worker() as worker:
        assert job.result(PATIENCE) == 9
        until(lambda: site.count("ready") == site.count("parked") == 0, "nothing is left")
        worker.stop()
    assert site.notes().count("begun") == 1
    assert len({line for line in site.notes() if line.startswith("child")}) == 3


@pytest.mark.nightly("builds a core with fault points")
@pytest.mark.parametrize(
    ("site", "fault"),
    [("owner", "before_ack:KILL:1"), ("no owner", "before_mark:KILL:1"), ("no owner", "before_ack:KILL:10")],
    indirect=["site"],
)
def test_a_kill_between_store_and_broker_leaks_no_permit(site, fault):
    jobs = [site.send("export", n) for n in range(8)]
    with site.worker(fault=fault, banner=False) as killed:
        killed.wait(-signal.SIGKILL)
    with site.worker() as worker:
        assert [job.result(PATIENCE) for job in jobs] == list(range(8))
        until(lambda: site.permits() == (0, 0) and site.count("ready", PERMITS) == 0, "all permits are back")
        worker.stop()


@with_and_without_owner
@pytest.mark.parametrize("how", ["returned", "relayed again"])
@pytest.mark.parametrize("task", ["export", "nap"])
def test_a_job_that_has_gone_into_the_store_does_not_run_from_its_old_message(site, task, how):
    site.app.send_task(task, [7], queue="default", ignore_result=True)
    with site.host.channel() as channel:
        taken, properties, body = channel.basic_get("default")
        channel.basic_nack(taken.delivery_tag)
    site.burst()
    before = site.notes()
    assert f"{task} 7" in before
    if how == "relayed again":
        properties.headers = {**(properties.headers or {}), "x-leveret-begun": "1"}
    with site.host.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("", "default", body, properties)
        if how == "returned":
            channel.basic_nack(channel.basic_get("default")[0].delivery_tag)
    site.burst()
    assert (site.notes(), site.at_rabbitmq("default"), site.permits()) == (before, 0, (0, 0))


@pytest.mark.nightly("builds a core with fault points")
@with_and_without_owner
def test_a_job_whose_worker_is_killed_while_parking_it_runs_once_and_with_its_permits(site):
    job = site.send("upload")
    with site.worker(fault="before_ack:KILL:1", banner=False) as killed:
        killed.wait(-signal.SIGKILL)
    with site.worker() as worker:
        until(site.notes, "the job runs")
        until(lambda: site.at_rabbitmq("default") == 0, "the worker has the old message")
        assert site.permits() == (2, 0)
        (site.folder / "go").touch()
        job.result(PATIENCE)
        until(lambda: site.permits() == (0, 0), "all permits are back")
        worker.stop()
    assert site.notes() == ["export 0"]


def test_a_job_that_is_let_out_stays_in_the_store_while_its_queue_is_paused_or_gone(site):
    with site.worker() as worker:
        job = site.parked("approve")
        assert (site.count("parked"), site.count("ready")) == (1, 0)
        site.client.set_facts([("pause/default", b"{}")])
        until(lambda: site.count("consumers") == 0, "the worker has left the queue")
        job.tell("answer", "yes")
        until(lambda: site.count("ready") == 1, "the job is ready")
        assert site.at_rabbitmq("default") == 0
        site.host.delete("default")
        assert site.count("ready") == 1
        site.client.set_facts([("pause/default", None)])
        assert job.result(PATIENCE) == "yes"
        worker.stop()


@pytest.mark.nightly("tests/cpp/transports/store_queues_test.cpp has a broker that refuses")
def test_a_job_goes_on_after_an_outage_of_rabbitmq_during_which_it_was_let_out(site):
    port = urlsplit(site.url).port
    with ProxyProcess(port) as proxy, site.worker(url=site.url.replace(f":{port}", f":{proxy.port}", 1)) as worker:
        job = site.parked("approve")
        proxy.tell("refuse")
        proxy.tell("reset")
        job.tell("answer", "yes")
        worker.wait_log("connection_lost")
        proxy.tell("accept")
        assert job.result(PATIENCE) == "yes"
        worker.stop()


@pytest.mark.parametrize("store", ["postgresql"], indirect=True)
def test_a_job_goes_on_after_an_outage_of_the_store_during_which_it_was_let_out(site):
    port = urlsplit(site.store).port
    with ProxyProcess(port) as proxy, site.worker(url=site.url.replace(f"%3A{port}", f"%3A{proxy.port}")) as worker:
        job = site.parked("approve")
        proxy.tell("refuse")
        proxy.tell("reset")
        job.tell("answer", "yes")
        limited = site.send("export", 1)
        until(lambda: site.at_rabbitmq("default") == 0, "the worker has the limited job")
        proxy.tell("accept")
        assert (job.result(PATIENCE), limited.result(PATIENCE)) == ("yes", 1)
        worker.stop()


@with_and_without_owner
def test_cancelled_jobs_leave_their_gates_and_do_not_start(site):
    with site.worker("--threads", "4") as worker:
        running = [site.send("export", n, held=True) for n in range(3)]
        until(lambda: len(site.notes()) == 3, "all permits are taken")
        parked = [site.parked("approve"), *(site.parked("export", n) for n in range(3, 13))]
        for job in parked:
            assert site.client.cancel([job.id]) == [True]
        until(lambda: site.permits() == (3, 0) and site.count("ready", PERMITS) == 0, "they have left")
        (site.folder / "go").touch()
        assert [job.result(PATIENCE) for job in running] == [0, 1, 2]
        worker.stop()
    site.burst()
    assert {job.state() for job in parked} == {"cancelled"}
    assert Counter(line.split()[0] for line in site.notes()) == {"export": 3, "asked": 1, "begun": 1}
    assert site.permits() == (0, 0)


@without_owner
def test_a_purge_gives_back_the_permits_of_the_jobs_that_it_removes_and_no_others(site):
    with site.worker("--threads", "1", "--prefetch", "1") as worker:
        site.send("export", 0, held=True)
        until(site.notes, "the first job runs")
        for n in range(1, 6):
            site.send("export", n, chosen=f"export-{n}")
        until(lambda: site.permits() == (3, 3) and site.at_rabbitmq(PERMITS) == 2, "two jobs with permits are ready")
        assert site.client.purge(PERMITS) == 5
        assert site.permits() == (1, 0)
        (site.folder / "go").touch()
        again = [site.send("export", 10 * n, chosen=f"export-{n}") for n in (1, 5)]
        assert [job.result(PATIENCE) for job in again] == [10, 50]
        worker.stop()
    assert site.permits() == (0, 0)


@without_owner
def test_a_job_that_rabbitmq_makes_dead_says_that_it_keeps_its_permit(site):
    site.host.set_policy("with-permit$", "message-ttl", 50)
    with site.worker("--threads", "1", "--prefetch", "1"):
        site.send("export", 0, held=True)
        until(site.notes, "the first job runs")
        site.send("export", 1)
        until(lambda: site.count("dead") == 1, "the second job is dead")
    assert "leveret limits release" in str(site.client.dead("default", "", 10))


def test_a_parked_job_is_signed_and_is_dead_if_its_key_was_removed_and_goes_on_after_a_replay(site, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", OLD)
    with leveret.App(site.url) as site.app, site.worker() as worker:
        assert site.send("parent", [1, 2]).result(PATIENCE) == 3
        assert site.send("export", 4).result(PATIENCE) == 4
        job = site.parked("approve")
        worker.stop()
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", NEW)
    site.client.close(PATIENCE)
    site.client = _core.Client(site.url, PATIENCE, 65536)
    with leveret.App(site.url) as app, site.worker() as worker:
        app.job(job.id).tell("answer", "yes")
        with pytest.raises(leveret.JobDead) as dead:
            app.job(job.id).result(PATIENCE)
        assert (dead.value.reason, site.notes().count("asked")) == ("bad_signature", 1)
        until(lambda: site.client.replay("default", [job.id], all=False) == 1, "it is replayed")
        until(lambda: app.job(job.id).state() == "succeeded", "it has succeeded")
        worker.stop()
    assert site.notes().count("begun") == 2  # once for each of two jobs


def test_without_a_store_or_with_redis_a_worker_with_limits_names_the_remedy(node, tmp_path):
    with RedisServer() as redis:
        site = Site(Host(node), redis.url, tmp_path)
        for url in (site.url, site.host.url):
            with site.worker(url=url, banner=False) as worker:
                worker.wait_log("add ?results=postgresql://")
                assert worker.process.wait(PATIENCE) != 0
