"""`leveret top`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from leveret._admin.queues.listing import Queue, list_queues, oldest_wait
from leveret._admin.queues.workers import WorkerReport, workers
from leveret._admin.wording import counted
from leveret._base.durations import duration
from leveret.cli import _common
from leveret.cli.queues import queue_columns

if TYPE_CHECKING:
    from rich.console import RenderableType

    from leveret._core import Client

_SHOWN_JOBS = 20
"""Those that have run longest."""
_SHOWN_WORKERS = 12
"""The busiest ones, so that the jobs below them are seen too."""
_SOONEST = 0.5
"""Seconds between two reports of a worker, at least."""


@click.command("top", epilog="Example: leveret top --url amqp://localhost --once --json")
@_common.queue_options
@_common.url_option
@click.option(
    "--interval",
    type=_common.Seconds(0.2, 3600),
    default=1.0,
    show_default=True,
    metavar="DURATION",
    help="The time between updates.",
)
@click.option("--once", is_flag=True, help="Print the figures once, after one interval, and exit.")
@_common.as_json
def command(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    interval: float,
    once: bool,
    as_json: bool,
) -> int:
    """Watch queues and workers live, until Ctrl-C.

    Without names, it shows the same queues as `leveret queues`. Workers report every 5 seconds.
    """
    if as_json and not once:
        raise click.UsageError("--json needs --once.")
    if not once and not sys.stdout.isatty():
        raise click.UsageError("Cannot update the view, since standard output is not a terminal: add --once.")
    broker = _common.existing_broker(url)
    try:
        view = _View(broker, [*names, *queues], _common.shown_url(url))
        if once:
            view.look()
            time.sleep(interval)
            facts = view.look()
            if as_json:
                _common.emit(facts.as_json())
            else:
                _print_once(facts)
            return 0
        _live(view, interval)
    except KeyboardInterrupt:
        pass
    return 0


class _Report(NamedTuple):
    """What is remembered of a worker's report."""

    time: float
    counts: tuple[int, int]
    """Of jobs that ended, and of attempts that failed."""
    rates: tuple[float, float]
    """Of the same, a second."""


class _QueueRow(NamedTuple):
    queue: Queue
    oldest_s: float | None
    messages_change_per_s: float | None = None
    jobs_change_per_s: float | None = None


class _WorkerRow(NamedTuple):
    worker: WorkerReport
    jobs_per_s: float
    failures_per_s: float


class _Facts(NamedTuple):
    """What one look at the broker has shown."""

    url: str
    time: float
    queues: list[_QueueRow]
    workers: list[_WorkerRow]

    def as_json(self) -> dict[str, Any]:
        return {
            "url": self.url,
            "time": self.time,
            "queues": [
                {**queue.as_json(), "oldest_s": oldest, "messages_change_per_s": messages, "jobs_change_per_s": jobs}
                for queue, oldest, messages, jobs in self.queues
            ],
            "workers": [
                {**worker.as_json(), "jobs_per_s": jobs, "failures_per_s": failures}
                for worker, jobs, failures in self.workers
            ],
        }


class _View:
    """Looks at a broker again and again."""

    def __init__(self, broker: Client, names: list[str], url: str) -> None:
        self._broker = broker
        self._names = names
        self._url = url
        self._last: dict[str, tuple[float, int, int]] = {}
        """When a queue was looked at, and how many messages and jobs were there."""
        self._reports: dict[str, _Report] = {}
        """The last ones, by the worker's key."""

    def look(self) -> _Facts:
        """Ask the broker."""
        now = time.time()
        queues = [self._queue(queue, now) for queue in list_queues(self._broker, self._names)]
        return _Facts(self._url, round(now, 3), queues, [self._worker(worker) for worker in workers(self._broker)])

    def _queue(self, queue: Queue, now: float) -> _QueueRow:
        messages = queue.ready + (queue.delayed or 0) + (queue.parked or 0) + (queue.running or 0)
        jobs = queue.waiting + queue.scheduled + (queue.parked or 0) + (queue.running_jobs or 0)
        oldest = oldest_wait(self._broker, queue)
        row = _QueueRow(queue, None if oldest is None else round(oldest, 3))
        if queue.approximate:  # such a count stands still, and then jumps
            return row
        then, old_messages, old_jobs = self._last.get(queue.name, (now, 0, 0))
        self._last[queue.name] = now, messages, jobs
        if now <= then:
            return row
        return row._replace(
            messages_change_per_s=round((messages - old_messages) / (now - then), 1),
            jobs_change_per_s=round((jobs - old_jobs) / (now - then), 1),
        )

    def _worker(self, worker: WorkerReport) -> _WorkerRow:
        reported = worker.reported / 1000
        counts = (worker.succeeded + worker.dead, worker.retried + worker.dead)
        last = self._reports.get(worker.key, _Report(worker.started / 1000, (0, 0), (0.0, 0.0)))
        if reported - last.time > _SOONEST:
            seconds = reported - last.time
            jobs, failures = (max(0, now - then) for now, then in zip(counts, last.counts, strict=True))
            last = _Report(reported, counts, (round(jobs / seconds, 1), round(failures / seconds, 1)))
            self._reports[worker.key] = last
        return _WorkerRow(worker, *last.rates)


