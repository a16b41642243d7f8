"""RabbitMQ is well, and the store next to it is away when a program starts."""

import json
import uuid

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.effects import Effects
from support.postgresql_server import PostgresServer
from support.processes import PATIENCE, Broker, until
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


@pytest.mark.long("stops a server of its own")
def test_a_worker_keeps_a_job_that_must_not_start_twice_until_redis_can_note_its_move(node, tmp_path, effects):
    with RedisServer() as store, leveret.App(url := f"{node.url}?results={store.url}") as app:
        broker, gate = Broker(url, f"outage-{uuid.uuid4().hex[:12]}", tmp_path), tmp_path / "gate"
        tasks, path = Effects(app, broker.queue), str(broker.effects_file)
        app.send_task("gated", [path, 0, str(gate)], queue=broker.queue)
        payment = tasks.effect.options(max_crashes=1).send(path, 1)
        with broker.worker(effects, threads=1) as worker:
            until(lambda: broker.effects() and broker.stats()["ready"] == 0, "the worker has both jobs")
            store.stop_server()
            app.pause(broker.queue)
            worker.wait_log("settle_failed")
            assert broker.stats()["ready"] == 0
            store.start()
            until(lambda: broker.stats()["ready"] == 1, "the job is back in its queue")
            gate.touch()
            app.resume(broker.queue)
            assert payment.result(PATIENCE) == 1
