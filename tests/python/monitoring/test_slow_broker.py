"""Metrics of queues when reading them takes longer than a request may wait."""

from __future__ import annotations

import threading

from leveret._monitoring import broker_metrics
from support.processes import until


def test_a_late_answer_goes_to_the_next_request_and_to_no_other(url, monkeypatch):
    may_answer = threading.Semaphore(0)
    read = broker_metrics.Reader.read

    def slow(self, names):
        may_answer.acquire()
        return read(self, names)

    monkeypatch.setattr(broker_metrics.Reader, "read", slow)
    monkeypatch.setattr(broker_metrics, "_PATIENCE", 0.01)
    watch = broker_metrics.Watch()
    watch.look(url, ())
    may_answer.release()
    until(lambda: watch.look(url, ())[0], "the late answer is given")
    rows, why = watch.look(url, ())
    assert (rows, "did not answer" in why) == ([], True)
    monkeypatch.setattr(broker_metrics, "_UNREAD", 0)
    may_answer.release(1000)
