"""RabbitMQ is well, and the store next to it is away when a program starts."""

import json
import uuid

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.postgresql_server import PostgresServer
from support.processes import PATIENCE, until
from support.processes import leveret as command
from support.redis_server import RedisServer


@pytest.mark.long("stops a server of its own")
@pytest.mark.parametrize("server", [PostgresServer, RedisServer], ids=["sql", "redis"])
def test_plain_jobs_are_sent_and_counted_and_the_store_is_used_when_it_is_back(node, server):
    queue = f"outage-{uuid.uuid4().hex[:12]}"
    with server() as store, leveret.App(url := f"{node.url}?results={store.url}") as app:
        store.stop_server()
        job = app.task(name="one", queue=queue)(lambda: 1).send()

        def is_counted():
            shown = command("queues", queue, "--url", url, "--json")
            assert "the store does not answer" in shown.stderr
            (counts,) = json.loads(shown.stdout)["queues"]
            assert counts["dead"] == (None if server is PostgresServer else 0)
            return counts["ready"] == 1

        until(is_counted, "the job is counted")
        store.start()
        with app.worker():
            assert job.result(PATIENCE) == 1
        until(lambda: connection_of(app).client().health()[0] == "connected", "the sender has its store")
        assert app.job(job.id).state() == "succeeded"
