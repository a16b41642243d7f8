"""What a migration has done, for people or as JSON."""

from __future__ import annotations

import signal
import sys
from collections import Counter, defaultdict
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import click

from leveret._admin.wording import counted, first_of
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

T = TypeVar("T")
_MAX_PRINTED = 200


class Report:
    """Counts jobs by queue, and names those that stay."""

    def __init__(self, *, dry_run: bool, as_json: bool) -> None:
        self.dry_run = dry_run
        self.notes: list[str] = []
        self._as_json = as_json
        self._counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._stayed: list[dict[str, Any]] = []
        self._is_interrupted = False

    def count(self, queue: str, outcome: str, jobs: int = 1) -> None:
        """Count jobs as `moved`, `revoked` or `stayed`."""
        self._counts[queue][outcome] += jobs

    def stays(self, queue: str, job: str | None, task: str | None, why: object, jobs: int = 1) -> None:
        """Name a job that cannot move."""
        self.count(queue, "stayed", jobs)
        self._stayed.append({"queue": queue, "id": job, "task": task, "why": sys.intern(str(why))})

    def check_stopped(self, workers: list[str]) -> None:
        """Raise ValueError if the source has workers. A dry run only mentions them."""
        text = f"workers of the source still run, and hold jobs ({first_of(workers, 5)}); stop them first"
        if workers and not self.dry_run:
            raise ValueError(f"cannot migrate: {text}")
        self.notes += [text] if workers else []

    @contextmanager
    def _deferring_signals(self) -> Generator[None]:
        def stop(number: int, _frame: object) -> None:
            self._is_interrupted = True
            signal.signal(number, before[number])  # a second one does not wait

        before = {int(number): signal.signal(number, stop) for number in (signal.SIGINT, signal.SIGTERM)}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def over(self, batches: Iterable[list[T]], total: int) -> Iterator[list[T]]:
        """Yield the batches, and show progress. After Ctrl-C the current one is finished, so no job is left in both."""
        with self._deferring_signals(), _common.Progress(shown=True) as bars:
            show, done = bars.report("checking" if self.dry_run else "moving"), 0
            for batch in batches:
                if self._is_interrupted:
                    return
                yield batch
                done += len(batch)
                show(done, max(total, done))

    def end(self, source: str, destination: str) -> int:
        """Print the counts, and return the exit code. Raises ClickException after an interruption."""
        outcomes = ("moved", "revoked", "stayed")
        queues = {queue: {name: counts[name] for name in outcomes} for queue, counts in sorted(self._counts.items())}
        totals = {name: sum(counts[name] for counts in queues.values()) for name in outcomes}
        if self._as_json:
            about = {"source": source, "destination": destination, "dry_run": self.dry_run}
            _common.emit(about | totals | {"queues": queues, "left": self._stayed, "notes": self.notes})
        else:
            if (more := len(self._stayed) - _MAX_PRINTED) > 0:
                self.notes.append(f"{more:,} more stay; --json lists all")
            for each in self._stayed[:_MAX_PRINTED]:
                job = f"{each['task'] or ''}[{each['id']}]: " if each["id"] else ""
                print(_common.plain(f"stays in {each['queue']}: {job}{each['why']}"))  # noqa: T201 - a command
            if queues:
                _common.print_table(["queue", *outcomes], [[name, *each.values()] for name, each in queues.items()])
            verb = "would move" if self.dry_run else "moved"
            for line in (*self.notes, f"{verb} {counted(totals['moved'], 'job')} from {source} to {destination}"):
                print(_common.plain(line))  # noqa: T201 - a command
        if self._is_interrupted:
            raise click.ClickException("interrupted; no job is lost, and a second run goes on")
        return 1 if totals["stayed"] else 0
