"""Looks at the broker: once for all viewers, at most every 2 seconds, and every 5 seconds for the history."""

from __future__ import annotations

import logging
import sqlite3
import threading
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.limits.listing import longest_waits
from leveret._admin.queues.stalls import Stalls
from leveret._admin.queues.totals import Queues, QueueTotal, with_busy_readers
from leveret._admin.queues.workers import WorkerReport, reports
from leveret.dashboard.cache import Shared
from leveret.dashboard.errors import status_of
from leveret.dashboard.health import Late
from leveret.dashboard.history import History, now_ms
from leveret.dashboard.rates import PerSecond, Rates
from leveret.schedules.lateness import LateSchedules

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.scrubbing import Scrubber

_EVERY = 5.0
"""Seconds: as often as workers report."""
_RETURN = 60_000
"""Milliseconds in which workers connect again to a broker that was away."""
_log = logging.getLogger("leveret.dashboard")


class Seen(NamedTuple):
    """A snapshot of the broker."""

    time: int
    queues: list[QueueTotal]
    workers: list[WorkerReport]
    rates: PerSecond
    late: list[Late]
    stalls: dict[str, float]
    """The seconds for which jobs of a queue have waited while none started."""
    awaited: frozenset[str]
    """The queues that workers read before the broker was away, if it has just come back."""
    limits: dict[str, float]
    """The seconds for which the oldest job has waited for each limit."""


class Watch:
    """Reads the broker on demand, and collects the history from `start` to `stop`."""

    def __init__(self, broker: Broker, history: History, scrubber: Scrubber) -> None:
        self._scrubber = scrubber
        self._broker = broker
        self._history = history
        self._rates = Rates()
        self._queues = Queues()
        self._schedules: LateSchedules | None = None
        self.asked: set[str] = set()
        """Queues that a viewer has searched by name."""
        self._stalls = Stalls()
        self._missed = -_RETURN
        """When the broker last failed to answer."""
        self._awaited: frozenset[str] = frozenset()
        self._shared = Shared(self._ask)
        self.latest = Seen(0, [], [], PerSecond({}, {}, {}), [], {}, frozenset(), {})
        """The last snapshot that was read successfully."""
        self._ended = threading.Event()
        self._thread: threading.Thread | None = None

    def now(self) -> Seen:
        """Return a snapshot, cached for 2 seconds, or longer if reading it was slow. Raises broker errors."""
        return self._shared.get()

    def forget(self) -> None:
        """Discard the cached snapshot."""
        self._shared.forget()

    def _ask(self) -> Seen:
        try:
            return self._broker.ask(self._look)
        except Exception:
            self._missed = now_ms()
            self._awaited = self.latest.awaited.union(*(worker.main_queues for worker in self.latest.workers))
            raise

    def _look(self, client: Client) -> Seen:
        found = reports(client)
        workers = [worker for worker in found if not worker.stopped]
        rows = self._queues.rows(client, self._names(found), workers)
        rows, now = with_busy_readers(client, rows, workers), now_ms()
        rates = self._rates.add(found, rows, now)
        self._history.add(found, sum(row.waiting for row in rows), now)
        stalls = self._stalls.add(rows, found, now / 1000)
        awaited = self._awaited if now - self._missed < _RETURN else frozenset[str]()
        limits = longest_waits(client) if any(row.parked for row in rows) else {}
        self.latest = Seen(now, rows, workers, rates, self._late(client, now), stalls, awaited, limits)
        return self.latest

    def _names(self, found: list[WorkerReport]) -> set[str]:
        """Return the queues that are known of, for brokers that cannot list theirs."""
        tasks = {task.queue for task in self._broker.app.tasks.values()}
        known = {} if self._schedules is None else self._schedules.known.in_force()
        schedules = {definition.queue for definition, _ in known.values()}
        return (
            {"default", "native"}
            | self.asked
            | tasks
            | schedules
            | {queue for worker in found for queue in (*worker.queues, *worker.task_queues)}
        )

    def _late(self, client: Client, now: int) -> list[Late]:
        """Return the schedules whose job should have run and has not."""
        if self._schedules is None or self._schedules.client is not client:
            self._schedules = LateSchedules(client)
        seconds = self._schedules.seconds(now / 1000)
        return [Late(name, now - int(late * 1000)) for name, late in seconds.items() if late]

    def start(self) -> None:
        """Collect the history on a thread of its own."""
        self._ended.clear()
        self._thread = threading.Thread(target=self._collect, name="leveret-dashboard-history", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread."""
        self._ended.set()
        if self._thread is not None:
            self._thread.join()

    def _collect(self) -> None:
        failed = ""
        while not self._ended.is_set():
            try:
                self._shared.get()
                self._scrubber.look()
                failed = ""
            except Exception as error:  # noqa: BLE001 - the next look may succeed
                text = f"cannot look at the broker: {error}"
                if text != failed:
                    expected = status_of(error) is not None or isinstance(error, sqlite3.Error)
                    _log.warning("%s", text, exc_info=None if expected else error)
                failed = text
            self._ended.wait(_EVERY)
