"""Refuses an application that has the name of another one, if they would take each other's schedules.

If the other one may as well be a version or a part of the same application, it only warns.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from leveret._tasks.schedule import Group, Maker, decode
from leveret.schedules.state import GROUPS

if TYPE_CHECKING:
    from leveret.schedules.declared import Declared
    from leveret.schedules.facts import Facts
    from leveret.schedules.versions import Versions

_TOGETHER = 10_000
"""Milliseconds within which two applications may have started without seeing each other."""

_log = logging.getLogger("leveret.schedules")


class NameTakenError(ValueError):
    """An application has the name of another one."""


class Rivals:
    """One process's check. An application that has run for a while is never refused."""

    def __init__(self, own: list[Declared]) -> None:
        """Make it for the versions of this process."""
        self._own = own
        self._admitted: int | None = None
        self._settled = False
        self._collides: dict[str, bool] = {}
        """False also after a warning."""

    def admit(self, facts: Facts, versions: Versions, now: int) -> bool:
        """Tell whether this process may keep schedules; False while it is not known whether a rival still runs.

        Raises:
            NameTakenError: If a rival runs.
        """
        self._settled |= self._admitted is not None and abs(now - self._admitted) > _TOGETHER
        undecided = False
        for version, head in versions.heads.items():
            own = [each for each in self._own if each.application == head.application]
            if not own or head.maker is None or (lives := versions.lives(version, now)) is False:
                continue
            if version not in self._collides:
                self._collides[version] = _collide(own, head.maker, facts.parts(GROUPS + version))
            gives_way = self._admitted is None or version < own[0].version  # of two that started together, one stays
            if self._collides[version] and not all(each.maker.is_another(head.maker) for each in own):
                if lives:
                    self._collides[version] = False
                    _log.warning(
                        'workers with other queues or tasks run an application that is also called "%s". It counts as '
                        "a version of this one. If it is another application, the two take each other's schedules: "
                        "give this one a name: App(name=...)",
                        head.application,
                    )
            elif self._collides[version] and gives_way and not self._settled:
                if lives:
                    raise NameTakenError(
                        f'cannot keep the schedules: another application called "{head.application}" runs at this '
                        "broker, and the two would take each other's schedules; give this one a name: App(name=...). "
                        "If it is a new version of that application, stop the old workers first"
                    )
                undecided = True
        if self._admitted is None and not undecided:
            self._admitted = now
        return self._admitted is not None


def _collide(own: list[Declared], other: Maker, parts: list[bytes]) -> bool:
    """Tell whether a stored version may be of another application, and needs the same role or the same names."""
    if not all(each.maker.may_be_another(other) for each in own):
        return False
    if (other.table or other.sends) and any(each.maker.table or each.maker.sends for each in own):
        return True
    names = {definition.name for each in own for definition in each.schedules}
    return any(definition.name in names for part in parts for definition in decode(part, Group).schedules)
