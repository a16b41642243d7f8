"""RabbitMQ shows a new queue before it runs, and runs it before it is on the disk."""

import signal
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import leveret
import pika
import pytest
from support.amqp_proxy import AmqpProxy
from support.processes import PATIENCE, Broker, until
from support.rabbitmq_node import ELECT_LEADERS, RabbitNode

pytestmark = pytest.mark.long("holds up the broker, or starts many workers")

CLOSED = "Error on AMQP connection"
CREATING = "leveret.creating"
DECLARED, PURGED, DELETED = (50, 11), (50, 31), (50, 41)


@pytest.fixture
def url(node):
    """An empty virtual host. The test fails if the broker closes a connection."""
    before = node.log().count(CLOSED)
    yield node.add_vhost(uuid.uuid4().hex)
    assert node.log().count(CLOSED) == before


@contextmanager
def working(url, queue):
    """Run a worker with its own connections, and give its task."""
    with leveret.App(url) as app:

        @app.task(name="double", queue=queue)
        def double(n: int) -> int:
            return 2 * n

        with app.worker(threads=1):
            yield double


def run_a_job(url, queue):
    with working(url, queue) as double:
        return double.send(21).result(timeout=PATIENCE)


@contextmanager
def suspended(node, process):
    """Hold up an Erlang process of the broker."""
    node.ctl("eval", f"sys:suspend({process})")
    try:
        yield
    finally:
        node.ctl("eval", f"sys:resume({process})")


SLOW = pytest.mark.nightly("waits for fifteen seconds")


@pytest.mark.parametrize(
    ("queue", "starter", "seconds"),
    [
        ("mail", "ra_server_sup_sup", 1),
        pytest.param("mail", "ra_server_sup_sup", 15, marks=SLOW),
        pytest.param("leveret.cancelled", "osiris_server_sup", 15, marks=SLOW),
    ],
)
def test_a_worker_waits_for_the_queue_that_another_one_creates(node, url, queue, starter, seconds):
    vhost = url.rpartition("/")[2]
    run_a_job(url, "mail")
    with pika.BlockingConnection(pika.URLParameters(url)) as operator:
        operator.channel().queue_delete(queue)
    with ThreadPoolExecutor() as pool:
        with suspended(node, starter):
            first = pool.submit(run_a_job, url, "mail")
            until(lambda: f'"{queue}"' in node.ctl("eval", f'rabbit_amqqueue:list_names(<<"{vhost}">>)'), "it is shown")
            second = pool.submit(run_a_job, url, "mail")
            with pytest.raises(TimeoutError):
                second.result(timeout=seconds)
        assert (first.result(), second.result()) == (42, 42)


def test_workers_that_start_together_on_an_empty_broker_keep_their_connections(url):
    with ExitStack() as workers, ThreadPoolExecutor(8) as pool:
        tasks = list(pool.map(workers.enter_context, [working(url, "mail") for _ in range(8)]))
        assert [double.send(21).result(timeout=PATIENCE) for double in tasks] == [42] * 8


@pytest.mark.nightly("waits for half a minute")
def test_a_creation_that_never_ends_only_delays_other_programs(url):
    with working(url, "video"), pika.BlockingConnection(pika.URLParameters(url)) as other, leveret.App(url) as app:
        channel = other.channel()
        channel.queue_declare(CREATING, durable=True, arguments={"x-queue-type": "classic", "x-expires": 5000})
        channel.basic_consume(CREATING, lambda *_: None)
        app.send_task("double", (21,), queue="news", ignore_result=True)
        assert channel.queue_declare("news", passive=True).method.message_count == 1
        assert run_a_job(url, "mail") == 42


@contextmanager
def silent_queue(node, url, name):
    """A classic queue that answers nothing, like one on a silent server of a cluster."""
    with pika.BlockingConnection(pika.URLParameters(url)) as other:
        channel = other.channel()
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "classic", "x-expires": 5000})
        channel.basic_consume(name, lambda *_: None)  # so it does not expire
        found = f'rabbit_amqqueue:lookup(rabbit_misc:r(<<"{url.rpartition("/")[2]}">>, queue, <<"{name}">>))'
        with suspended(node, f"amqqueue:get_pid(element(2, {found}))"):
            yield


@pytest.mark.nightly("waits for ten seconds")
def test_queues_are_created_while_the_count_of_creations_is_silent(node, url, tmp_path):
    with silent_queue(node, url, CREATING), leveret.App(url) as app:
        app.send_task("double", (21,), queue="mail", ignore_result=True)
    assert Broker(url, "mail", tmp_path).stats()["ready"] == 1


