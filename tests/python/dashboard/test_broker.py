"""How long the dashboard waits for its broker, and how often it asks."""

from __future__ import annotations

import threading
from contextlib import closing
from itertools import chain, repeat
from unittest.mock import Mock

import leveret
import leveret.dashboard
import pytest
from leveret._admin.jobs import lookup
from leveret.dashboard.broker import Broker
from leveret.dashboard.errors import Refused
from support.dashboard_requests import ask
from support.processes import PATIENCE


@pytest.mark.parametrize("later", ["connected", "connecting"])
def test_a_question_that_began_without_a_connection_gets_its_full_time_only_if_that_comes(monkeypatch, later):
    states = chain(["connecting"], repeat(later))
    looks, answered = threading.Semaphore(0), threading.Event()

    def state(_):
        looks.release()
        return next(states), ""

    def slow(_):
        assert looks.acquire(timeout=PATIENCE)  # before the question
        assert looks.acquire(timeout=PATIENCE)  # after the short wait
        return later == "connected" or answered.wait(PATIENCE)

    monkeypatch.setattr(Broker, "_state", state)
    with leveret.App("memory://patience") as app:
        broker = Broker(app, patience=PATIENCE)
        if later == "connected":
            assert broker.search(slow)
        else:
            with pytest.raises(Refused, match=r"did not answer within 0\.5 s"):
                broker.search(slow)
        answered.set()
        broker.close()


def test_the_page_of_a_job_takes_its_state_and_the_reason_from_one_look_up(monkeypatch, tmp_path):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        job = app.send_task("greet", queue="mail")
        look_up = Mock(wraps=vars(lookup)["_look_up"])
        monkeypatch.setattr(lookup, "_look_up", look_up)
        with closing(leveret.dashboard.site(app, history=tmp_path / "history.db")) as site:
            page = ask(site, f"/data/job?id={job.id}").json
    assert (page["state"], look_up.call_count) == ("queued", 1)
    assert page["why"].startswith("No worker takes jobs")
