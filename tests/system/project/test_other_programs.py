"""Jobs from programs without Leveret: the page docs/frameworks/other-programs.md, and each mistake that it names."""

from __future__ import annotations

import json
import os
import signal
import struct
import subprocess
import uuid
from contextlib import ExitStack
from itertools import islice

import leveret
import pika
import pytest
from leveret import _core
from support.amqp_proxy import AmqpProxy
from support.compiled import compiled
from support.pages import BIN, blocks, write_file
from support.paths import PLUGINS, ROOT
from support.ports import free_port
from support.processes import PATIENCE, Broker, Worker, until
from support.processes import leveret as run
from support.rabbitmq_node import RabbitNode

pytestmark = pytest.mark.long("starts workers, and kills them")

TASKS = """
import json, leveret
app = leveret.App()

def note(*values):
    with open("ran", "a") as file:
        file.write(json.dumps([leveret.current_job().id, *values]) + "\\n")

@app.task(name="keys", max_retries=0)
def keys(id: int, value: int, *, unit: str = "kg") -> None:
    note(id, value, unit)

@app.task(name="one")
def one(value: int) -> None: ...

@app.task(name="none")
def none() -> None: ...

@app.task(name="fail", max_retries=2, backoff=0.01)
def fail(job: dict) -> None:
    note(job)
    raise ConnectionError("the bank is away")
"""
LIMITED = """
@app.task(name="limited", max_retries=1, backoff=0.01, limit=leveret.at_most(1, key="value"))
def limited(id: int, value: int) -> None:
    note()
    raise ConnectionError("the bank is away")
"""


class Site(Broker):
    """A queue in a virtual host of its own, and a directory with the tasks above."""

    def publish(self, *objects, indent=None):
        with pika.BlockingConnection(pika.URLParameters(self.url)) as connection:
            channel = connection.channel()
            channel.queue_declare(self.queue, durable=True)
            channel.confirm_delivery()
            for each in objects:
                channel.basic_publish("", self.queue, json.dumps(each, indent=indent))

    def python(self, *words, banner=True):
        (self.folder / "tasks.py").write_text(TASKS + LIMITED * ("limited" in words))
        ours = ["--url", self.url, "--queue", self.queue, "--threads", "1", "--processes", "1"]
        return Worker("tasks:app", *ours, *words, cwd=self.folder, banner=banner)

    def ran(self):
        return [json.loads(line) for line in lines(self.folder / "ran")]


def lines(file):
    return file.read_text().split("\n")[:-1] if file.exists() else []


@pytest.fixture
def site(node, tmp_path):
    return Site(node.add_vhost(uuid.uuid4().hex), "plain", tmp_path)


def test_the_page_loses_no_job(tmp_path):
    page = list(blocks((ROOT / "docs/frameworks/other-programs.md").read_text()))
    for block in page:
        write_file(block, tmp_path)
    prepare, work, look = (block.text.splitlines() for block in page if block.language == "console")
    done, log = tmp_path / "done.txt", tmp_path / "log"

    with RabbitNode() as node, ExitStack() as stack:
        environment = {"PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}", "LEVERET_URL": node.url}

        def start(text, **more):
            script = "\n".join(line[2:] for line in text if line.startswith("$ "))
            return subprocess.Popen(["bash", "-ec", script], cwd=tmp_path, env=environment, text=True, **more)

        def shows(text):
            printed = start(text, stdout=subprocess.PIPE).communicate(timeout=PATIENCE)[0]
            return printed.splitlines() == [line for line in text if not line.startswith("$ ")]

        assert start(prepare).wait(PATIENCE * 4) == 0
        output = stack.enter_context(log.open("a"))
        terminals = [start(work, stdout=output, stderr=output, start_new_session=True) for _ in range(3)]
        for each in terminals:
            stack.callback(each.wait)
            stack.callback(os.killpg, each.pid, signal.SIGKILL)
        until(lambda: log.read_text().count("  stop ") == 3 and len(lines(done)) > 500, "the workers run jobs")
        os.killpg(terminals[0].pid, signal.SIGKILL)
        until(lambda: len(lines(done)) > 2000, "the others go on")
        node.kill()
        until(lambda: "connection_lost" in log.read_text(), "the workers name the lost connection", 20)
        node.start()
        until(lambda: len(set(lines(done))) >= 9999 and "job_dead" in log.read_text(), "all jobs have ended")
        assert shows(look)
        assert {int(line.split()[1]) for line in lines(done)} == {7 * n for n in range(10_000) if n != 5000}
        (dead,) = Broker(node.url, "task_queue", tmp_path).dead()
        assert json.loads(dead["body"]) == {"id": 5000, "value": 7, "retry_count": 2}
        assert "work(leveret" in dead["error"]
        assert [each.poll() for each in terminals[1:]] == [None, None]
    assert "connection_restored" in log.read_text()
    assert "prefer a quorum queue" in log.read_text()
    assert log.read_text().count("duplicate_message") < 50


