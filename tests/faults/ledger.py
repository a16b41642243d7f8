"""The ledger of a day: all that senders, handlers and operators did and saw. Each process appends to the same file.

| what | who writes it | its fields |
| --- | --- | --- |
| day | the day | `has` (see SETUPS), `threads` of all workers, `slack` |
| sending | before a send | `features`, `options`, `fails`, `tokens`, `children` |
| sent | after a send that was accepted | `id` |
| sent again | after a second send with the same key | `duplicate`; `ended`: whether the first job had finished |
| began | a handler | `run`, `attempt`, `worker`, `process`, `id` |
| left | a handler | `run`; `how`: returned, raised or waits |
| effect | the function of a step | `run`, `step` |
| kept | a handler, after a step or a wait | `run`, `step`, `value` |
| saw | a sender, `ended` or a parent | `by`, `state` |
| asked | a way of asking | `way`, `answer`; `states`: those that the answer may stand for; `error` of a dead job |
| awaits | a sender, before it waits for the result | |
| gave up | a sender whose wait has ended without an end of the job | `error` |
| did | an operator, before the action | `action`; `jobs` or `queue`; `by_filter` if a filter means `jobs` |
| done | an operator, after it | the same |
| set | an operator, after `set_limit` or `reset_limit` | `limit`, `key`, `since`; `most`: None for a reset |
| seats | an operator, from `app.limits()` | `key`, `most`, `running`, `waiting` |
| lined up | an operator who has seen jobs parked behind a single permit | `jobs` |
| held back | an operator who has seen children parked, before cancelling their parent | `jobs` |
| expected | an operator who has waited until jobs ran, or no job ran any more | `jobs`, `why`; `least`: how many |
| stops | an operator, before asking a worker to stop | `worker` |
| fault | whoever breaks something | `name`, `kind`; if it is partial, `spared`: the other workers |
| cut off | the same, when one worker loses a server | `worker`, `part`; `notice`: seconds until that must be noticed |
| pulse | the day, up to four times a second | `healthy`: the processes of each such worker; `paused`: queues |
| quarantine | the day, from a worker's log | `line` |
| refused | the day, from the log of a worker that has made a job dead instead of starting it again | |
| restless | the day, if it has waited in vain for a rest | |
| rest | the day, while no job moves | `counts`, `permits`; `alive`: processes; `last`: whether the day is over |

Each has a `time` on the machine's monotonic clock. `asked`, `fault`, `pulse` and `rest` also have `since`, their start.
deploy_rules.py lists what a deployment adds.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from faults.history import append

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

LEDGER = "ledger"
"""The file in the day's folder."""
HOLD = "hold"
"""While this file exists, no handler returns."""
ANSWERED = "answered"
"""Until this file exists, jobs with the feature "letter" wait for a value."""
GATES = "gates"
"""This file exists if the set-up has limits. Otherwise a worker would refuse the limited tasks of native.cpp."""
LONG = "long"
"""While this file exists, jobs with the feature "long" take time, and do not return in the worker that it names."""


class Entry(SimpleNamespace):
    """A line of the ledger. `job` is the job's name in the plan, or empty."""

    time: float
    what: str
    job: str


class Ledger:
    """Writes and reads the file."""

    def __init__(self, folder: Path) -> None:
        """Use the ledger in a day's folder."""
        self._path = folder / LEDGER
        self._entries: list[Entry] = []
        self._read = 0

    def note(self, what: str, job: str = "", **fields: Any) -> None:
        """Append an entry."""
        append(self._path, json.dumps({"time": time.monotonic(), "what": what, "job": job, **fields}))

    def read(self) -> list[Entry]:
        """Return all entries by their times, without those that a kill has cut short. For one thread only."""
        self.news()
        self._entries.sort(key=lambda entry: entry.time)
        return list(self._entries)

    def news(self) -> list[Entry]:
        """Return the entries that were written since the last call of this or of `read`."""
        known = len(self._entries)
        with self._path.open("rb") as file:
            file.seek(self._read)
            whole, newline, _ = file.read().rpartition(b"\n")
        self._read += len(whole + newline)
        for line in filter(None, whole.split(b"\n")):
            with suppress(ValueError):
                self._entries.append(Entry(**json.loads(line)))
        return self._entries[known:]


def ledger_of(job: str, entries: Iterable[Entry]) -> list[str]:
    """Return lines for people: the entries of a job, and what happened around it. Repeated answers are left out."""
    lines, start, answers = [], None, {}
    for entry in entries:
        start = start or entry.time
        fields = {name: value for name, value in vars(entry).items() if name not in {"time", "what", "job", "states"}}
        if entry.job not in {job, ""} or not any(
            job.startswith(f"{name}.") or job == name for name in fields.pop("jobs", [job])
        ):
            continue
        if entry.what in {"releases", "tick", "pulse"}:
            continue
        if entry.what == "asked":
            if answers.get(entry.way) == entry.answer:
                continue
            answers[entry.way] = entry.answer
        if "since" in fields:
            fields["since"] = f"{entry.since - start:.3f}"
        fields.pop("alive", None)
        words = " ".join(f"{name}={value}" for name, value in fields.items() if value is not None)
        lines.append(f"{entry.time - start:8.3f} {entry.what:<8} {words}")
    return lines
