"""A task's `max_crashes=1` holds for jobs whose senders do not know of it."""

import json
import os
from collections import Counter
from urllib.parse import quote

import leveret
import pika
import pytest
from support.paths import APPS
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command_line
from support.proxy import ProxyProcess
from support.streams import Host

pytestmark = pytest.mark.more("kills workers")


def worker(url, folder, *more):
    (folder / "notes").touch()
    environment = os.environ | {"PYTHONPATH": str(APPS), "LEVERET_URL": url}
    words = ("--processes", "1", "--threads", "12", *more)
    return Worker("paying:app", *words, environment=environment, cwd=folder)


def notes(folder):
    return Counter((folder / "notes").read_text().splitlines())


def line(task, name):
    return json.dumps({"task": task, "args": [name], "retry_count": 0}) + "\n"


@pytest.mark.parametrize("broker", ["sqlite", "postgresql", "rabbitmq"])
def test_a_kill_starts_no_payment_twice_and_repeats_the_jobs_next_to_it(broker, request, tmp_path):
    url = request.getfixturevalue("postgres").new_url() if broker == "postgresql" else f"sqlite:///{tmp_path}/jobs.db"
    if broker == "rabbitmq":
        amqp = Host(request.getfixturevalue("node")).url
        url = f"{amqp}?results={quote(url, safe='')}"
    payments, others = ["single", "first", "second", "limited"], ["between", "overridden"]
    with leveret.App(url) as app:
        pay = app.task(name="pay")(lambda _name: "")
        single = pay.send("single")
        pay.options(max_crashes=3).send("overridden")
        batch = line("pay", "first") + line("plain", "between") + line("pay", "second") + line("limited", "limited")
        (tmp_path / "batch").write_text(batch)
        command_line("send", "--from", str(tmp_path / "batch"), "--queue", "default", "--url", url)
        if broker == "rabbitmq":
            with pika.BlockingConnection(pika.URLParameters(amqp)) as connection:
                connection.channel().basic_publish("", "default", line("pay", "without an id"))
                limit = pika.BasicProperties(headers={"x-leveret-max-crashes": 1})
                connection.channel().basic_publish("", "default", line("plain", "only the header"), limit)
            payments += ["without an id", "only the header"]
        with worker(url, tmp_path) as first:
            until(lambda: notes(tmp_path).keys() == {*payments, *others}, "all jobs have begun")
            first.kill()
        ends = [f"{name} dead" for name in payments] + [f"{name} succeeded" for name in others]
        with worker(url, tmp_path):
            until(lambda: notes(tmp_path)["between"] == 2, "the plain job runs again")
            (tmp_path / "go").touch()
            until(lambda: len(notes(tmp_path)) == 2 * len(ends), "all jobs have ended")
        assert notes(tmp_path) == Counter(payments + 2 * others + ends)
        with pytest.raises(leveret.JobDead, match="may have begun"):
            single.result(PATIENCE)


def publish(amqp, names, *, has_ids):
    with pika.BlockingConnection(pika.URLParameters(amqp)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in names:
            properties = pika.BasicProperties(message_id=name if has_ids else None)
            channel.basic_publish("", "default", line("pay", name), properties)


def finish(url, folder):
    (folder / "go").touch()
    with worker(url, folder, "--burst") as last:
        last.summary()


@pytest.mark.parametrize("has_ids", [False, True])
def test_a_moved_payment_whose_acknowledgement_is_lost_starts_once(node, tmp_path, has_ids):
    amqp = Host(node).url
    url = f"{amqp}?results={quote(f'sqlite:///{tmp_path}/jobs.db', safe='')}"
    with ProxyProcess(node.port) as proxy, worker(url.replace(f":{node.port}", f":{proxy.port}"), tmp_path) as first:
        proxy.tell("blackhole up")
        publish(amqp, ["order"], has_ids=has_ids)
        until(lambda: notes(tmp_path), "the job has begun")
        first.kill()
    with leveret.App(url) as app:
        until(lambda: sum(queue.ready for queue in app.queues()) > 0, "its message has returned")
    finish(url, tmp_path)
    assert notes(tmp_path)["order"] == 1


def test_a_worker_that_stops_makes_no_payment_without_an_id_dead(node, tmp_path):
    amqp, names = Host(node).url, [f"order {number}" for number in range(600)]
    url = f"{amqp}?results={quote(f'sqlite:///{tmp_path}/jobs.db', safe='')}"
    finish(url, tmp_path)  # creates the queue
    publish(amqp, names, has_ids=False)
    with worker(url, tmp_path) as first:
        first.stop()
    finish(url, tmp_path)
    found = notes(tmp_path)
    assert [name for name in names if found[name] != 1] == []


def test_an_ordered_batch_keeps_its_order_and_gets_a_warning(caplog):
    paid = []
    with leveret.App("memory://unaware") as sender, leveret.App("memory://unaware") as app:

        def pay(number):
            paid.append(number)

        app.task(name="pay", ordered=True, max_crashes=1)(pay)
        sender.task(name="pay", ordered=True)(pay).options(key="ann").send_many([(number,) for number in range(5)])
        with app.worker():
            until(lambda: len(paid) == 5, "all jobs have run")
    assert paid == list(range(5))
    assert caplog.text.count("set max_crashes=1 in its sender too") == 1