def test_a_dead_plain_job_runs_in_the_callers_process_after_its_workers_have_stopped(site):
    site.publish({"id": 7})
    with site.python("--default-task", "keys") as worker:
        worker.wait_log("job_dead")
        worker.stop()  # the report of a killed one stays for a while
    (dead,) = site.dead()
    assert dead["error"].endswith("value: missing; send this key, or take one class in which it is optional")
    (site.folder / "tasks.py").write_text(TASKS.replace("id: int, value: int, *", "id: dict, value: int = 1, *"))
    with leveret.App(site.url) as app:
        assert list(app.workers()) == []
    # Whether its queue is found without a name depends on how far the worker had started.
    words = "run", "tasks:app", "--url", site.url, "--dead"
    assert "name its queue with --queue" in run(*words, dead["id"] + "0", cwd=site.folder, expect=2).stderr
    run(*words, dead["id"], "--queue", site.queue, cwd=site.folder)
    assert site.ran() == [[dead["id"], {"id": 7}, 1, "kg"]]


def test_a_plain_producer_gets_results_in_the_queue_that_it_names(site):
    with pika.BlockingConnection(pika.URLParameters(site.url)) as connection:
        channel = connection.channel()
        channel.queue_declare(site.queue, durable=True)
        replies = channel.queue_declare("", exclusive=True).method.queue
        for name, body in (("good", {"id": 1, "value": 2}), ("bad", {"id": 1})):
            properties = pika.BasicProperties(message_id=name, reply_to=replies)
            channel.basic_publish("", site.queue, json.dumps(body), properties)
        with site.python("--default-task", "keys"):
            coming = channel.consume(replies, auto_ack=True, inactivity_timeout=PATIENCE)
            got = {properties.message_id: json.loads(body) for _, properties, body in islice(coming, 2)}
    assert got["good"] == {"line": 1, "result": None}
    assert (got["bad"]["state"], got["bad"]["reason"]) == ("dead", "bad_arguments")
    assert "value: missing" in got["bad"]["error"]


def test_a_plain_job_keeps_its_id_and_its_errors_through_retries_and_a_replay(site):
    sent = {"id": 7, "errors": ["of its own"]}
    site.publish(sent)
    with site.python("--default-task", "fail") as worker:
        worker.wait_log("job_dead")
        (dead,) = site.dead()
        assert [job for _, job in site.ran()] == [sent, sent | {"retry_count": 1}, sent | {"retry_count": 2}]
        assert (len(dead["attempts"]), json.loads(dead["body"])) == (3, sent | {"retry_count": 2})
        run("dead", "replay", "--all", "--yes", "--queue", site.queue, "--url", site.url)
        until(lambda: len(site.ran()) == 6, "it has had three more attempts")
    assert {id_ for id_, _ in site.ran()} == {dead["id"]}


def test_an_object_over_several_lines_is_one_job(site):
    site.publish({"id": 1, "value": 7, "unit": "a\nb", "more": [{}]}, indent=2)
    with site.python("--default-task", "keys", "--burst") as worker:
        assert worker.summary()["dead"] == 0
    assert [values for _, *values in site.ran()] == [[1, 7, "a\nb"]]


