"""A machine vanishes within a request, and the server goes on waiting for it with the request's locks."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
from support.postgresql_schema import query, shop
from support.postgresql_server import new_schema
from support.processes import PATIENCE, python, until

pytestmark = pytest.mark.long("waits until a worker takes a machine for lost")

EXECUTE = b"E\0\0\0\t\0\0\0\0\0"
SENDER = "import sys, leveret; leveret.App(sys.argv[1]).send_task('echo', queue='default', idempotency_key=sys.argv[2])"


@contextmanager
def lost_sender(port, url, key):
    """Lets the server run a program's send, but neither get its commit nor see the connection close."""
    vanished, over = threading.Event(), threading.Event()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", port)) as far:
                while data := (source := select.select([self.request, far], [], [])[0][0]).recv(1 << 20):
                    if key.encode() in data:
                        far.sendall(data[: data.index(EXECUTE)] + EXECUTE)
                        vanished.set()
                        over.wait()
                        return
                    (self.request if source is far else far).sendall(data)

    with socketserver.TCPServer(("127.0.0.1", 0), Relay) as relay, ThreadPoolExecutor() as threads:
        relay.timeout = PATIENCE
        threads.submit(relay.handle_request)
        try:
            with python(SENDER, url.replace(f":{port}", f":{relay.server_address[1]}"), key):
                assert vanished.wait(PATIENCE)
            yield
        finally:
            over.set()


def test_a_worker_ends_the_requests_of_lost_machines_and_no_transaction_of_the_application(postgres):
    name = new_schema()
    login = postgres.add_role(name, "secret", "IN ROLE app")
    url = f"{login}?schema={name}&role=app"
    writers = "SELECT state FROM pg_stat_activity WHERE usename = %s AND backend_xid IS NOT NULL ORDER BY 1"
    with shop(url) as app, psycopg.connect(login) as own, ExitStack() as stack:
        echo = app.tasks["echo"]
        job = echo.options(transaction=own).send(1)
        stack.enter_context(lost_sender(postgres.port, url, "first-key"))
        strict = f"{url}&options=-cdefault_transaction_isolation%3Dserializable"
        stack.enter_context(lost_sender(postgres.port, strict, "second-key"))
        states = [("active",), ("active",), ("idle in transaction",)]
        until(lambda: query(login, writers, name) == states, "the server has run both sends")
        with app.worker():
            until(lambda: ("active",) not in query(login, writers, name), "the worker has ended them")
            for key in ("first-key", "second-key"):
                assert echo.options(idempotency_key=key).send(key).result(PATIENCE) == [[key], {}]
            own.commit()
            assert job.result(PATIENCE) == [[1], {}]


def test_the_server_probes_a_silent_connection_within_seconds(postgres):
    url = postgres.new_url()
    with shop(url) as app:
        app.tasks["echo"].send()
        query(url, "ALTER TABLE leveret.body ADD probed text DEFAULT current_setting('tcp_keepalives_idle')")
        app.tasks["echo"].send()
    assert query(url, "SELECT probed FROM leveret.body ORDER BY msg")[-1] == ("30",)
