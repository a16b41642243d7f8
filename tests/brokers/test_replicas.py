"""Streams with fewer replicas than the cluster has servers, as when servers have joined later."""

from __future__ import annotations

import json
import time
import uuid
from typing import TYPE_CHECKING

import leveret as library
import pytest
from leveret import _core
from support.effects import Effects
from support.processes import Broker, leveret, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from support.rabbitmq_cluster import RabbitCluster

STREAMS = ["leveret.cancelled", "leveret.control", "leveret.facts"]
"""Those without which workers start no job."""


@pytest.fixture
def vhost(cluster: RabbitCluster) -> Iterator[str]:
    """A virtual host with the queue jobs and the streams, so that other tests keep their replicas."""
    name = f"replicas-{uuid.uuid4().hex[:12]}"
    cluster.nodes[0].add_vhost(name)
    with library.App(cluster.url_of(name)) as app:
        app.send_task("effect", [], queue="jobs").cancel()  # makes the streams
    yield name
    cluster.nodes[0].ctl("eval", f'rabbit_vhost:delete(<<"{name}">>, <<"tests">>).')


def test_a_worker_hears_of_cancelled_jobs_by_servers_that_have_no_replica_of_the_stream(
    cluster: RabbitCluster, vhost: str, tmp_path: Path, effects: Path
) -> None:
    first, *others = cluster.nodes
    cluster.keep_only_replica(vhost, "leveret.control", first)
    # Only servers without one: the worker says soon what helps.
    alone = Broker(cluster.url_of(vhost, others), "jobs", tmp_path)
    began = time.monotonic()
    with alone.worker(effects) as worker:
        assert time.monotonic() - began < 25
        worker.wait_log("rabbitmq-streams add_replica")
        worker.stop()
    with library.App(cluster.url_of(vhost)) as app:
        jobs = Effects(app, "jobs").effect.send_many((str(alone.effects_file), n) for n in range(1, 20))
        jobs[7].cancel()
    for _ in range(3):  # each begins with a server of its own choice
        with Broker(cluster.url_of(vhost), "jobs", tmp_path).worker(effects) as worker:
            until(lambda: len(alone.times_run()) >= 18, "the others run")
            worker.stop()
            assert not any("cancelled_jobs_unknown" in line for line in worker.log), worker.log
    assert 8 not in alone.times_run()


def test_a_worker_reads_streams_that_no_server_has_together(
    cluster: RabbitCluster, vhost: str, tmp_path: Path, effects: Path
) -> None:
    for stream, node in zip(STREAMS, cluster.nodes, strict=True):
        cluster.keep_only_replica(vhost, stream, node)
    jobs = Broker(cluster.url_of(vhost), "jobs", tmp_path)
    with library.App(jobs.url) as app:
        effect = Effects(app, "jobs", ignore_result=True).effect
        effect.send(str(jobs.effects_file), 1).cancel()
        effect.send(str(jobs.effects_file), 2)
    with jobs.worker(effects) as worker:
        until(lambda: 2 in jobs.times_run(), "the other job runs")
        worker.stop()
    assert jobs.times_run() == {2: 1}


@pytest.mark.parametrize("stream", ["leveret.control", "leveret.facts"])
def test_a_worker_waits_for_the_only_server_with_a_replica_and_says_so(
    cluster: RabbitCluster, vhost: str, tmp_path: Path, effects: Path, stream: str
) -> None:
    event = "pauses_unknown" if stream == "leveret.facts" else "cancelled_jobs_unknown"
    only = cluster.nodes[2]
    cluster.keep_only_replica(vhost, stream, only)
    jobs = Broker(cluster.url_of(vhost), "jobs", tmp_path)
    with library.App(jobs.url) as app, jobs.worker(effects) as worker:
        effect = Effects(app, "jobs", ignore_result=True).effect
        effect.send(str(jobs.effects_file), 1)
        until(lambda: 1 in jobs.times_run(), "a job runs")
        before = len(worker.log)
        only.stop_node()
        try:
            worker.wait_log(event, after=before)
            said = next(line for line in worker.log[before:] if event in line)
            assert "start the servers" in said
            assert f"add_replica -p VHOST {stream}" in said
            assert "starts no job" in said
            effect.send(str(jobs.effects_file), 2)
            client = _core.Client(jobs.url, 30.0, 65536)
            until(lambda: client.stats("jobs")[0]["ready"] == 0, "the worker has the job")
            client.close(1.0)
            assert 2 not in jobs.times_run()
        finally:
            only.start()
        until(lambda: 2 in jobs.times_run(), "the job runs when the server is back")
        worker.stop()


@pytest.mark.parametrize("tag", ["administrator", "policymaker"])
def test_the_doctor_warns_of_a_stream_with_too_few_replicas(cluster: RabbitCluster, vhost: str, tag: str) -> None:
    """An administrator sees the cluster's servers. For others, those of the URL count."""
    first = cluster.nodes[0]
    first.ctl("eval", f'rabbit_auth_backend_internal:add_user(<<"{vhost}">>, <<"guest">>, <<"tests">>).')
    first.ctl("eval", f'rabbit_auth_backend_internal:set_tags(<<"{vhost}">>, [{tag}], <<"tests">>).')
    first.ctl("set_permissions", "-p", vhost, vhost, ".*", ".*", ".*")
    url = cluster.url_of(vhost, [first] if tag == "administrator" else None).replace("//guest", f"//{vhost}")

    def found() -> dict[str, str]:
        answer = leveret("doctor", "--url", url, "--management", cluster.management, "--json")
        return next(check for check in json.loads(answer.stdout)["checks"] if check["check"] == "replicas")

    assert found()["status"] == "ok"
    cluster.keep_only_replica(vhost, "leveret.control", first)
    until(lambda: found()["detail"].startswith(f"leveret.control is only on {first.name}: "), "it names the stream")
    warning = found()
    assert warning["status"] == "warning"
    assert f"rabbitmq-streams add_replica -p {vhost} " in warning["detail"]
