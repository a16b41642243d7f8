"""What a migration has done, for people or as JSON."""

from __future__ import annotations

import signal
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import click

from leveret._admin.wording import counted, first_of
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

_MAX_PRINTED = 200
_PASSES = 10


class Report:
    """Counts jobs by queue, and names those that stay."""

    def __init__(self, *, dry_run: bool, as_json: bool) -> None:
        self.dry_run = dry_run
        self._is_unsure = False
        self._notes: dict[str, None] = {}
        self._as_json = as_json
        self._counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._stayed: list[dict[str, Any]] = []
        self._is_interrupted = False
        self._is_last_pass = False

    def note(self, *texts: str) -> None:
        """Add lines for people. Each is printed once."""
        self._notes |= dict.fromkeys(texts)

    def doubt(self, *texts: str) -> None:
        """Say why jobs may stay that the run has not seen. Any such line makes the exit code 1."""
        self._is_unsure |= bool(texts)
        self.note(*texts)

    def seen_queues(self) -> set[str]:
        """Return the queues that had jobs."""
        return set(self._counts)

    def filled_queues(self) -> set[str]:
        """Return the queues of which jobs have moved."""
        return {queue for queue, counts in self._counts.items() if counts["moved"]}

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
        if workers:
            self.note(text)

    def check_in_time(self) -> None:
        """Raise ValueError in the last pass, which only names the jobs that still arrive."""
        if self._is_last_pass:
            raise ValueError("it has arrived during the run; stop its sender, and run the command again")

    @contextmanager
    def _deferring_signals(self) -> Generator[None]:
        def stop(number: int, _frame: object) -> None:
            self._is_interrupted = True
            if number != signal.SIGHUP:  # which a lost login sends twice
                signal.signal(number, before[number])  # a second one does not wait

        numbers = [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT]
        numbers += [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]  # as under nohup
        before = {int(number): signal.signal(number, stop) for number in numbers}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _counted(self) -> int:
        return sum(counts.total() for counts in self._counts.values())

    def move_all[T](
        self, read: Callable[[], Iterable[T]], move: Callable[[T], object], total: int, close: Callable[[], None] | None
    ) -> None:
        """Move the batches of `read`, until a pass over them finds no new job. Show the progress towards `total`.

        After a signal, the current batch is finished and `close` is called, so no job is left in both brokers.
        """
        with self._deferring_signals(), _common.Progress(shown=True) as bars, ExitStack() as stack:
            if close:
                stack.callback(close)
            show = bars.report("checking" if self.dry_run else "moving")
            for number in range(1 if self.dry_run else _PASSES + 1):
                before, self._is_last_pass = self._counted(), number == _PASSES
                for batch in read():  # this removes the previous one
                    if self._is_interrupted:
                        return
                    move(batch)
                    show(self._counted(), max(total, self._counted()))
                if self._counted() == before:
                    return

    def end(self, source: str, destination: str) -> int:
        """Print the counts, and return the exit code. Raises ClickException after an interruption."""
        outcomes = ("moved", "revoked", "stayed")
        queues = {queue: {name: counts[name] for name in outcomes} for queue, counts in sorted(self._counts.items())}
        totals = {name: sum(counts[name] for counts in queues.values()) for name in outcomes}
        if self._as_json:
            about = {"source": source, "destination": destination, "dry_run": self.dry_run}
            _common.emit(about | totals | {"queues": queues, "left": self._stayed, "notes": [*self._notes]})
        else:
            if (more := len(self._stayed) - _MAX_PRINTED) > 0:
                self.note(f"{more:,} more stay; --json lists all")
            for each in self._stayed[:_MAX_PRINTED]:
                job = f"{each['task'] or ''}[{each['id']}]: " if each["id"] else ""
                print(_common.plain(f"stays in {each['queue']}: {job}{each['why']}"))  # noqa: T201 - a command
            if queues:
                _common.print_table(["queue", *outcomes], [[name, *each.values()] for name, each in queues.items()])
            verb = "would move" if self.dry_run else "moved"
            for line in (*self._notes, f"{verb} {counted(totals['moved'], 'job')} from {source} to {destination}"):
                print(_common.plain(line))  # noqa: T201 - a command
        if self._is_interrupted:
            raise click.ClickException("interrupted; no job is lost, and a second run goes on")
        return 1 if totals["stayed"] or self._is_unsure else 0
