"""An application hears of each job's end, however it came, with real workers and brokers."""

from __future__ import annotations

import importlib
import json
import os
import sys
import uuid
from typing import TYPE_CHECKING, Any

import pytest
from support.paths import APPS
from support.processes import Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path
    from types import ModuleType

pytestmark = pytest.mark.more


STATES = {
    "returned": "succeeded",
    "retried": "succeeded",
    "rejected": "dead",
    "dead": "dead",
    "killed": "dead",
    "too long": "dead",
}


class Heard:
    """The application of apps/ended.py, loaded for one test."""

    def __init__(self, app: ModuleType, notes: Path, queue: str) -> None:
        self.app = app
        self.notes = notes
        self.queue = queue

    def ends(self) -> dict[str, dict[str, Any]]:
        """Return the last end of each job that the application has heard of."""
        text = self.notes.read_text() if self.notes.exists() else ""
        ends = [json.loads(line) for line in text[: text.rfind("\n") + 1].splitlines()]
        return {end["id"]: end for end in ends}

    def worker(self) -> Worker:
        """Start a worker of the application."""
        return Worker("ended:app", "--queue", self.queue, "--processes", "2", "--threads", "1", cwd=APPS)


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def heard(request: pytest.FixtureRequest, url_on, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Heard:
    """The application on each broker."""
    queue = f"ended-{uuid.uuid4().hex[:12]}"
    monkeypatch.setenv("ENDED_BROKER", url_on(request.param))
    monkeypatch.setenv("ENDED_QUEUE", queue)
    monkeypatch.setenv("ENDED_NOTES", str(tmp_path / "notes"))
    monkeypatch.syspath_prepend(str(APPS))
    sys.modules.pop("ended", None)
    return Heard(importlib.import_module("ended"), tmp_path / "notes", queue)


def test_an_application_hears_of_each_end(heard: Heard) -> None:
    end = heard.app.end
    limited = end.options(hard_limit=0.5)  # for this one alone: a busy machine may stop any other for as long
    sent = {(limited if how == "too long" else end).send(how).id: how for how in STATES}
    late = end.options(expires=0.001).send("expired").id
    gone = end.send("cancelled")
    gone.cancel()
    with heard.worker():
        until(lambda: {*sent, late, gone.id} <= heard.ends().keys(), "all ends are heard of")
    ends = heard.ends()
    assert {how: ends[job]["state"] for job, how in sent.items()} == STATES
    assert ends[late]["state"] == "expired"
    assert ends[gone.id]["state"] == "cancelled"
    assert all(end["args"] for end in ends.values())


def test_a_dead_job_can_be_replayed_by_who_hears_of_it(heard: Heard) -> None:
    job = heard.app.end.send("dead").id
    with heard.worker():
        until(lambda: job in heard.ends(), "its end is heard of")
        heard.notes.unlink()
        leveret("dead", "replay", job, "--yes", "--url", os.environ["ENDED_BROKER"], "--queue", heard.queue)
        until(lambda: job in heard.ends(), "its second end is heard of")


def test_each_job_of_a_large_send_is_heard_of(heard: Heard) -> None:
    sent = {job.id for job in heard.app.end.send_many([("returned",)] * 3_000)}
    with heard.worker():
        until(lambda: sent <= heard.ends().keys(), "all ends are heard of")
