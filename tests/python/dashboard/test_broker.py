"""How long the dashboard waits for its broker."""

from __future__ import annotations

import threading
from itertools import chain, repeat

import leveret
import pytest
from leveret.dashboard.broker import Broker
from leveret.dashboard.errors import Refused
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
