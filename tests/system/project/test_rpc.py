"""RabbitMQ's conventions for programs without Leveret: correlation ids, direct reply-to and headers."""

from __future__ import annotations

import json
import os
import re
import runpy
import sqlite3
import subprocess
import sys
import uuid
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from decimal import Decimal
from urllib.parse import quote, unquote, urlsplit

import leveret
import pika
import psycopg
import pytest
from leveret import _core
from leveret.cli import main
from support.compiled import compiled
from support.pages import blocks, write_file
from support.paths import PLUGINS, PROGRAMS, ROOT
from support.processes import PATIENCE, Broker, Worker, until
from support.processes import leveret as run
from support.proxy import ProxyProcess
from support.redis_server import RedisServer

pytestmark = [pytest.mark.long("starts workers"), pytest.mark.each_broker_in_ci]

DIRECT = "amq.rabbitmq.reply-to"
NORTH = {"tenant": "north"}
POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.nightly("SQLite stands for both SQL stores"))
TASKS = """
import os, pathlib, time, leveret
app = leveret.App()

def act(request: dict) -> dict:
    job, what = leveret.current_job(), request["do"]
    job.set_progress(0.5)
    with open("runs", "a") as runs:
        print(what, file=runs)
    if job.retry_count < request.get("failures", 0):
        raise ConnectionError("the bank is away")
    if what == "fail" and job.retry_count < 2:
        raise ConnectionError("the bank is away")
    if what == "crash" and job.retry_count == 0:
        os._exit(3)
    if what == "later":
        raise leveret.RetryAfter(3600)
    if what == "reject" and not os.path.exists("go"):
        raise leveret.Reject("not yet")
    if what == "hold":
        pathlib.Path("held").touch()
        while not os.path.exists("go"):
            time.sleep(0.01)
    if "error" in request:
        raise leveret.Reject(request["error"])
    return {"text": "x" * request["size"]} if "size" in request else dict(job.headers)

limit = leveret.at_most(1, header="tenant") if os.environ.get("LIMITED") else None
app.task(name="act", queue="calls", max_retries=2, backoff=0.01, limit=limit)(act)
"""


class Caller:
    """A pika client of a virtual host of its own."""

    def __init__(self, site, channel, reply_to):
        self.site, self.channel, self.replies = site, channel, []
        channel.queue_declare(site.queue, durable=True)
        channel.confirm_delivery()
        self.reply_to = reply_to or channel.queue_declare("", exclusive=True).method.queue
        channel.basic_consume(self.reply_to, lambda *got: self.replies.append(got[2:]), auto_ack=True)

    def worker(self, default=("--default-task", "act"), url=None, **variables):
        (self.site.folder / "tasks.py").write_text(TASKS)
        words = "--url", url or self.site.url, "--processes", "1", "--threads", "3", *default
        return Worker("tasks:app", *words, cwd=self.site.folder, environment=os.environ | variables)

    def send(self, name, body=None, **properties):
        properties = {"correlation_id": name, "reply_to": self.reply_to, "headers": NORTH} | properties
        text = body if isinstance(body, str) else json.dumps(body or {"do": name})
        self.channel.basic_publish("", self.site.queue, text, pika.BasicProperties(**properties))

    def take(self, count):
        """Wait for so many replies, and return them by their correlation ids."""
        until(lambda: self.channel.connection.sleep(0.01) or len(self.replies) >= count, f"{count} replies have come")
        taken, self.replies = self.replies, []
        assert len(taken) == count, taken
        assert all(properties.content_type for properties, _ in taken)
        return {properties.correlation_id: json.loads(body) for properties, body in taken}

    def call(self, name, body=None, **properties):
        self.send(name, body, **properties)
        return self.take(1)[name]

    def runs(self):
        return (self.site.folder / "runs").read_text().split()

    @property
    def store(self):
        return unquote(self.site.url.partition("results=")[2])

    def owed(self):
        """Return how many replies are in the store's outbox."""
        client = _core.Client(self.store, PATIENCE, 65536)
        try:
            outboxes = [each for each in client.stats("") if each["queue"] == "leveret.ended.leveret.replies"]
            return sum(each["ready"] + each["delayed"] + each["running"] for each in outboxes)
        finally:
            client.close(PATIENCE)

    def run(self, *words):
        return run(*words, "--url", self.site.url)


