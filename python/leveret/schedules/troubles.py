"""What is wrong with the tables of applications, for `leveret schedules list` and `leveret doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret.schedules.state import TROUBLES

if TYPE_CHECKING:
    from leveret._core import Client


def troubles(client: Client) -> list[str]:
    """Return a text for each application whose table has an invalid row or cannot be read."""
    return sorted(
        f'the table of "{name.removeprefix(TROUBLES)}": {value.decode(errors="replace")}'
        for name, value, _ in client.facts(0)[2]
        if value is not None and name.startswith(TROUBLES)
    )
