"""Deletes the dead jobs that an application keeps no longer: `App(keep_dead=timedelta(days=30))`."""

from __future__ import annotations

import logging
import threading
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING

from leveret import _core
from leveret._admin.jobs.stored import DeadJob, page_for_all
from leveret._admin.queues.listing import stats_of
from leveret._admin.queues.workers import reports
from leveret._base import clock
from leveret._base.queue_names import ordered_queue
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, registry_of
from leveret._tasks.spec import spec_of
from leveret.errors import Closed, Error, NotFound

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._core import Client

_SHORTEST = 1000
_LONGEST = 3_600_000
"""The most milliseconds between two checks."""
_FIRST_PAGE = 100
_STEP = 2.0
"""Seconds between two turns of `DeletingOldDead`."""

_log = logging.getLogger("leveret.schedules")


class OldDead:
    """The dead jobs of an app that are too old."""

    def __init__(self, app: AnyApp, keep_ms: int, client: Client) -> None:
        """Create it for an app that keeps dead jobs for the given time."""
        self._app = app
        self._keep = keep_ms
        self._client = client
        self._next = 0
        self._thread: threading.Thread | None = None

    def look(self, now: int) -> None:
        """Delete them now and then, on a thread: it may take longer than a schedule can wait."""
        if self._next - _LONGEST <= now < self._next or (self._thread is not None and self._thread.is_alive()):
            return
        self._next = now + min(max(self._keep // 10, _SHORTEST), _LONGEST)
        self._thread = threading.Thread(target=self._drop, args=(now,), name="leveret-old-dead", daemon=True)
        self._thread.start()

    def _drop(self, now: int) -> None:
        try:
            count = self.drop(now)
        except Closed:
            return
        except Error as error:
            _log.warning("cannot delete old dead jobs: %s; trying again later", error)
            return
        if count:
            _log.info("deleted %d dead jobs that were older than %s", count, timedelta(milliseconds=self._keep))

    def drop(self, now: int) -> int:
        """Delete them; return how many there were."""
        count = 0
        for queue in sorted(self._queues()):
            with suppress(NotFound):  # the queue does not exist yet
                if old := dict(self._old(queue, now - self._keep)):
                    count += self._client.drop_dead(queue, list(old.values()), all=False, cursors=list(old))
        return count

    def _queues(self) -> set[str]:
        """Return the queues that may have some. Where the broker can't list them: the app's, and those of workers."""
        if self._client.abilities().lists_queues:
            return {stats.name for stats in stats_of(self._client, "") if stats.dead}
        found: set[str] = set()
        for settings in {task.queue: spec_of(task).settings for task in self._app.load().values()}.values():
            found.update(_core.shard_queue(settings.queue, shard) for shard in range(settings.shards))
            if settings.ordered is True:
                found.update(ordered_queue(settings.queue, shard) for shard in range(_core.ordered_shards))
        found.update(queue for worker in reports(self._client) for queue in worker.queues)
        return found

    def _old(self, queue: str, before: int) -> Iterator[tuple[str, str]]:
        """Give the cursors and ids of the app's jobs in a queue that died before a time.

        They are listed in the order in which they died. One without a time is at least as old as the next one with one.
        """
        tasks = self._app.load()
        queues = {task.queue for task in tasks.values()}
        cursor, more = "", True
        while more:
            entries, more = self._client.dead(queue, cursor, page_for_all(self._client) if cursor else _FIRST_PAGE)
            records = [DeadJob.read(text) for _, text in entries]
            times = enumerate((each.time for each in records), 1)
            old = max((place for place, died in times if died is not None and died < before), default=0)
            for (at, _), each in zip(entries[:old], records, strict=False):
                # A pass through RabbitMQ's dead jobs that ended early has changed their order.
                if (each.time or 0) < before and (each.task in tasks or each.queue in queues):
                    yield at, each.id
            more = more and old > 0
            cursor = entries[-1][0] if entries else ""


class DeletingOldDead:
    """A thread that deletes old dead jobs for a worker without schedules. Otherwise their leader does that."""

    def __init__(self, apps: Sequence[AnyApp]) -> None:
        """Start it, if any of the apps has `keep_dead`."""
        self._stopping = threading.Event()
        for app in apps:
            if (keep_ms := registry_of(app).keep_dead_ms) is not None:
                threading.Thread(target=self._run, args=(app, keep_ms), name="leveret-old-dead", daemon=True).start()

    def stop(self) -> None:
        """Let it end."""
        self._stopping.set()

    def _run(self, app: AnyApp, keep_ms: int) -> None:
        old = None
        while not self._stopping.wait(_STEP):
            with suppress(Error):  # the worker logs that the broker is away
                old = old or OldDead(app, keep_ms, connection_of(app).client())
                old.look(clock.now())