@pytest.fixture
def connect(node, url_on, tmp_path):
    with ExitStack() as stack:

        def connect(store=None, reply_to=None):
            url = node.add_vhost(uuid.uuid4().hex)
            channel = stack.enter_context(pika.BlockingConnection(pika.URLParameters(url))).channel()
            if store:
                results = stack.enter_context(RedisServer()).url if store == "redis" else url_on(store)
                url += f"?results={quote(results, safe='')}"
            return Caller(Broker(url, "calls", tmp_path), channel, reply_to)

        yield connect


def job_line(what, **more):
    return {"task": "act", "args": [{"do": what}], "retry_count": 0, **more}


def answer(result):
    return {"line": 1, "result": result}


@pytest.mark.parametrize("store", [None, "sqlite", "redis", POSTGRESQL])
def test_each_end_of_a_job_is_one_reply_with_its_correlation_id(connect, store, tmp_path):
    caller = connect(store)
    binary = b"\0\n%41" + b"\xff" * 250
    with caller.worker() as worker:
        for what in ("return", "fail", "crash"):
            assert caller.call(what) == answer(NORTH)
        assert caller.call("line", job_line("fail")) == answer({})
        assert caller.call("old", job_line("return", expires_at=1))["state"] == "expired"
        assert caller.call(binary, {"do": "reject"}, message_id="a")["reason"] == "rejected"
        assert caller.call("reject", message_id="b")["reason"] == "rejected"
        assert caller.call("text", "no JSON")["reason"] == "malformed"
        (tmp_path / "go").touch()
        if store == "sqlite":
            assert json.loads(caller.run("jobs", "show", "a/1", "--json").stdout)["job"]["headers"] == NORTH
        caller.run("dead", "replay", "a/1", "--queue", "calls", "--yes")
        assert caller.take(1)[binary]["result"] == NORTH
        caller.run("dead", "done", "b/1", "--queue", "calls", "--yes")
        assert caller.take(1) == {"reject": answer(None)}
        worker.stop()
    caller.send("cancelled", message_id="c")
    caller.run("jobs", "cancel", "c/1")
    with caller.worker():
        assert caller.take(1)["cancelled"]["state"] == "cancelled"


@pytest.mark.parametrize("store", ["sqlite", POSTGRESQL])
def test_a_limit_sees_the_headers_and_jobs_that_wait_in_the_store_get_their_replies(connect, store, tmp_path):
    caller = connect(store, DIRECT)
    with caller.worker(LIMITED="1") as worker, leveret.App(caller.site.url) as app:
        caller.send("later", message_id="delayed")
        until(lambda: caller.site.stats()["delayed"] == 1, "the retry waits")
        caller.send("hold", message_id="held")
        until((tmp_path / "held").exists, "a job has the permit")
        until(lambda: app.job("held/1").progress() is not None, "the store has its progress")
        caller.send("fail")
        caller.send("parked", message_id="parked")
        until(lambda: caller.site.stats("calls.with-permit")["parked"] == 2, "the tenant's other jobs wait")
        assert caller.call("return", headers={"tenant": "south"}) == answer({"tenant": "south"})
        for message, name in (("parked", "parked"), ("delayed", "later")):
            app.job(f"{message}/1").cancel()
            assert caller.take(1)[name]["state"] == "cancelled"
        (tmp_path / "go").touch()
        assert caller.take(2) == {"hold": answer(NORTH), "fail": answer(NORTH)}
        worker.stop()


@pytest.mark.parametrize(
    "store", [None, *(pytest.param(each, marks=pytest.mark.nightly("many workers")) for each in ("sqlite", "redis"))]
)
def test_a_request_outlasts_a_worker_without_a_default_task_and_the_quarantine(connect, store, tmp_path):
    caller = connect(store)
    headers = {"tenant": "north", "n": 7, "n" * 255: True}
    caller.send("hold", headers=headers)
    with caller.worker(default=()) as worker:
        worker.wait_log("--default-task NAME")
        worker.stop()
    while not any("moved_to_suspects" in line for line in worker.log):
        with caller.worker() as worker:
            until((tmp_path / "held").exists, "the job runs")
        (tmp_path / "held").unlink()
    (tmp_path / "go").touch()
    with caller.worker():
        assert caller.take(1) == {"hold": answer(headers)}


def test_direct_reply_to_gets_one_reply_for_each_request_also_after_another_caller_has_gone(connect):
    caller = connect(reply_to=DIRECT)
    with caller.channel.connection.channel() as channel:
        Caller(caller.site, channel, DIRECT).send("return")
    for number in range(400):
        caller.send(str(number), {"do": "return"})
    with caller.worker() as worker:
        assert caller.take(400) == {str(number): answer(NORTH) for number in range(400)}
        assert worker.stop()["succeeded"] == 401
    assert "connection_lost" not in "".join(worker.log)
    caller.send("purged")
    caller.run("purge", "calls", "--yes")
    assert caller.take(1)["purged"]["state"] == "cancelled"


