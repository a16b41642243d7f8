"""`Job.watch`: one thread for each connection looks up all watched jobs together, round after round."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import weakref
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._base.errors import BrokerUnavailable, ResultTimeout
from leveret._base.job_ids import is_made
from leveret._jobs.states import FINISHED

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Generator

    from leveret._core import Client
    from leveret._jobs.connection import Connection
    from leveret._jobs.outcomes import Outcomes
    from leveret._structs import Gate

_PER_SECOND = 20
"""Queries. The pause after a round follows from it."""
_OF_STATES = 6
"""The most queries of `Client.job_states`."""
_ROWS = 2000
"""Reading the progress of so many jobs costs about as much as one more query."""
_LAST = (*FINISHED, "unknown")


class Seen(NamedTuple):
    """What a round has found of a job."""

    state: str
    told: str
    """Its progress as JSON. Empty if it has set none."""
    children: tuple[int, int]
    """If it has set no progress: how many have ended, and how many there are."""


class _Watcher:
    """One call of `watch`. The thread of the rounds calls `set`."""

    def __init__(self, place: tuple[Outcomes, int, int], wake: Callable[[], object]) -> None:
        self.outcomes, self.message, self.line = place
        self.job = self.outcomes.job_id(self.message, self.line)
        self.latest: Seen | Exception | None = None
        self._given: Seen | None = None
        self._wake = wake

    @property
    def is_over(self) -> bool:
        return self.latest is not None and (isinstance(self.latest, Exception) or self.latest.state in _LAST)

    def set(self, latest: Seen | Exception) -> None:
        if latest != self.latest:
            self.latest = latest
            with suppress(RuntimeError):  # its event loop is closed
                self._wake()

    def take(self, *, again: bool) -> Seen | None:
        """Return what is new. With `again`, also what is not."""
        latest = self.latest
        if isinstance(latest, Exception):
            raise latest.with_traceback(None)
        before, self._given = self._given, latest
        return latest if again or latest != before else None


class _Rounds:
    """The watchers of one connection in one process. Its thread runs while there are some."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._watchers: set[_Watcher] = set()
        self._runs = False
        self._seen: dict[str, Seen] = {}
        self._rows = 0
        """How many jobs had progress at the broker when it was last read."""
        self._turn = 0

    @contextmanager
    def including(self, watcher: _Watcher) -> Generator[None]:
        with self._lock:
            if not self._runs:
                threading.Thread(target=self._run, name="leveret-watch", daemon=True).start()
                self._runs = True
            self._watchers.add(watcher)
        try:
            yield
        finally:
            self._watchers.discard(watcher)  # without the lock: the garbage collector may run this under it

    def _run(self) -> None:
        while True:
            with self._lock:
                watchers = [each for each in self._watchers.copy() if not each.is_over]
                if not watchers:
                    self._runs, self._seen = False, {}
                    return
            began, queries = time.monotonic(), _OF_STATES
            try:
                queries = self.look(watchers)
            except Exception as error:  # noqa: BLE001 - the watchers raise it
                for each in watchers:
                    if each.latest is None or not isinstance(error, BrokerUnavailable):
                        each.set(error)
            took = time.monotonic() - began
            time.sleep(max(queries / _PER_SECOND - took, min(took, 1.0)))

    def look(self, watchers: list[_Watcher]) -> int:
        """Give each watcher what the broker has of its job. Return the most queries that this took."""
        client = watchers[0].outcomes.connection.client()
        can = client.abilities()
        jobs = sorted({each.job for each in watchers})
        states = dict(zip(jobs, client.job_states(jobs), strict=True))
        for each in () if can.keeps_results else watchers:  # without a store, only the sender learns of the end
            if each.outcomes.wanted and (row := each.outcomes.look(each.message, each.line)):
                states[each.job] = row.state
        told, queries = self._progress(client, states)
        silent = {job: state for job, state in states.items() if can.keeps_gates and not told.get(job)}
        children = _children(client, silent) if silent else {}
        self._seen = {job: Seen(states[job], told.get(job, ""), children.get(job, (0, 0))) for job in jobs}
        for each in watchers:
            each.set(self._seen[each.job])
        return _OF_STATES + queries + bool(silent)

    def _progress(self, client: Client, states: dict[str, str]) -> tuple[dict[str, str], int]:
        """Return the progress of jobs, and the number of queries. A broker tells that of one job, or that of all."""
        can, seen = client.abilities(), self._seen
        if not can.keeps_progress:  # it was pushed to this program
            return {job: client.progress(job) for job in states}, 0
        asked = {job for job, now in states.items() if now == "running" or job not in seen or now != seen[job].state}
        self._turn += 1
        asked.add(list(states)[self._turn % len(states)])  # any job may have run between two rounds
        if can.keeps_gates and len(states) > 1 and self._rows < _ROWS * len(asked):
            told = {job: text for job, _, text in client.known("progress", "")}
            self._rows = len(told)
            return told, 1
        return {job: client.progress(job) if job in asked else seen[job].told for job in states}, len(asked)


