"""A Celery app that leaves nothing behind, and an engine that runs its jobs."""

from __future__ import annotations

import threading
from contextlib import ExitStack

import pytest
from leveret.celery import Celery, _state, signals
from leveret.celery.app import base
from leveret.testing import Engine


@pytest.fixture
def app(monkeypatch):
    for name in ("CELERY_BROKER_URL", "CELERY_CONFIG_MODULE", "CELERY_RESULT_BACKEND", "DJANGO_SETTINGS_MODULE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(base, "shared", [])
    monkeypatch.setattr(_state.process, "default_app", None)
    monkeypatch.setattr(_state.this_thread, "app", None, raising=False)
    for signal in vars(signals).values():
        if isinstance(signal, signals.Signal):
            monkeypatch.setattr(signal, "receivers", [])
    with Celery("shop", broker=f"memory://celery-{threading.get_ident()}", backend="rpc://") as made:
        yield made
    _state.apps.clear()


@pytest.fixture
def start(app):
    """Starts an engine, once the test has declared its tasks."""
    with ExitStack() as stack:
        yield lambda *queues: stack.enter_context(Engine(app.broker.load(), queues=queues or None))


@pytest.fixture
def heard():
    """Connects to signals, and returns a list that gets (the signal's name, its keywords)."""
    found = []

    def connect(*names):
        for name in names:
            getattr(signals, name).connect(lambda signal, **told: found.append((signal.name, told)), weak=False)
        return found

    return connect
