"""A virtual host of RabbitMQ with a SQL store of its own."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, contextmanager
from urllib.parse import quote

import leveret
import psycopg
from faults.pointed import pointed_package
from leveret import _core

from support.paths import APPS
from support.processes import PATIENCE, Worker, until
from support.streams import Host


def create_without_owner(store):
    """Create a store as earlier releases did. Retries and dead jobs then stay in RabbitMQ."""
    with leveret.App(store) as app:
        app.queues()
    if store.startswith("sqlite"):
        with closing(sqlite3.connect(store.removeprefix("sqlite:///"))) as file, file:
            assert file.execute("DELETE FROM once").rowcount == 1
    else:
        server, _, schema = store.partition("?schema=")
        with psycopg.connect(server, options=f"-csearch_path={schema}") as connection:
            assert connection.execute("DELETE FROM once").rowcount == 1


class Site:
    """A virtual host with a store, for the tasks of a module in apps/."""

    def __init__(self, host, store, folder, module="gated"):
        self.host, self.store, self.folder, self.module = host, store, folder, module
        self.url = f"{host.url}?results={quote(store, safe='')}"

    def worker(self, *words, url=None, fault="", banner=True):
        path = f"{pointed_package()}{os.pathsep}{APPS}" if fault else str(APPS)
        environment = {**os.environ, "PYTHONPATH": path, "LEVERET_FAULT_POINT": fault}
        environment["LEVERET_URL"] = url or self.url
        words = ("--processes", "1", "--threads", "2", *words)
        return Worker(f"{self.module}:app", *words, environment=environment, cwd=self.folder, banner=banner)

    def burst(self, *words):
        with self.worker("--burst", *words) as worker:
            return worker.summary()

    def send(self, task, *args, chosen=None, **kwargs):
        return self.app.send_task(task, args, kwargs, queue="default", id=chosen)

    def notes(self):
        file = self.folder / "notes"
        return file.read_text().splitlines() if file.exists() else []

    def count(self, state, queue="default"):
        return self.client.stats(queue)[0][state]

    def at_rabbitmq(self, queue):
        with self.host.client() as plain:
            return plain.stats(queue)[0]["ready"]

    def permits(self):
        """Return how many permits are held, and how many jobs wait for one."""
        gates = self.client.read_gates(prefix="limit ")
        return sum(gate[7] for gate in gates), sum(gate[8] for gate in gates)

    def parked(self, task, *args):
        job = self.send(task, *args)
        until(lambda: self.client.browse("", "parked", job.id, "", 1)[0], "the job is parked")
        return job


@contextmanager
def open_site(node, store, folder, module="gated"):
    site = Site(Host(node), store, folder, module)
    site.client = _core.Client(site.url, PATIENCE, 65536)
    with leveret.App(site.url) as site.app:
        yield site
    site.client.close(PATIENCE)