@pytest.mark.nightly("waits for half a minute")
def test_a_worker_waits_for_a_new_queue_while_the_count_of_creations_is_silent(node, url):
    vhost = url.rpartition("/")[2]
    run_a_job(url, "mail")
    with pika.BlockingConnection(pika.URLParameters(url)) as operator:
        operator.channel().queue_delete("mail")
    with working(url, "video"), ThreadPoolExecutor() as pool, silent_queue(node, url, CREATING):
        with suspended(node, "ra_server_sup_sup"):
            first = pool.submit(run_a_job, url, "mail")
            until(lambda: '"mail"' in node.ctl("eval", f'rabbit_amqqueue:list_names(<<"{vhost}">>)'), "it is shown")
            second = pool.submit(run_a_job, url, "mail")
            with pytest.raises(TimeoutError):
                second.result(timeout=15)
        assert (first.result(), second.result()) == (42, 42)


@pytest.mark.nightly("waits for fifteen seconds")
def test_dead_jobs_are_listed_while_their_lock_is_silent(node, url, tmp_path):
    with working(url, "mail"), leveret.App(url) as sender, pytest.raises(leveret.JobDead):
        sender.send_task("double", ("no number",), queue="mail").result(PATIENCE)
    with silent_queue(node, url, "leveret.lock.mail"):
        assert len(Broker(url, "mail", tmp_path).dead()) == 1


@pytest.mark.parametrize("denied", ["configure", "read"])
def test_queues_are_created_without_a_permission_for_the_count_of_creations(node, denied):
    url = node.add_vhost(f"without-{denied}")
    patterns = [f"^(?!{CREATING})" if each == denied else ".*" for each in ("configure", "write", "read")]
    node.ctl("set_permissions", "-p", f"without-{denied}", "guest", *patterns)
    assert run_a_job(url, "mail") == 42


@pytest.mark.nightly("starts a server twice")
def test_the_manuals_command_starts_a_queue_that_a_crash_has_left_without_a_leader(effects, tmp_path):
    guide = (Path(__file__).parents[3] / "docs/production/rabbitmq.md").read_text()
    assert f"rabbitmqctl eval '{ELECT_LEADERS}'" in guide
    with RabbitNode() as node:
        run_a_job(node.url, "mail")
        node.ctl("eval", "dets:delete(ra_directory_reverse, '%2F_mail')")  # as in the queue's first second
        node.save_new_queues()
        node.kill()
        node.start()
        with pytest.raises(leveret.Error), leveret.App(node.url, publish_deadline=3) as app:
            app.send_task("double", (1,), queue="mail", ignore_result=True)
        with Broker(f"{node.url}?heartbeat=1", "mail", tmp_path).worker(effects) as worker:
            worker.wait_log(f"rabbitmqctl eval '{ELECT_LEADERS}'")
        node.ctl("eval", ELECT_LEADERS)
        assert run_a_job(node.url, "mail") == 42


@pytest.mark.parametrize("how", ["plain", "created by another", pytest.param("delayed", marks=SLOW)])
def test_a_job_in_a_new_queue_survives_a_crash_just_after_its_send(how):
    with RabbitNode() as node:
        run_a_job(node.url, "older")  # so that only the queue is new, and not the server's streams
        node.save_new_queues()
        with leveret.App(node.url) as app, leveret.App(node.url) as another:
            if how == "created by another":
                another.client().declare("mail")
            app.send_task("note", queue="mail", ignore_result=True, delay=3 if how == "delayed" else 0)
            node.kill()
        node.start()
        ran = threading.Event()
        with leveret.App(node.url) as app:
            app.task(name="note", queue="mail")(lambda: ran.set())  # noqa: PLW0108 - a task has no self
            with app.worker(threads=1):
                assert ran.wait(PATIENCE + 30)  # a restart can hold a delay up for 180 s


def test_the_first_delayed_send_waits_while_a_slow_server_creates_the_levels(node, url):
    def answer_slowly(frame, send):
        if frame.method == DECLARED and b"leveret.delay" in frame.payload:
            time.sleep(0.4)
        send(frame)

    with (
        AmqpProxy(node, answer_slowly) as proxy,
        leveret.App(proxy.url + url.rpartition("/")[2], publish_deadline=5) as app,
    ):
        app.send_task("note", queue="mail", ignore_result=True, delay=86_400)  # 22 levels take 9 s


def test_a_busy_worker_that_stops_deletes_no_queue(node, url, effects, tmp_path):
    methods, ran = [], tmp_path / "ran"
    ran.touch()

    def note(frame, send):
        methods.append((frame.method, frame.payload))
        send(frame)

    with leveret.App(url) as app, AmqpProxy(node, note) as proxy:
        for n in range(60):
            app.send_task("gated", [str(ran), n, str(tmp_path / str(n))], queue="mail", ignore_result=True)
        with Broker(proxy.url + url.rpartition("/")[2], "mail", tmp_path).worker(effects, threads=64) as worker:
            until(lambda: sum(map(bool, ran.read_text().splitlines())) == 60, "all jobs run")
            worker.signal(signal.SIGTERM)
            worker.wait_log("stopping")
            for n in range(60):  # each is acknowledged alone
                (tmp_path / str(n)).touch()
                until(lambda n=n: proxy.held("mail") == 59 - n, "it is acknowledged")
            worker.summary()
    assert any(method == PURGED for method, _ in methods), "it has waited for the disk"
    assert not any(method == DELETED for method, _ in methods)
