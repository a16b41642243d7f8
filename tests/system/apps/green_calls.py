"""`green_calls.py CASE URL`: a program on gevent. Its own greenlets carry the bytes between Leveret and the servers.

So a call that waits without yielding never gets its answer.
"""

from gevent import monkey

monkey.patch_all()

# ruff: noqa: E402 - the patches come first
import re
import socket
import sys
import threading
import uuid
from contextlib import suppress

import gevent
import leveret
from gevent.event import Event
from gevent.server import StreamServer
from leveret._base import greenlets
from leveret.celery import Celery

passing, held = Event(), Event()
passing.set()
connections = set()


def carry(source, target):
    with suppress(OSError):
        while data := source.recv(65536):
            if not passing.is_set() and b"held" in data:
                held.set()
                passing.wait()
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def relayed(address):
    def serve(client, _):
        connections.add(client)
        with socket.create_connection(("127.0.0.1", address[1])) as server:
            gevent.joinall([gevent.spawn(carry, client, server), gevent.spawn(carry, server, client)])
        connections.remove(client)

    relay = StreamServer(("127.0.0.1", 0), serve)
    relay.start()
    return f"127.0.0.1:{relay.server_port}"


url, relays = re.subn(r"127\.0\.0\.1:(\d+)", relayed, sys.argv[2])
assert relays
queue = uuid.uuid4().hex
app = leveret.App(url)


def echo(text: str) -> str:
    return text


KINDS = {
    "plain": {},
    "ordered": {"ordered": True, "key": "text"},
    "strict": {"ordered": "strict", "key": "text"},
    "unique": {"unique_until": "end"},
}
tasks = {name: app.task(name=name, queue=queue, **settings)(echo) for name, settings in KINDS.items()}
plain = tasks["plain"]


def sends():
    request = threading.local()
    request.user = "ann"
    for task in tasks.values():
        task.send("a")
        assert len(task.send_many((request.user + str(n) * 40_000,) for n in range(3))) == 3
    app.send_task("plain", ["a"], queue=queue, delay=60)


def questions():
    job = plain.options(delay=600).send("a")
    assert job.state() == app.find_job(job.id).state == next(job.watch()).state
    assert job.tell("paid", 1)
    assert job.progress() is None
    with suppress(leveret.ResultTimeout):
        job.result(1.5)  # after a second it asks whether a result can still come
    app.pause(queue)
    app.resume(queue)
    assert queue in [each.name for each in app.queues()]
    app.workers()
    list(app.limits())
    assert job.cancel()
    app.erase([job.id])


def worker():
    with app.worker():
        assert plain.send("a").result() == "a"
    plain.send("b")
    assert app.worker().run_until_idle().succeeded == 1


def celery():
    with Celery(broker=url, backend="rpc://") as shop:
        result = shop.send_task("mail", queue=queue, countdown=600)
        assert result.state == "PENDING"
        result.revoke()
        assert result.state == "REVOKED"
    del result
    while connections:
        gevent.sleep(0.01)


def close():
    plain.send("a")
    passing.clear()
    sending = gevent.spawn(plain.send, "held")
    held.wait()
    gevent.spawn(passing.set)
    app.close()
    sending.get()


def killed():
    for task in (plain, tasks["ordered"], tasks["strict"]):
        task.send("a")
        for send, given in ((task.send, "held"), (task.send_many, [("held",)])):
            passing.clear()
            held.clear()
            sending = gevent.spawn(send, given)
            held.wait()
            sending.kill()
            assert isinstance(sending.value, gevent.GreenletExit)
            passing.set()
            task.send("b")


def few_threads():
    start = greenlets.original("start_new_thread")

    def start_two(*args):
        if len(greenlets._calls) >= 2:  # noqa: SLF001 - root ignores the limit on threads
            raise RuntimeError("can't start new thread")
        start(*args)

    greenlets.original = lambda _: start_two
    assert len({each.get().id for each in [gevent.spawn(plain.send, "a") for _ in range(20)]}) == 20


globals()[sys.argv[1]]()
app.close()
