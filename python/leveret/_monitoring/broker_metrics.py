"""Metrics of queues, workers and schedules. They are the same for all workers, so one of them reads them: the leader.

Only workers whose `/metrics` is read try to become the leader. A worker that stops leading, or cannot read the queues,
reports no series for them: old values would look like a lasting backlog.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from leveret._admin.queues.workers import workers
from leveret._base.errors import Closed, Error, Unsupported
from leveret._jobs.connection import Connection

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leveret._admin.queues.totals import QueueTotal
    from leveret._core import Client

    type Rows = list[tuple[Any, ...]]
    """The arguments of `leveret._monitoring.metrics.Family`."""

_ROLE = "metrics"
_STEP = 1.0
"""Seconds after which a leader must ask again."""
_PATIENCE = 2.0
"""Seconds that an answer may take. Prometheus waits for 10."""
_UNREAD = 180.0
"""Seconds without a request after which another worker may lead."""
_MOST_IDLE = 100
"""If more queues than this are empty and have no worker or task, they get no series."""


class Watch:
    """Reads the queues when `/metrics` is asked for, on a thread of its own: the broker may hang."""

    def __init__(self, *, alone: bool = False) -> None:
        """Make it. Nothing runs before the first request. One that is `alone` reads without being the leader."""
        self._alone = alone
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._asked = self._answered = self._given = 0
        self._last = 0.0
        """When the last request came."""
        self._names: frozenset[str] = frozenset()
        self._found: tuple[Rows, str] = [], ""

    def look(self, url: str, names: Iterable[str]) -> tuple[Rows, str]:
        """Return the metrics, or why there are none. `names` are for a broker that cannot list its queues."""
        with self._changed:
            self._names = frozenset(names)
            self._last = time.monotonic()
            self._asked += 1
            ticket = self._asked
            if self._thread is None or not self._thread.is_alive():
                self._thread = threading.Thread(target=self._run, args=(url,), name="leveret-metrics", daemon=True)
                self._thread.start()
            self._changed.notify_all()
            in_time = self._changed.wait_for(lambda: self._answered >= ticket, _PATIENCE)
            # Hundreds of queues take longer each time. Then a request gets the answer that came too late for the last.
            if not in_time and self._given == self._answered:
                return [], f"no metrics of queues: the broker did not answer within {_PATIENCE:g} s"
            self._given = self._answered
            return self._found

    def _run(self, url: str) -> None:
        """Become the leader if there is none, and answer requests until none has come for a few minutes."""
        connection = Connection(url, publish_deadline=None, batch_bytes=None, linger=None, results=None)
        reader: Reader | None = None
        try:
            while True:
                began = time.monotonic()
                with self._changed:
                    if began - self._last > _UNREAD:
                        self._thread, self._given = None, self._answered
                        break
                    asked, names = self._asked, self._names
                found: tuple[Rows, str] = [], ""
                try:
                    client = connection.client()
                    if not (self._alone or _leads(client)):
                        found = [], "no metrics of queues: another worker has them"
                    elif asked > self._answered:
                        reader = reader or Reader(client)
                        found = reader.read(names), ""
                except Closed:
                    raise
                except Error as error:
                    found = [], f"no metrics of queues: {' '.join(str(error).split())}"
                with self._changed:
                    if asked > self._answered:
                        self._found, self._answered = found, asked
                        self._changed.notify_all()
                    left = _STEP - (time.monotonic() - began)
                    self._changed.wait_for(lambda: self._asked > self._answered, max(0.0, left))
            if not self._alone:
                connection.client().stop_leading(_ROLE)
        except Error:
            pass  # the process exits, or another worker leads some seconds later
        finally:
            connection.close(0)


def _leads(client: Client) -> bool:
    """Tell whether this process leads. If the broker does not support leaders, every process leads."""
    try:
        return client.lead(_ROLE)
    except Unsupported:
        return True


class Reader:
    """Reads what the broker knows of queues, workers and schedules. One thread at a time may use it."""

    def __init__(self, client: Client) -> None:
        """Make it for a connection. Reads nothing yet."""
        from leveret._admin.queues.stalls import Stalls
        from leveret._admin.queues.totals import Queues
        from leveret.schedules.lateness import LateSchedules

        self._client = client
        self._queues = Queues()
        self._stalls = Stalls()
        self._schedules = LateSchedules(client)

    def read(self, names: Iterable[str]) -> Rows:
        """Return the metrics. `names` are for a broker that cannot list its queues.

        Raises:
            leveret.Error: If the broker does not answer.
        """
        from leveret._admin.limits.listing import longest_waits
        from leveret._admin.queues.totals import QueueTotal, with_busy_readers

        live = workers(self._client)
        of_tasks = {queue for worker in live for queue in worker.task_queues}
        read = {queue for worker in live for queue in worker.queues}
        named = {*names, *of_tasks, *read}
        rows = self._queues.rows(self._client, named, live)
        idle = {row.name for row in rows if row.is_empty and not row.consumers and not row.paused} - named
        rows = [row for row in rows if len(idle) <= _MOST_IDLE or row.name not in idle]
        found = with_busy_readers(self._client, rows, live)
        unused = sorted(of_tasks.difference(row.name for row in found))  # the first job or worker creates a queue
        found += [QueueTotal(name, ready_jobs=0, running_jobs=0, dead=0, consumers=0) for name in unused]
        stalls = self._stalls.add(found, live, time.monotonic())
        longest: dict[str, float] = {}
        for worker in live:
            for job in worker.running:
                longest[job.task] = max(longest.get(job.task, 0.0), (worker.reported - job.since) / 1000)

        def series(value: Callable[[QueueTotal], float | None], **labels: str) -> list[tuple[Any, ...]]:
            """Return a series for each queue of which the broker can tell this."""
            return [("", {"queue": row.name, **labels}, known) for row in found if (known := value(row)) is not None]

        states = ("ready", "delayed", "parked", "running", "dead")
        messages = [sample for state in states for sample in series(attrgetter(state), state=state)]
        of_jobs = zip(states, ("ready_jobs", "delayed_jobs", "parked", "running_jobs", "dead"), strict=True)
        jobs = [sample for state, count in of_jobs for sample in series(attrgetter(count), state=state)]
        prefetched = series(lambda row: row.prefetched_jobs)
        oldest = series(lambda row: row.oldest_s if row.waiting else 0)
        inexact = series(lambda row: int(row.dead_at_least))
        stalled = series(lambda row: stalls.get(row.name, 0))
        running = [("", {"task": task}, seconds) for task, seconds in longest.items()] or [("", {}, 0)]
        paused = series(lambda row: int(row.paused))
        consumers = series(lambda row: row.consumers)
        late = [("", {"schedule": name}, seconds) for name, seconds in self._schedules.seconds().items()]
        failing = [("", {"application": name}, 1) for name in self._schedules.known.troubles]
        limits: list[tuple[Any, ...]] = []
        with suppress(Error):  # RabbitMQ's queues have their metrics also while its store is down
            if any(row.parked for row in found):
                limits = [("", {"limit": name}, seconds) for name, seconds in longest_waits(self._client).items()]
        return [
            ("leveret_queue_messages", "gauge", "Messages of a queue. One has one job or many.", messages),
            ("leveret_queue_jobs", "gauge", "Jobs of a queue.", jobs),
            ("leveret_queue_prefetched_jobs", "gauge", "Jobs that workers have received and not started.", prefetched),
            ("leveret_queue_dead_at_least", "gauge", "1 if a queue may have more dead jobs than counted.", inexact),
            ("leveret_queue_stalled_seconds", "gauge", "How long jobs have waited while none started.", stalled),
            ("leveret_longest_running_seconds", "gauge", "How long the oldest running job has run.", running),
            ("leveret_queue_oldest_seconds", "gauge", "How long the oldest job has waited.", oldest),
            ("leveret_limit_oldest_seconds", "gauge", "How long the oldest job has waited for a limit.", limits),
            ("leveret_queue_paused", "gauge", "1 while a queue is paused.", paused),
            ("leveret_queue_consumers", "gauge", "Workers that take from a queue.", consumers),
            ("leveret_workers", "gauge", "Workers that live.", [("", {}, len(live))]),
            ("leveret_schedule_late_seconds", "gauge", "Since when a schedule's run is due; 0 if none is.", late),
            ("leveret_schedule_table_failing", "gauge", "1 while a table of schedules has an error.", failing),
            *self._cap(),
        ]

    def _cap(self) -> Rows:
        """Return the metrics of the cap on results, if the broker has one and its store answers."""
        from leveret._admin.jobs.result_cap import read_cap

        with suppress(Error):
            if self._client.health()[0] == "connected":
                cap, dropped, _ = read_cap(self._client)
                return [
                    ("leveret_results_cap_bytes", "gauge", "The cap on stored results.", [("", {}, cap)]),
                    ("leveret_results_dropped_bytes", "gauge", "What the cap has dropped early.", [("", {}, dropped)]),
                ]
        return []
