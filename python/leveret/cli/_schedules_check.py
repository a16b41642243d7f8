"""The check of `leveret doctor` for schedules."""

from leveret.cli import _common
from leveret.schedules.troubles import troubles


def status(url: str) -> tuple[str, str]:
    """Return the status and what was found."""
    with _common.connected(url) as client:
        found = troubles(client)
    return ("warning", "; ".join(found)) if found else ("ok", "no worker reports trouble with a table of schedules")