def test_only_a_job_with_a_task_and_without_a_correlation_id_gets_progress(connect):
    caller = connect()
    with caller.worker():
        assert caller.call(None, {"do": "return"}, headers=None) == answer({})
        assert caller.call("line", job_line("return")) == answer({})
        caller.send(None, job_line("hold"), message_id="last")
        assert caller.take(1)[None]["progress"] == 0.5


def test_a_handler_gets_texts_numbers_and_booleans_up_to_a_size(connect):
    caller = connect()
    kept = {"text": 'é"\n\0', "": "", "small": -1, "large": 2**62, "yes": True, "price": Decimal("-1.25")}
    others = {"x-own": "a", "list": [1], "table": {}, "none": None, "bytes": b"\xff", "time": datetime.now(UTC)}
    most = {"a": "." * (16384 - len('{"a":""}'))}
    with caller.worker() as worker:
        assert caller.call("fail", headers=kept | others | {b"\xff": 1}) == answer(kept)
        assert caller.call("fail", headers=most) == answer(most)
        assert caller.call("fail", headers=most | NORTH | {"b": "." * 100_000}) == answer(NORTH)
        assert caller.call("fail", headers={"x-leveret-headers": "{"}) == answer({})
        assert caller.call("fail", message_id="m" * 255) == answer(NORTH)
        deep = '{"do":"fail","deep":' + "[" * 127 + "]" * 127 + "}"
        assert caller.call("deep", deep) == answer({})
        caller.send("many", '{"do":"return"}\n' * 1025, headers=most, reply_to=None)
        worker.wait_log("headers_left_out")


def test_a_copy_with_other_headers_is_still_a_copy(connect):
    caller = connect()
    with caller.worker() as worker:
        caller.call("return", message_id="same")
        caller.call("fail")  # by now the first one is acknowledged
        caller.send("return", message_id="same", headers={"traceparent": "another"})
        worker.wait_log("duplicate_message")


@pytest.mark.parametrize("store", ["sqlite", POSTGRESQL])
def test_replies_outlast_a_worker_that_is_killed_after_it_has_stored_their_results(connect, store, tmp_path):
    caller = connect(store)
    port, keys = urlsplit(caller.site.url).port, {"LEVERET_SIGNING_KEYS": f"a:{'s' * 32} unsigned"}
    with ProxyProcess(port) as proxy, leveret.App(caller.site.url) as app:
        with caller.worker(url=caller.site.url.replace(f":{port}", f":{proxy.port}"), **keys) as worker:
            caller.send("retried", {"do": "hold", "failures": 1}, message_id="a")
            caller.send(b"\xff", {"do": "hold", "failures": 1, "error": "no"}, message_id="b")
            caller.send("dead", {"do": "hold", "error": "no"}, message_id="c")
            until(lambda: (tmp_path / "held").exists() and len(caller.runs()) == 5, "their last attempts run")
            proxy.tell("blackhole up")
            (tmp_path / "go").touch()
            ends = ["succeeded", "dead", "dead"]
            until(lambda: [app.job(f"{each}/1").state() for each in "abc"] == ends, "their results are stored")
            worker.kill()
        proxy.tell("reset")
        assert list(app.jobs(state="scheduled")) == []
        assert not [each for each in app.queues() if "replies" in each.name]

    def states():
        caller.channel.connection.sleep(0.05)
        return {properties.correlation_id: json.loads(body).get("state") for properties, body in caller.replies}

    with caller.worker(**keys):
        until(lambda: states() == {"retried": None, b"\xff": "dead", "dead": "dead"}, "each call has its reply")
        until(lambda: caller.owed() == 0, "the outbox is empty")
    assert len(caller.runs()) == 5


@pytest.mark.parametrize("store", ["sqlite", POSTGRESQL])
def test_replies_that_rabbitmq_refuses_outlast_the_commands_that_have_ended_their_jobs(connect, store):
    caller = connect(store)
    caller.channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    with caller.worker() as worker:
        for name, what in ("done", "reject"), ("cancelled", "later"), ("purged", "later"):
            caller.send(name, {"do": what}, message_id=name, reply_to="full")
        until(lambda: caller.site.stats()["delayed"] == 2, "two retries wait")
        until(lambda: caller.site.stats()["dead"] == 1 and caller.owed() == 0, "a dead job's reply fills the queue")
        worker.stop()
    caller.run("dead", "done", "done/1", "--queue", "calls", "--yes")
    caller.run("jobs", "cancel", "cancelled/1")
    caller.run("purge", "calls", "--yes")
    assert caller.owed() == 3
    assert caller.channel.basic_get("full", auto_ack=True)[0]
    reader = Caller(caller.site, caller.channel, "full")
    with caller.worker():
        states = {name: reply.get("state") for name, reply in reader.take(3).items()}
    assert states == {"done": None, "cancelled": "cancelled", "purged": "cancelled"}


