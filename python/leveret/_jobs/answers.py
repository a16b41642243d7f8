"""Decides whether a value that a job is told can still count, as `leveret._workflows.waits` will decide.

All who have read the same earlier values choose the same key for the next one, and a job that times out takes the first
key itself. The store gives a key to only one of them, and the others decide again.
"""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._jobs.steps_format import (
    CATCHES,
    CAUGHT,
    FAILED,
    REFUSED,
    STEP,
    UNDOES,
    UNTIL,
    WAKE_UP,
    entries,
    first_told,
    read_step,
)
from leveret._jobs.wanted import may_fit

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret._jobs.steps_format import Step


class Answer:
    """One value on its way to a job. While `counts` is None, store `data` under `key`, and call `note`."""

    def __init__(self, client: Client, job: str, first_since: int, name: str, data: bytes) -> None:
        """Read how the job's wait stands."""
        self.client, self.job, self.data = client, job, data
        self.gate = _core.told_gate(job)
        self.key = first_told(name, first_since)
        self.counts: bool | None = None
        self._first = self.key
        self._earlier = 0
        steps = _core.steps_gate(job, first_since)
        # The step comes last, because a large value ends the page.
        keys = [CATCHES, UNDOES, CAUGHT + name, f"{UNTIL}1 {name}", REFUSED + name, FAILED + name, STEP + name]
        kept = {"".join(key.partition(" ")[:2]): value for key, value, _, _ in client.read_entries(steps, keys)[0]}
        wait, refusal = (read_step(kept.get(each, b"{}")) for each in (UNTIL, REFUSED))
        self.until = wait.until
        self._wants = wait.wants if refusal.wants is None else refusal.wants
        self._refused = refusal.refused
        has_caught_refusal = REFUSED in kept and kept.get(FAILED, b"{}") != b"{}"  # and the handler has gone on
        if STEP in kept and (step := read_step(kept[STEP])).kind == "receive":
            self.counts = self._is_same(step)
        elif has_caught_refusal or (CATCHES in kept and self._raises_instead(kept)):
            self.counts = False
        else:
            told = entries(client, self.gate, self.key, limit=1)
            for self.key, value, _, at in takewhile(lambda entry: entry[0] < name + WAKE_UP, told):
                if self.counts is None:
                    self.note(at, value)
            if self.counts is None and self._is_late(now()):
                self.counts = False

    def note(self, at: int, value: bytes | None) -> None:
        """Note when `key` got its value, and that value unless it is this one."""
        if self._is_late(at):
            self.counts = False
        elif value is None or self._is_same(told := read_step(value)):
            self.counts = True
        elif told.timed_out or self._is_taken(told):
            self.counts = False
        else:
            self._earlier += 1
            self.key = f"{self.key[: len(self._first)]} ~{self._earlier:010}"

    def check_type(self, cannot: str, *, discreet: bool) -> None:
        """Raise ValueError if the job waits for another type. It would die of this value."""
        if self.counts is None and self._wants is not None and not may_fit(read_step(self.data), self._wants):
            wanted = msgspec.json.encode({key: each for key, each in self._wants.items() if each}).decode()
            remedy = "of the type that the form names" if discreet else f"with the JSON schema {wanted}"
            raise ValueError(f"{cannot}: the job waits for another type; give a value {remedy}")

    def _raises_instead(self, kept: dict[str, bytes]) -> bool:
        """Tell whether the wait ends with the job's cancellation. Its undo may wait for the same name again."""
        if CAUGHT in kept:
            message = self.client.look_up(self.job, starts=False).message
            return message is None or message["gate_key"] != self._first
        return UNTIL in kept and UNDOES not in kept and self.client.look_up(self.job, starts=False).undoes

    def _is_late(self, at: int) -> bool:
        return self._earlier == 0 and 0 < self.until < at  # a correction is never too late

    def _is_taken(self, told: Step) -> bool:
        return self._wants is not None and self._earlier >= self._refused and may_fit(told, self._wants)

    def _is_same(self, other: Step) -> bool:
        return not other.timed_out and _sorted(other) == _sorted(read_step(self.data))


def _sorted(told: Step) -> bytes:
    return msgspec.json.encode(msgspec.json.decode(told.result), order="sorted")
