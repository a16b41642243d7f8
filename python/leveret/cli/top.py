"""`leveret top`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from leveret._admin.queues import known_queues, with_pauses, workers
from leveret._base.durations import duration
from leveret.cli import _common

if TYPE_CHECKING:
    from rich.console import RenderableType

    from leveret._core import Client

__all__ = ["command"]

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
    metavar="SECONDS",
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

    Without names, it shows all queues on SQLite, and `default` and `native` on RabbitMQ. Workers report every 5
    seconds.
    """
    if as_json and not once:
        raise click.UsageError("--json needs --once.")
    if not once and not sys.stdout.isatty():
        raise click.UsageError("Cannot update the view, since standard output is not a terminal: add --once.")
    broker = _common.client(url, must_exist=True)
    try:
        view = _View(broker, names, queues, _common.shown_url(url))
        if once:
            view.look()
            time.sleep(interval)
            facts = view.look()
            if as_json:
                _common.emit(facts)
            else:
                _print_once(facts)
            return 0
        _live(view, interval)
    except KeyboardInterrupt:
        pass
    finally:
        broker.close(1.0)
    return 0


class _Report(NamedTuple):
    """What is remembered of a worker's report."""

    time: float
    counts: tuple[int, int]
    """Of jobs that ended, and of attempts that failed."""
    rates: tuple[float, float]
    """Of the same, a second."""


class _View:
    """Looks at a broker again and again."""

    def __init__(self, broker: Client, names: tuple[str, ...], queues: tuple[str, ...], url: str) -> None:
        self._broker = broker
        self._names = names
        self._queues = queues
        self._url = url
        self._last: dict[str, tuple[float, int]] = {}
        """When a queue was looked at, and how many messages were there."""
        self._reports: dict[tuple[str, int], _Report] = {}
        """The last ones, by the worker's name and start."""

    def look(self) -> dict[str, Any]:
        """Return everything, as `--json` prints it."""
        now = time.time()
        known = known_queues(self._broker, [*self._names, *self._queues])
        queues = [self._queue(stats, now) for stats in with_pauses(self._broker, known)]
        found = [self._worker(worker, now) for worker in workers(self._broker)]
        return {"url": self._url, "time": round(now, 3), "queues": queues, "workers": found}

    def _queue(self, stats: dict[str, Any], now: float) -> dict[str, Any]:
        name = stats["queue"]
        waiting = stats["ready"] + (stats["delayed"] or 0) + (stats["running"] or 0)
        before = self._last.get(name)
        self._last[name] = (now, waiting)
        change = None if before is None or now <= before[0] else round((waiting - before[1]) / (now - before[0]), 1)
        return {**stats, "oldest_s": self._oldest(name, now), "messages_change_per_s": change}

    def _oldest(self, queue: str, now: float) -> float | None:
        """Return how long the oldest message has waited, by the time in its id; None if the broker cannot tell."""
        if not self._broker.capabilities()["browse_live"]:
            return None
        entries, _ = self._broker.browse(queue, "ready", "", "", 1)
        digits = entries[0]["id"].replace("-", "")[:12] if entries else ""
        version = entries[0]["id"][14:15] if entries else ""
        try:
            sent = int(digits, 16) / 1000 if version == "7" else None
        except ValueError:
            return None
        return None if sent is None else round(max(0.0, now - max(sent, entries[0]["due"] / 1000)), 3)

    def _worker(self, worker: dict[str, Any], now: float) -> dict[str, Any]:
        reported = now - worker["reported_s"]
        counts = (worker["succeeded"] + worker["dead"], worker["retried"] + worker["dead"])
        who = (worker["name"], worker["started"])  # containers may have names and process ids in common
        last = self._reports.get(who, _Report(worker["started"] / 1000, (0, 0), (0.0, 0.0)))
        if reported - last.time > _SOONEST:
            seconds = reported - last.time
            jobs, failures = (max(0, now - then) for now, then in zip(counts, last.counts, strict=True))
            last = _Report(reported, counts, (round(jobs / seconds, 1), round(failures / seconds, 1)))
            self._reports[who] = last
        return {**worker, "jobs_per_s": last.rates[0], "failures_per_s": last.rates[1]}


def _tables(facts: dict[str, Any], workers_shown: int) -> list[tuple[list[str], list[list[Any]]]]:
    """Return what is shown: headers and rows of each table."""
    shown = _common.in_table(facts["queues"])
    queues = [
        [
            q["queue"],
            q["ready"],
            q["ready_jobs"],
            "-" if q["oldest_s"] is None else duration(q["oldest_s"]),
            q["delayed"],
            q["running"],
            q["dead"],
            q["consumers"],
            "-" if q["messages_change_per_s"] is None else f"{q['messages_change_per_s']:+,.1f}",
        ]
        for q in shown
    ]
    found = [
        [
            _common.short_name(w["name"]),
            w["state"],
            w["threads"],
            len(w["running"]),
            f"{w['jobs_per_s']:,.1f}",
            f"{w['failures_per_s']:,.1f}",
            _common.queue_names(w),
        ]
        for w in sorted(facts["workers"], key=lambda w: -len(w["running"]))
    ]
    running = [
        [_common.short_name(w["name"]), job["task"], job["id"], duration(facts["time"] - job["since"] / 1000)]
        for w, job in sorted(
            ((w, job) for w in facts["workers"] for job in w["running"]), key=lambda each: each[1]["since"]
        )
    ]
    header = ["queue", "ready", "ready jobs", "oldest", "delayed", "running", "dead", "consumers", "messages/s"]
    if any(q["paused"] for q in shown):
        header.append("paused")
        queues = [[*row, _common.pause_text(q)] for row, q in zip(queues, shown, strict=True)]
    return [
        (header, queues),
        (["worker", "state", "threads", "running", "jobs/s", "failures/s", "queues"], found[:workers_shown]),
        (["worker", "runs", "job", "for"], running[:_SHOWN_JOBS]),
    ]


def _sum(facts: dict[str, Any]) -> str:
    """Return a line about all workers."""
    found = facts["workers"]
    if not found:
        return "no workers are running: start one by leveret worker"
    threads, running = sum(w["threads"] for w in found), sum(len(w["running"]) for w in found)
    jobs, failures = sum(w["jobs_per_s"] for w in found), sum(w["failures_per_s"] for w in found)
    many = f"{len(found):,} worker{'s' * (len(found) != 1)}"
    return f"{many}, {running:,} jobs on {threads:,} threads, {jobs:,.1f} jobs/s, {failures:,.1f} failures/s"


def _print_once(facts: dict[str, Any]) -> None:
    print(facts["url"])
    print(_sum(facts))
    for header, rows in _tables(facts, len(facts["workers"])):
        if rows:
            _common.print_table(header, rows)


def _render(facts: dict[str, Any]) -> RenderableType:
    from rich import box
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    parts: list[RenderableType] = [Text(f"{facts['url']}   {time.strftime('%H:%M:%S')}   press Ctrl-C to stop")]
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
