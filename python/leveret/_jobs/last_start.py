"""When a job last ran that was cancelled or has expired between two runs. Only its line says that."""

from contextlib import suppress
lazy from datetime import datetime

import msgspec

from leveret._base.job_ids import made_at


class _Attempt(msgspec.Struct):
    time: datetime


class _Line(msgspec.Struct):
    last_started: int = 0
    errors: list[_Attempt] = []
    has_steps: bool = False
    id_since: int = 0


def last_start(job: str, state: str, line: bytes) -> int | None:
    """Return the time in milliseconds since 1970. None if the job has never run, or has another state.

    Lines of earlier releases and large ones lack it. Their last failure or their send then stands for it.
    """
    if state in {"cancelled", "expired"}:
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):  # another program may have sent anything
            read = msgspec.json.decode(line, type=_Line)
            failed = round(read.errors[-1].time.timestamp() * 1000) if read.errors else 0
            return read.last_started or failed or (read.has_steps and (made_at(job) or read.id_since)) or None
    return None