def _tables(facts: _Facts, workers_shown: int) -> list[tuple[list[str], list[list[Any]]]]:
    """Return what is shown: headers and rows of each table."""
    shown = [row for row in facts.queues if _common.in_table(row.queue)]
    queues = queue_columns([row.queue for row in shown])
    queues["oldest"] = [None if row.oldest_s is None else duration(row.oldest_s) for row in shown]
    queues["change/s"] = [None if row.jobs_change_per_s is None else f"{row.jobs_change_per_s:+,.1f}" for row in shown]
    found = [
        [
            _common.short_name(w.name),
            w.state,
            w.threads,
            len(w.running),
            f"{jobs:,.1f}",
            f"{failures:,.1f}",
            ", ".join(w.main_queues),
        ]
        for w, jobs, failures in sorted(facts.workers, key=lambda row: -len(row.worker.running))
    ]
    running = [
        [_common.short_name(w.name), job.task, job.id, duration(facts.time - job.since / 1000)]
        for w, job in sorted(
            ((w, job) for w, _, _ in facts.workers for job in w.running), key=lambda each: each[1].since
        )
    ]
    return [
        (list(queues), [list(row) for row in zip(*queues.values(), strict=True)]),
        (["worker", "state", "threads", "running", "jobs/s", "failures/s", "queues"], found[:workers_shown]),
        (["worker", "runs", "job", "for"], running[:_SHOWN_JOBS]),
    ]


def _sum(facts: _Facts) -> str:
    """Return a line about all workers."""
    found = facts.workers
    if not found:
        return "no workers are running: start one by leveret worker"
    threads, running = sum(w.worker.threads for w in found), sum(len(w.worker.running) for w in found)
    jobs, failures = sum(w.jobs_per_s for w in found), sum(w.failures_per_s for w in found)
    many = counted(len(found), "worker")
    return f"{many}, {running:,} jobs on {threads:,} threads, {jobs:,.1f} jobs/s, {failures:,.1f} failures/s"


def _print_once(facts: _Facts) -> None:
    print(facts.url)
    print(_sum(facts))
    for header, rows in _tables(facts, len(facts.workers)):
        if rows:
            _common.print_table(header, rows)


def _render(facts: _Facts) -> RenderableType:
    from rich import box
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    parts: list[RenderableType] = [Text(f"{facts.url}   {time.strftime('%H:%M:%S')}   press Ctrl-C to stop")]
    parts.append(Text(_sum(facts)))
    for header, rows in _tables(facts, _SHOWN_WORKERS):
        if not rows:
            continue
        table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
        for name in header:
            table.add_column(name, overflow="ellipsis", no_wrap=True, min_width=0 if name == "queues" else len(name))
        for row in rows:
            table.add_row(*(Text(_common.cell_text(cell)) for cell in row))
        parts.append(table)
    return Group(*parts)


def _live(view: _View, interval: float) -> None:
    from rich.live import Live

    with Live(_render(view.look()), screen=True, auto_refresh=False) as live:
        while True:
            time.sleep(interval)
            live.update(_render(view.look()), refresh=True)
