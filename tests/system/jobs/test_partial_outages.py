"""RabbitMQ with one broken part: a sender's reply queue, or one worker's way to the store or to RabbitMQ."""

import uuid
from collections import Counter
from contextlib import contextmanager
from urllib.parse import quote, urlsplit

import leveret
import pika
import pytest
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess
from support.redis_server import RedisServer
from support.store_site import open_site

pytestmark = pytest.mark.long("has a virtual host and a store of its own, and starts workers")

SLOW = pytest.mark.nightly("waits for timeouts")


@pytest.fixture(params=["sql", "redis"])
def site(request, node, tmp_path):
    if request.param == "redis":
        with RedisServer() as redis, open_site(node, redis.url, tmp_path, "holding") as made:
            yield made
    else:
        with open_site(node, request.getfixturevalue("postgres").new_url(), tmp_path, "holding") as made:
            yield made


@contextmanager
def proxied(site, part):
    """Yield a proxy in front of the store or the broker, and the site's URL through it."""
    urls = {"broker": site.host.url, "store": site.store}
    port = urlsplit(urls[part]).port
    with ProxyProcess(port) as proxy:
        urls[part] = urls[part].replace(f":{port}", f":{proxy.port}")
        yield proxy, f"{urls['broker']}?results={quote(urls['store'], safe='')}"


def cut(proxy):
    for command in "refuse", "reset", "pass":
        proxy.tell(command)


def send_with_replies_to(site, queue, count, arguments=None):
    site.send("child", 0)
    with site.host.channel() as channel:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.confirm_delivery()
        for n in range(count):
            properties = pika.BasicProperties(reply_to=queue, message_id=uuid.uuid4().hex)
            channel.basic_publish("", "default", f'{{"task":"child","args":[{n + 2}],"retry_count":0}}', properties)


@pytest.mark.parametrize("site", ["redis"], indirect=True)
@pytest.mark.parametrize(("queue", "has_store"), [("leveret.reply.a", True), ("leveret.reply.a", False), ("b", True)])
def test_a_reply_queue_that_refuses_holds_up_no_job_and_gets_its_results_later(site, queue, has_store):
    send_with_replies_to(site, queue, 100, {"x-max-length": 20, "x-overflow": "reject-publish"})
    other = site.send("child", 1000)
    with site.worker(url=site.url if has_store else site.host.url), site.host.channel() as channel:
        assert other.result(PATIENCE) == 1000
        results = set()
        channel.basic_consume(queue, lambda *got: got[2].type and results.add(got[3]), auto_ack=True)
        until(lambda: channel.connection.sleep(0.05) or len(results) == 100, "all results have come")


@SLOW
@pytest.mark.parametrize("site", ["redis"], indirect=True)
@pytest.mark.parametrize("has_store", [True, False])
def test_a_reply_queue_that_is_silent_holds_up_no_job(site, node, has_store):
    send_with_replies_to(site, "leveret.reply.a", 1500)
    name = f'rabbit_misc:r(<<"{site.host.name}">>, queue, <<"leveret.reply.a">>)'
    process = f"amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({name})))"
    node.ctl("eval", f"sys:suspend({process}).")
    other = site.send("child", 1)
    with site.worker(url=site.url if has_store else site.host.url):
        try:
            assert other.result(PATIENCE) == 1
        finally:
            node.ctl("eval", f"sys:resume({process}).")
        until(lambda: site.at_rabbitmq("leveret.reply.a") >= 1500, "all results have come")


@pytest.mark.parametrize("site", ["sql", pytest.param("redis", marks=SLOW)], indirect=True)
def test_a_worker_without_its_store_returns_unstarted_jobs_once_another_has_a_store(site):
    hold = site.app.task(name="hold")(lambda _n, _file: 0)
    with proxied(site, "store") as (proxy, url), site.worker(url=url) as lonely:
        batch = list(hold.send_many([(0, "."), (1, "go"), (2, "go"), (3, "."), (4, ".")]))
        until(lambda: len(site.notes()) == 3, "both threads are busy")
        others = [*batch[3:], hold.send(5, "."), hold.options(max_crashes=1).send(6, ".")]
        until(lambda: site.at_rabbitmq("default") == 0, "the worker has all jobs")
        cut(proxy)
        with site.worker() as healthy:
            lonely.wait_log("queue_yielded")
            others += [hold.send(n, ".") for n in range(7, 20)]
            assert [job.result(PATIENCE) for job in others] == list(range(3, 20))
            healthy.stop()
        (site.folder / "go").touch()
        last = hold.send(20, ".")
        until(lambda: "hold 20" in site.notes(), "without another worker, new jobs start")
        proxy.tell("accept")
        assert [job.result(PATIENCE) for job in (*batch[:3], last)] == [0, 1, 2, 20]
    assert set(Counter(site.notes()).values()) == {1}