def test_a_command_stores_the_end_of_a_job_only_together_with_its_reply(connect):
    caller = connect("postgresql")
    with caller.worker() as worker:
        caller.call("reject", message_id="done")
        for name in "cancelled", "purged":
            caller.send(name, {"do": "later"}, message_id=name)
        until(lambda: caller.site.stats()["delayed"] == 2, "two retries wait")
        worker.stop()
    commands = "dead done done/1 --queue calls --yes", "jobs cancel cancelled/1", "purge calls --yes"
    database, _, schema = caller.store.partition("?schema=")
    with psycopg.connect(database, autocommit=True) as db:
        db.execute(f"ALTER TABLE {schema}.body ADD CONSTRAINT no_reply CHECK (false) NOT VALID")
        for command in commands:
            with pytest.raises(SystemExit):
                main([*command.split(), "--url", caller.site.url])
        db.execute(f"ALTER TABLE {schema}.body DROP CONSTRAINT no_reply")
    stats = caller.site.stats()
    assert (stats["dead"], stats["delayed"]) == (1, 2)
    for command in commands:
        caller.run(*command.split())
    assert caller.take(3).keys() == {"reject", "cancelled", "purged"}


@pytest.mark.nightly("waits until replies are due")
def test_the_outbox_keeps_a_refused_reply_for_an_hour_and_drops_that_of_a_caller_who_has_gone(connect):
    caller = connect("sqlite")
    caller.channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for queue in "full", "full", "full", "gone":
        caller.send("reject", reply_to=queue)
    with caller.worker() as worker:
        until(lambda: caller.site.stats()["dead"] == 4, "the jobs have ended")
        until(lambda: caller.owed() == 2, "two replies are left")
        worker.stop()
    assert caller.channel.basic_get("full", auto_ack=True)[0]
    with closing(sqlite3.connect(caller.store.removeprefix("sqlite:///"))) as file, file:
        file.create_function(
            "aged", 1, lambda text: re.sub(rb"\d{13}$", lambda at: b"%d" % (int(at[0]) - 3600_000), text)
        )
        assert file.execute("UPDATE body SET headers = aged(headers)").rowcount == 2
    with caller.worker() as worker:
        worker.wait_log("replies_dropped")
        until(lambda: caller.owed() == 0, "the outbox is empty")
    assert caller.channel.basic_get("full", auto_ack=True)[0]


@pytest.mark.parametrize("store", [None, "sqlite", "redis", POSTGRESQL])
def test_a_finished_request_that_is_sent_again_gets_its_reply_and_with_a_store_does_not_run(connect, store):
    caller = connect(store)
    requests = {"a": {"do": "return"}, "b": {"do": "fail"}, "c": {"do": "reject"}, "d": job_line("return")}
    requests["01936c7a-0000-7000-8000-000000000001"] = {"do": "fail"}
    with caller.worker() as worker:
        first = {name: caller.call("first", body, message_id=name) for name, body in requests.items()}
        caller.call("fail")  # by now they are acknowledged
        runs = caller.runs()
        assert {name: caller.call("second", body, message_id=name) for name, body in requests.items()} == first
        if store:
            assert caller.call("first", requests["a"], message_id="a") == first["a"]
            assert caller.runs() == runs
        for number, size in enumerate((1, 2, 1, 2)):
            reply = caller.call(str(number), {"do": "fail", "size": size}, message_id="used for two requests")
            assert reply == answer({"text": "x" * size})
        worker.stop()
    assert store in {None, "redis"} or caller.owed() == 0


@pytest.mark.parametrize("store", ["sqlite", POSTGRESQL])
def test_a_request_that_is_sent_again_during_its_retry_gets_the_reply_of_that_retry(connect, store, tmp_path):
    caller = connect(store, DIRECT)
    request = {"do": "hold", "failures": 1}
    with caller.worker() as worker:
        caller.send("first", request, message_id="a")
        until((tmp_path / "held").exists, "the retry runs")
        caller.call("fail")  # by now the request is acknowledged
        caller.send("second", request, message_id="a")
        worker.wait_log("duplicate_message")
        (tmp_path / "go").touch()
        assert caller.take(2) == {"first": answer(NORTH), "second": answer(NORTH)}
    assert caller.runs().count("hold") == 2


