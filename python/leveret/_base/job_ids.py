"""The ids of jobs: `<message id>/<line>`, and `<message id>.<line>` for URLs, where a slash means something else.

An application may choose a job's id: `order-17`. At the broker that is `order-17/1`.
"""

import re
import sys
from collections.abc import Sequence
from typing import Any, Protocol, overload

_MOST_LINES = 1_048_576
"""Of a message."""
_IN_URL = re.compile(
    r"([0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12})\.([1-9][0-9]*)(?:\.[0-9a-f]{16})?"
)
"""Message ids of other programs may have dots themselves. The ids of `django.tasks` end with a mark of their task."""
_MADE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
"""The start of the message ids that Leveret generates."""
_CHOSEN = re.compile(r"[^\x00-\x20\x7f/\"\\]{1,250}")


class Label(str):
    """A chosen id that is sent even if the broker cannot keep a second job from having it, as Celery's `task_id` is."""

    __slots__ = ()


def is_made(message: str) -> bool:
    """Tell whether Leveret made a message's id. Otherwise an application or another program chose it."""
    return _MADE.match(message) is not None


def made_at(message: str) -> int:
    """Return when Leveret made a message's id, in milliseconds since 1970. 0 for other ids."""
    return int(message[:8] + message[9:13], 16) if is_made(message) else 0


def shown_id(job: str) -> str:
    """Return a job's id for people and programs: without `/1` if the application chose it."""
    return job[:-2] if job.endswith("/1") and not _MADE.match(job) else job


def in_url(job: str) -> str:
    """Return a job's id without the slash. One that the application chose is returned unchanged."""
    if not _MADE.match(job):
        return job
    message, _, line = job.rpartition("/")
    return f"{message}.{line}"


def with_slash(job: str) -> str:
    """Return a job's id as `job.id` has it; other texts are returned unchanged."""
    found = _IN_URL.fullmatch(job)
    return f"{found[1]}/{found[2]}" if found else job


def uuid_as_text(value: Any) -> Any:
    """Return a UUID as its text, and any other value as it is."""
    module = sys.modules.get("uuid")  # without it there is no UUID
    return str(value) if module is not None and isinstance(value, module.UUID) else value


def split_id(job: Any) -> tuple[str, int]:
    """Return the message and the line of a job id in any form. Raises TypeError or ValueError if it is not a job id."""
    job = uuid_as_text(job)
    if not isinstance(job, str):
        raise TypeError(f"a job's id must be a str, not {type(job).__name__}")
    message, _, line = with_slash(job).rpartition("/")
    if message and line.isascii() and line.isdigit() and 1 <= int(line) <= _MOST_LINES:
        return message, int(line)
    if _MADE.match(job) or not _CHOSEN.fullmatch(job):
        raise ValueError(f"invalid job id {job!r}: it must be what job.id or job.url_id returned")
    return job, 1


class _HasId(Protocol):
    @property
    def id(self) -> str: ...


class Ids(Sequence[str]):
    """The ids of jobs, each made when it is read."""

    __slots__ = ("_jobs",)

    def __init__(self, jobs: Sequence[_HasId]) -> None:
        self._jobs = jobs

    def __len__(self) -> int:
        return len(self._jobs)

    @overload
    def __getitem__(self, index: int, /) -> str: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[str]: ...
    def __getitem__(self, index: int | slice, /) -> str | list[str]:
        if isinstance(index, slice):
            return [job.id for job in self._jobs[index]]
        return self._jobs[index].id
