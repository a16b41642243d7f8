"""What survives when the server crashes or pauses, when its schema is dropped, and when a worker dies."""

from __future__ import annotations

import os
import signal
import time

import leveret
import pytest
from support.postgresql_server import PostgresServer
from support.postgresql_site import TESTS, new_site
from support.processes import PATIENCE, python, until

LEASE = 30

FORKS = """if True:
    import os, sys, time
    sys.path.insert(0, sys.argv[1])
    from support.postgresql_site import make_app

    with make_app(sys.argv[2]).worker():
        while not os.path.getsize(sys.argv[3]):
            time.sleep(0.01)
        if os.fork() == 0:
            print(os.getpid())
        time.sleep(600)
"""


@pytest.fixture(scope="module")
def server():
    # Commits that do not wait stay in the server's memory for 10 s.
    with PostgresServer("wal_writer_delay = 10s", "autovacuum = off") as running:
        running.sql("ALTER ROLE app SET synchronous_commit = off")
        yield running


@pytest.fixture
def site(server, tmp_path):
    with new_site(server, tmp_path) as made:
        yield made


def crash(site, seconds=0):
    site.disconnect()
    site.server.kill()
    time.sleep(seconds)
    site.server.start()


def restart(site):
    site.disconnect()
    site.server.restart()


def crash_one_process(site):
    """The server ends all sessions and recovers, but keeps its start time."""
    pid = site.sql("SELECT pg_backend_pid()")[0][0]
    ready = site.server.log().count("ready to accept connections")
    os.kill(pid, signal.SIGKILL)
    site.disconnect()
    until(lambda: site.server.log().count("ready to accept connections") > ready, "the server has recovered")


def pause(site, seconds):
    site.server.pause()
    time.sleep(seconds)
    site.server.resume()


@pytest.mark.long("three crashes of the server")
def test_what_was_answered_survives_a_crash_although_the_role_does_not_wait_for_commits(site):
    job = site.app.tasks["note"].send(site.file, 0)
    crash(site)
    assert site.count("ready") == 1

    with site.new_app().worker():
        assert job.result(PATIENCE) == 0
        crash(site)
        site.check_each_ended_once(range(1))

    assert site.app.tasks["note"].options(delay=3600).send(site.file, 1).cancel()
    crash(site)
    assert site.count("body") == 0


@pytest.mark.long("workers connect again")
@pytest.mark.parametrize(
    "outage",
    [
        crash,
        restart,
        crash_one_process,
        pytest.param(lambda site: pause(site, 4), id="short pause"),
        pytest.param(lambda site: pause(site, LEASE + 2), id="long pause", marks=pytest.mark.nightly("a whole lease")),
        pytest.param(lambda site: crash(site, LEASE + 2), id="long crash", marks=pytest.mark.nightly("a whole lease")),
    ],
)
def test_no_worker_is_taken_for_dead_after_an_outage_of_the_server(site, outage):
    with site.new_app().worker(), site.new_app().worker(), site.new_app().worker():
        job = site.app.tasks["once"].send(site.file, 0, str(site.gate))
        until(lambda: site.runs() == [0], "the job runs")
        outage(site)
        with site.new_app().worker():  # it knows nothing of the outage
            until(lambda: site.count("owner o WHERE is_alive(o)") == 4, "all workers are back")
            site.gate.touch()
            assert job.result(PATIENCE) == 0
        site.check_each_ended_once(range(1))


@pytest.mark.long("waits for heartbeats")
def test_an_old_heartbeat_alone_does_not_make_a_worker_dead(site):
    """That is what workers find after a long pause of the server."""
    with site.new_app().worker(), site.new_app().worker():
        job = site.app.tasks["once"].send(site.file, 0, str(site.gate))
        until(lambda: site.runs() == [0], "the job runs")
        for _ in range(2):
            site.sql("UPDATE owner SET beat = beat - 60000")
            until(lambda: site.count("owner o WHERE is_alive(o)") == 2, "both workers have renewed their heartbeats")
        site.gate.touch()
        assert job.result(PATIENCE) == 0
        site.check_each_ended_once(range(1))


@pytest.mark.long("a dead worker is found after 3 s")
def test_a_forked_child_does_not_keep_the_jobs_of_its_dead_parent(site):
    job = site.app.tasks["note"].send(site.file, 0, str(site.gate))
    with python(FORKS, str(TESTS), site.url(), site.file) as parent:
        child = int(parent.stdout.readline())
        try:
            parent.kill()
            parent.wait()
            until(lambda: site.count("owner o WHERE is_connected(o)") == 0, "the parent's session has ended")
            site.gate.touch()
            with site.app.worker():
                assert job.result(PATIENCE) == 0
        finally:
            os.kill(child, signal.SIGKILL)


def test_senders_and_workers_go_on_after_the_schema_was_dropped(site):
    note, other, connection = site.app.tasks["note"], site.new_app().tasks["note"], site.connect()
    with site.new_app().worker():
        assert [note.send(site.file, 0).result(PATIENCE), other.send(site.file, 1).result(PATIENCE)] == [0, 1]
        site.sql(f"DROP SCHEMA {site.schema} CASCADE")
        assert note.send(site.file, 2).result(PATIENCE) == 2
        job = other.options(transaction=connection).send(site.file, 3)
        connection.commit()
        assert job.result(PATIENCE) == 3


@pytest.mark.long("waits for the deadline of a send")
def test_a_send_that_the_server_does_not_answer_is_unknown(server):
    with leveret.App(server.new_url(), publish_deadline=1) as app:
        app.send_task("ship", queue="default")
        server.pause()
        try:
            with pytest.raises(leveret.PublishUnknown, match="may have been stored"):
                app.send_task("ship", queue="default")
        finally:
            server.resume()
