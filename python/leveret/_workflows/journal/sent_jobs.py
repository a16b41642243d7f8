"""What `send` and `send_many` return, as the result of a step."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret._jobs.job import Job, Jobs
from leveret._jobs.outcomes import Outcomes

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._jobs.connection import Connection

__all__ = ["read_sent", "write_sent"]


class _Sent(msgspec.Struct, omit_defaults=True):
    task: str
    queue: str
    messages: list[tuple[str, int]]
    wanted: bool
    line: int = 0
    """Set for a single job."""
    places: bytes | None = None


def write_sent(sent: Any) -> bytes:
    """Return a `Job` or `Jobs` as the members of a step."""
    of: Outcomes = sent._outcomes  # noqa: SLF001 - of this package
    stored = _Sent(of.task, of.queue, of.messages, of.wanted)
    if isinstance(sent, Jobs):
        places = sent._places  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - as above
        stored.places = None if places is None else places.tobytes()
    else:
        _, message, stored.line = sent._place  # noqa: SLF001 - as above
        stored.messages = [of.messages[message]]
    return msgspec.json.encode({"sent": True, "result": stored})


def read_sent(result: msgspec.Raw, connection: Connection, returns: Callable[[str], Any]) -> Job[Any] | Jobs[Any]:
    """Return the jobs again. `returns` gives the type of a task's results."""
    stored = msgspec.json.decode(result, type=_Sent)
    of = Outcomes(
        connection,
        connection.client(),
        stored.task,
        stored.queue,
        returns(stored.task),
        stored.messages,
        wanted=stored.wanted,
        stored=True,
    )
    return Job(of, 0, stored.line) if stored.line else Jobs(of, stored.places)