def _children(client: Client, states: dict[str, str]) -> dict[str, tuple[int, int]]:
    """Return for jobs how many of their children have ended, and how many they have started."""
    gates: dict[str, list[Gate]] = {}
    for gate in client.read_gates(jobs=list(states)):
        gates.setdefault(gate.job, []).append(gate)
    counts: dict[str, tuple[int, int]] = {}
    for job, own in gates.items():
        of_steps = (each for each in own if _core.kind_of_gate(each.name) is _core.GateKind.STEPS)
        steps = max(of_steps, key=lambda each: _core.first_since_of_gate(each.name), default=None)
        if steps and (is_made(job) or not steps.sealed or states[job] in FINISHED):  # else those of an earlier job
            groups = [
                each
                for each in own
                if each.owner == steps.name and _core.kind_of_gate(each.name) is _core.GateKind.ENDS
            ]
            counts[job] = sum(each.entries for each in groups), sum(each.children for each in groups)
    return counts


_rounds: weakref.WeakKeyDictionary[Connection, dict[int, _Rounds]] = weakref.WeakKeyDictionary()
"""By process id, because a fork has no thread of its parent."""


def _rounds_of(connection: Connection) -> _Rounds:
    return _rounds.setdefault(connection, {}).setdefault(os.getpid(), _Rounds())


def _in_test(place: tuple[Outcomes, int, int]) -> Generator[Seen]:
    """Do what `follow` does in the thread of a test engine, where no job runs during a wait."""
    watcher = _Watcher(place, lambda: None)
    while not watcher.is_over:
        _Rounds().look([watcher])
        if (seen := watcher.take(again=False)) is None:
            raise ResultTimeout(
                f"cannot wait for a change of {watcher.outcomes.named(watcher.job)}: the test engine runs no job "
                "meanwhile; call engine.run_until_idle() or engine.advance(seconds) first"
            )
        yield seen


def follow(place: tuple[Outcomes, int, int], repeat: float | None) -> Generator[Seen]:
    """Do what `Job.watch` describes."""
    outcomes, message, line = place
    outcomes.check_committed(message, line)
    if outcomes.connection.patience(None) == 0:
        yield from _in_test(place)
        return
    changed = threading.Event()
    watcher, seen = _Watcher(place, changed.set), None
    with _rounds_of(outcomes.connection).including(watcher):
        while seen is None or seen.state not in _LAST:
            is_due = not changed.wait(repeat)
            changed.clear()
            if seen := watcher.take(again=is_due):
                yield seen


async def follow_async(place: tuple[Outcomes, int, int], repeat: float | None) -> AsyncGenerator[Seen]:
    """Do what `Job.watch_async` describes."""
    outcomes, message, line = place
    await outcomes.check_committed_async(message, line)
    if outcomes.connection.patience(None) == 0:
        for each in _in_test(place):
            yield each
        return
    changed, loop = asyncio.Event(), asyncio.get_running_loop()
    watcher, seen = _Watcher(place, lambda: loop.call_soon_threadsafe(changed.set)), None
    with _rounds_of(outcomes.connection).including(watcher):
        while seen is None or seen.state not in _LAST:
            with suppress(TimeoutError):
                async with asyncio.timeout(repeat):
                    await changed.wait()
            is_due = not changed.is_set()
            changed.clear()
            if seen := watcher.take(again=is_due):
                yield seen
