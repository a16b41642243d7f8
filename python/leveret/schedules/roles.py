"""Which process has a role, such as sending the jobs of schedules.

The broker elects the leader. A new leader writes its name into a fact before it does anything else. So a process that
leads again after a pause can tell whether another one has led in between.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._base import clock
from leveret.schedules.state import ROLES, roll_call

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret.schedules.facts import Facts


class Role:
    """A role, as one process sees it."""

    def __init__(self, name: str, me: bytes, facts: Facts, client: Client) -> None:
        """Make it for the process that `me` names. The caller keeps `facts` up to date."""
        self._name = name
        self._me = me
        self._facts = facts
        self._client = client
        self._leads: bool | None = None
        """The broker's last answer; None if it was not asked or did not answer."""

    @property
    def held(self) -> bool:
        """Whether this process leads, and no other has led since `seek`."""
        return bool(self._leads) and self._facts.values.get(ROLES + self._name) == self._me

    @property
    def held_by_earlier_release(self) -> bool:
        """Whether the leader is a process that does not write its name."""
        return self._leads is False and ROLES + self._name not in self._facts.values

    def seek(self) -> None:
        """Take the role if it is free, or keep it."""
        if self._ask() and not self.held:
            if ROLES + self._name in self._facts.values:  # the last leader is gone without a roll call of its own
                self._client.set_facts([roll_call(clock.now())])
            self._facts.write(self._client, [(ROLES + self._name, self._me)])

    def confirm(self) -> bool:
        """Tell whether this process still leads. It then does so for at least another second."""
        return self.held and self._ask()

    def give_up(self) -> None:
        """Let another process take the role immediately."""
        held, self._leads = self.held, None
        if held:
            self._facts.write(self._client, [(ROLES + self._name, None)])
            self._client.stop_leading(self._name)

    def _ask(self) -> bool:
        self._leads = None  # if asking fails
        self._leads = self._client.lead(self._name)
        return self._leads
