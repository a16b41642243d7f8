"""The ids of a schedule's jobs, which have the tick's time in them.

Such an id is a UUIDv7 as any message's: 48 bits of time, and 74 bits that are random elsewhere. Here 46 of them are a
hash of the schedule's name, and 28 of all others, so that a job can tell whether it belongs to a schedule.
"""

from hashlib import blake2b
from random import getrandbits
from uuid import UUID

TICK = "leveret-tick"
"""The header with the time, for jobs whose ids the application chooses."""
ZONE = "leveret-zone"
"""The header with the schedule's time zone, unless that is UTC."""

_CHECKED = 28
_NAMED = 46


def message_id(schedule: str, tick: int, *, fresh: bool = False) -> str:
    """Return the id of the message with a job of a tick, which is given in milliseconds since 1970.

    Every worker gets the same id for a tick. With `fresh`, the id is a new one each time.
    """
    if fresh:
        name = getrandbits(_NAMED)
    else:
        name = int.from_bytes(blake2b(schedule.encode(), digest_size=8).digest(), "big") >> (64 - _NAMED)
    rest = name << _CHECKED | _check(tick, name)
    text = f"{tick << 80 | 7 << 76 | rest >> 62 << 64 | 2 << 62 | rest & (1 << 62) - 1:032x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def tick_of(job: str) -> int | None:
    """Return the tick of a job by its id; None if no schedule sent it."""
    try:
        number = UUID(job.partition("/")[0]).int
    except ValueError:  # another program's id
        return None
    tick = number >> 80
    rest = (number >> 64 & 0xFFF) << 62 | number & (1 << 62) - 1
    return tick if rest & (1 << _CHECKED) - 1 == _check(tick, rest >> _CHECKED) else None


def shift_of(seed: str | None, schedule: str) -> int:
    """Return by how many milliseconds the times of a schedule with `every` are moved."""
    return int.from_bytes(blake2b(f"{seed}/{schedule}".encode(), digest_size=6).digest(), "big")


def _check(tick: int, name: int) -> int:
    digest = blake2b(tick.to_bytes(6, "big") + name.to_bytes(6, "big"), digest_size=4, person=b"leveret tick")
    return int.from_bytes(digest.digest(), "big") >> (32 - _CHECKED)