@SLOW
def test_jobs_whose_answer_from_the_store_was_lost_run_once_in_another_worker(site):
    hold = site.app.task(name="hold")(lambda _n, _file: 0)
    with proxied(site, "store") as (proxy, url), site.worker(url=url) as lonely:
        hold.send(0, ".").result(PATIENCE)
        proxy.tell("blackhole down")
        jobs = [hold.options(max_crashes=1).send(n, ".") for n in (1, 2, 3)]
        jobs += [site.send("export", 4)] if "postgresql" in site.store else []
        batch = list(hold.send_many([(10, "."), (11, "go"), (12, "go"), (13, ".")]))
        until(lambda: "hold 12" in site.notes(), "the threads have gone on to the batch")
        cut(proxy)
        with site.worker():
            lonely.wait_log("queue_yielded")
            assert [job.result(PATIENCE) for job in jobs] == list(range(1, len(jobs) + 1))
            assert batch[3].result(PATIENCE) == 13
            (site.folder / "go").touch()
            proxy.tell("accept")
            assert [job.result(PATIENCE) for job in batch] == [10, 11, 12, 13]
    assert set(Counter(site.notes()).values()) == {1}


@pytest.mark.parametrize("site", ["sql"], indirect=True)
@pytest.mark.parametrize("how", ["refused", pytest.param("silent", marks=SLOW)])
def test_a_worker_without_rabbitmq_returns_the_unstarted_jobs_of_the_store(site, how):
    hold = site.app.task(name="hold")(lambda _n, _file: 0)
    stored = hold.options(delay=0.1)
    with proxied(site, "broker") as (proxy, url), site.worker(url=url), leveret.App(site.store) as store:
        hold.send(0, ".").result(PATIENCE)
        batch = list(stored.send_many([(1, "go"), (2, "go"), (3, ".")]))
        until(lambda: len(site.notes()) == 3, "both threads are busy")
        others = [batch[2], stored.send(4, "."), stored.options(max_crashes=1).send(5, ".")]
        until(lambda: all(q.ready + q.delayed == 0 for q in store.queues()), "the worker has all jobs")
        cut(proxy) if how == "refused" else proxy.tell("blackhole both")
        with site.worker():
            assert [job.result(PATIENCE) for job in others] == [3, 4, 5]
            (site.folder / "go").touch()
            assert [job.result(PATIENCE) for job in batch[:2]] == [1, 2]
        for command in "reset", "pass", "accept":
            proxy.tell(command)
    assert set(Counter(site.notes()).values()) == {1}


@pytest.mark.parametrize("site", ["redis"], indirect=True)
def test_a_job_is_listed_as_dead_although_its_worker_was_killed_before_rabbitmq_had_the_record(site):
    with proxied(site, "broker") as (proxy, url), site.worker(url=url) as worker:
        job = site.send("hold", -1, "go")
        until(site.notes, "the job runs")
        proxy.tell("blackhole up")
        (site.folder / "go").touch()
        with pytest.raises(leveret.JobDead):
            job.result(PATIENCE)
        worker.kill()
        proxy.tell("reset")
    until(lambda: site.count("dead") == 1, "the job is counted")
    assert [each.id for each in site.app.jobs(state="dead")] == [job.id]
    site.burst()
    assert [each.id for each in site.app.jobs(state="dead")] == [job.id]
    assert site.client.fetch_results([f"dying\tvirtual host {site.host.name}\tdefault.dead"]) == []


@pytest.mark.parametrize("site", ["redis"], indirect=True)
def test_a_send_that_ends_before_the_delay_queues_exist_names_them(site):
    with proxied(site, "broker") as (proxy, url), leveret.App(url, publish_deadline=2) as app:
        until(lambda: is_sent(app), "the sender is connected, and has its queue")
        proxy.tell("blackhole down")
        with pytest.raises(leveret.BrokerUnavailable, match=r"not yet created the queues leveret\.delay.*was not sent"):
            app.send_task("child", (1,), delay=60)
        proxy.tell("reset")
        proxy.tell("pass")


def is_sent(app):
    try:
        app.send_task("child", (0,))
    except leveret.BrokerUnavailable, leveret.PublishUnknown:
        return False
    return True
