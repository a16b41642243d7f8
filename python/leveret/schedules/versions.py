"""Which versions of applications have a living worker. A version without one sends nothing.

Workers note now and then that their version lives, and an application's table counts as a version that its reader
notes. A worker that starts or stops writes a *roll call*, which the others answer with such a note. Each process times
notes and calls by when it reads them, so no clocks are compared.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from leveret._tasks.schedule import Maker, checksum, decode
from leveret.schedules.state import ADDED, ALIVE, ANSWERED_IN, CALL, GROUPS, SILENT, version_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret.schedules.facts import Fact

_NOTED_EVERY = 30_000


class _Target(msgspec.Struct):
    queue: str


class Head(msgspec.Struct):
    """A stored `Group`, with only the queues of its schedules."""

    application: str
    schedules: list[_Target]
    maker: Maker | None = None


class Versions:
    """The stored versions, and what this process has heard of their workers."""

    def __init__(self) -> None:
        self.heads: dict[str, Head] = {}
        self.own: set[str] = set()
        """The versions that this process keeps alive."""
        self._heard: dict[str, int] = {}
        self._asked: dict[str, int] = {}
        """Since when each version has not answered a call."""

    def take(self, facts: Iterable[Fact], now: int) -> None:
        """Apply the facts that have changed."""
        for name, value, _ in sorted(facts, key=lambda fact: (fact[2], fact[0] != CALL)):
            if name == CALL:
                self._asked = dict.fromkeys(self._heard, now) | self._asked
            elif name.startswith(ALIVE):
                version = name.removeprefix(ALIVE)
                self._asked.pop(version, None)
                self._heard.pop(version, None)
                if value is not None:
                    self._heard[version] = now
            elif name.startswith(GROUPS) and not name.startswith(ADDED):
                key = name.removeprefix(GROUPS)
                self.heads.pop(key, None)
                if value is not None and key == version_of(key):
                    with suppress(ValueError, msgspec.DecodeError):  # the scheduler logs it
                        self.heads[key] = decode(value, Head)

    def doubt(self, now: int) -> None:
        """Forget all notes, because they may be old: this process has just started, or was away."""
        self._heard = {}
        self._asked = dict.fromkeys(self.heads, now)

    def lives(self, version: str, now: int) -> bool | None:
        """Tell whether a version has a living worker; None while it may still answer a call."""
        if version in self.own or self._is_of_earlier_release(version):
            return True
        if version in self._asked:
            may_answer = version not in self._heard or self.was_heard(version, now)
            return None if may_answer and now - self._asked[version] < ANSWERED_IN else False
        return self.was_heard(version, now)

    def was_heard(self, version: str, now: int) -> bool:
        """Tell whether a worker has noted a version lately, though it may have stopped since."""
        return version in self._heard and now - self._heard[version] < SILENT

    def needs_note(self, version: str, now: int) -> bool:
        """Tell whether it is time for one of a version's workers to note that it lives."""
        return version in self._asked or version not in self._heard or now - self._heard[version] >= _NOTED_EVERY

    def _is_of_earlier_release(self, version: str) -> bool:
        """Tell whether all workers of the version's application are of a release that answers no calls."""
        head = self.heads.get(version)
        if head is None or any(each.maker for each in self.heads.values() if each.application == head.application):
            return False
        # The application may have got its name together with the new release.
        makers = (each.maker for each in self.heads.values() if each.maker)
        renamed = {queue for maker in makers if maker.package == head.application for queue in maker.queues}
        return not renamed or renamed.isdisjoint(map(checksum, {each.queue for each in head.schedules}))