@pytest.mark.nightly("runs 10,100 jobs")
def test_more_missing_reply_queues_than_a_worker_remembers_hold_up_no_caller(connect):
    caller = connect()
    with caller.channel.connection.channel() as channel:
        for number in range(10_100):
            channel.basic_publish("", "calls", '{"do":"return"}', pika.BasicProperties(reply_to=f"gone-{number}"))
    with caller.worker() as worker:
        assert caller.call("return") == answer(NORTH)
        until(lambda: len(caller.runs()) == 10_101, "all jobs have run")
        assert worker.stop()["succeeded"] == 10_101
    assert "replies_dropped" not in "".join(worker.log)


def test_a_worker_with_signing_keys_ignores_headers(connect):
    caller = connect()
    with caller.worker(LEVERET_SIGNING_KEYS=f"a:{'s' * 32} unsigned"):
        assert caller.call("fail") == answer({})
        assert caller.call("fail", headers={"x-leveret-headers": json.dumps(NORTH)}) == answer({})


def test_a_cpp_handler_gets_the_headers_in_each_attempt(connect):
    caller = connect()
    with caller.site.worker(compiled(PLUGINS / "replying.cpp"), "--default-task", "echo") as worker:
        caller.send("line", {"task": "echo", "args": [{}], "retry_count": 0})
        caller.send(None, headers=NORTH | {"n": 7})
        assert caller.take(2) == {"line": answer({}), None: answer(NORTH | {"n": "7"})}
        worker.wait_log("north")


def test_the_page_calls_a_task_and_shows_the_line_of_the_error(connect, tmp_path):
    caller = connect()
    page = list(blocks((ROOT / "docs/frameworks/other-programs.md").read_text()))
    for block in page:
        write_file(block, tmp_path)
    (line,) = (block.text.strip() for block in page if block.language == "json")
    with Worker("calculator:app", "--default-task", "add", "--url", caller.site.url, cwd=tmp_path):
        environment = os.environ | {"LEVERET_URL": caller.site.url}
        printed = subprocess.check_output([sys.executable, tmp_path / "call.py"], env=environment, timeout=PATIENCE)
        assert printed == b"3\n"
        assert caller.call("wrong", {"task": "add", "args": [1, 2]})["error"].endswith(line)
        assert caller.call("right", line) == answer(3)


@pytest.mark.nightly("installs amqplib from npm")
def test_nodes_amqplib_calls_a_task(connect, tmp_path):
    npm, environment = runpy.run_path(str(ROOT / "scripts/make_page"))["npm"]()
    install = [*npm, "install", "--prefix", tmp_path, "--no-audit", "--ignore-scripts", "amqplib@0.10.9"]
    subprocess.run(install, env=environment, check=True)
    environment["NODE_PATH"] = str(tmp_path / "node_modules")
    caller = connect()
    with caller.worker():
        command = ["node", PROGRAMS / "amqplib_caller.cjs", caller.site.url, "calls"]
        printed = subprocess.check_output(command, env=environment, timeout=PATIENCE)
    got = [(name, reply.get("result") or reply["reason"]) for name, reply in map(json.loads, printed.splitlines())]
    headers = NORTH | {"n": -300, "share": 0.25, "urgent": True}
    assert got == [("return", headers), ("fail", headers), ("reject", "rejected")] * 2


def test_a_result_that_rabbitmq_refuses_is_answered_with_an_error_also_from_the_store(connect, node):
    set_size = "application:set_env(rabbit, max_message_size, {0}), persistent_term:put(max_message_size, {0})."
    node.ctl("eval", set_size.format(2 << 20))
    try:
        caller = connect("sqlite")
        with caller.worker():
            for what in "fail", "return":
                assert caller.call(what, {"do": what, "size": 3 << 20})["reason"] == "bad_result"
    finally:
        node.ctl("eval", set_size.format(128 << 20))


def test_the_full_reply_queue_of_one_caller_holds_up_no_other(connect):
    caller = connect()
    caller.channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    for _ in range(80):
        caller.send("return", {"do": "return", "size": 1 << 20}, reply_to="full")
    with caller.worker() as worker:
        assert caller.call("return") == answer(NORTH)
        worker.wait_log("replies_dropped")
        for _ in range(2):
            until(
                lambda: caller.channel.basic_get("full", auto_ack=True)[0], "a refused reply comes when there is room"
            )