def test_a_plain_job_keeps_its_id_while_it_waits_for_a_permit(tmp_path):
    site = Site(f"sqlite:///{tmp_path}/jobs.db", "plain", tmp_path)
    with leveret.App(site.url) as app:
        message, *_ = app.client().send_line(b'{"id":1,"value":7}\n', _core.Envelope(site.queue))
    with site.python("--default-task", "limited") as worker:
        worker.wait_log("job_dead")
    assert site.ran() == [[f"{message}/1"]] * 2


def test_objects_wait_for_a_default_task_whose_parameters_their_keys_fill(site):
    site.publish({"value": 7, "id": 1, "more": []}, {"id": 2, "value": 8, "unit": "t"}, {"id": 3})
    with site.python() as worker:
        worker.wait_log("--default-task NAME")
        assert worker.stop()["dead"] == 0
    with site.python("--default-task", "keys") as worker:
        worker.wait_log("the object.value: missing; send this key")
        until(lambda: len(site.ran()) == 2, "the others have run")
    assert sorted(values for _, *values in site.ran()) == [[1, 7, "kg"], [2, 8, "t"]]


def test_a_default_task_that_fits_no_object_is_named_with_the_remedy(site):
    site.publish({"value": 7})
    with site.python("--default-task", "none", banner=False) as worker:
        worker.wait_log("give it a parameter")
        worker.wait(expect=2)
    plugin = compiled(PLUGINS / "limited.cpp")
    assert "with leveret::arg" in run("worker", plugin, "--url", site.url, "--default-task", "tell", expect=2).stderr
    with site.python("--default-task", "one") as worker:
        worker.wait_log('the parameter "value" gets the whole object')


def test_setup_leaves_an_external_queue_to_its_producer_and_names_the_remedy_for_others(site, effects):
    words = ["setup", site.url, "--yes", "--management", f"http://127.0.0.1:{free_port()}"]
    run(*words, "--external-queue", site.queue)
    site.publish({"id": 1})
    assert site.stats(f"{site.queue}.suspects")["ready"] == 0
    assert "passive=True" in run(*words, "--queue", "mail").stdout
    with Broker(site.url, "mail", site.folder).worker(effects, "--default-task", "foreign") as worker:
        worker.wait_log("passive=True")


def test_queues_shows_jobs_that_no_worker_reads(site, effects):
    site.publish()
    assert "name them: leveret queues NAME" in run("queues", "--url", site.url).stdout
    site.drain(effects)
    site.publish({"id": 1})
    shown = json.loads(run("queues", "--url", site.url, "--json").stdout)["queues"]
    assert [(queue["queue"], queue["ready"]) for queue in shown] == [(site.queue, 1)]


def test_lavinmq_is_refused_by_its_name(node):
    def on_frame(frame, send):
        if frame.method == (10, 10):
            (size,) = struct.unpack_from(">I", frame.payload, 6)
            rest = frame.payload[10:].replace(b"productS\0\0\0\x08RabbitMQ", b"productS\0\0\0\x07LavinMQ")
            frame = frame._replace(payload=frame.payload[:6] + struct.pack(">I", size - 1) + rest)
        send(frame)

    with AmqpProxy(node, on_frame) as proxy:
        said = run("send", "work", "--queue", "mail", "--url", proxy.url, expect=1).stderr
    assert "the server is LavinMQ" in said


@pytest.mark.parametrize(("cause", "deletes"), [(b"rabbit_classic_queue", True), (b"another_kind_of_type", False)])
def test_deleting_a_queue_is_advised_only_if_the_broker_says_that_it_is_no_stream(node, site, effects, cause, deletes):
    def on_frame(frame, send):
        send(frame._replace(payload=frame.payload.replace(b"rabbit_classic_queue", cause)))

    Site(site.url, "leveret.facts", site.folder).publish()
    with AmqpProxy(node, on_frame) as proxy:
        url = proxy.url + site.url.rpartition("/")[2]
        with Worker(effects, "--url", url, "--pool", "threads", banner=False) as worker:
            worker.wait_log("x-stream-offset")
    assert ("delete that queue" in "".join(worker.log)) == deletes
