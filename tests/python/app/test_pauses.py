"""Paused queues in tests of an application; tests/system/admin/test_pauses.py has real workers."""

from __future__ import annotations

import json
import time

import leveret
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine


def test_an_engine_sees_pauses_and_its_clock_ends_them() -> None:
    app = leveret.App()
    ran: list[int] = []

    @app.task
    def note(n: int) -> None:
        ran.append(n)

    with Engine(app) as engine:
        client = connection_of(app).client()
        note.send(1)
        client.set_facts([("pause/default", json.dumps({"until": None, "since": 0}).encode())])
        assert engine.run_until_idle().succeeded == 0
        assert engine.advance(3600).succeeded == 0
        client.set_facts([("pause/default", None)])
        assert engine.run_until_idle().succeeded == 1

        soon = int((time.time() + 3600 + 60) * 1000)  # the engine's clock has gone an hour ahead
        client.set_facts([("pause/default", json.dumps({"until": soon, "since": 0}).encode())])
        note.send(2)
        assert engine.advance(30).succeeded == 0
        assert engine.advance(60).succeeded == 1
    assert ran == [1, 2]


def test_an_engine_takes_a_cancelled_job_with_a_permit_out_of_a_paused_queue() -> None:
    app = leveret.App()
    call = app.task(name="call", limit=leveret.at_most(1, per=60))(lambda: None)
    with Engine(app) as engine:
        _, second = call.send_many([()] * 2)
        assert engine.run_until_idle().succeeded == 1
        app.pause("default")
        engine.advance(120)
        client = connection_of(app).client()
        assert client.stats("default.with-permit")[0]["ready_jobs"] == 1
        second.cancel()
        engine.advance(2)
        assert client.stats("default.with-permit")[0]["ready_jobs"] == 0
        assert second.state() == "cancelled"
