"""The job that a handler is running: its id, its deadline, its progress."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar, overload

from leveret._base.job_ids import shown_id

if TYPE_CHECKING:
    from datetime import datetime

    from leveret._core import JobProbe

__all__ = ["CurrentJob", "current_job"]

_LONGEST_TEXT = 1000
_ZONE = "leveret-zone"
"""`ZONE` of leveret._base.tick_ids, which would slow down `import leveret`."""

_D = TypeVar("_D")
_RAISE: Any = object()


class CurrentJob:
    """The job that a handler is running.

    Attributes:
        task: The name of its task.
        queue: The queue that it came from.
        retry_count: How many attempts failed before this one.
        last_attempt: Whether a failure of this attempt ends the job, because no retries are left.
        args: The positional arguments, as the handler gets them.
        kwargs: The keyword arguments, as the handler gets them.
        result: What the handler returned. For middleware, after its `yield`; None before.
    """

    __slots__ = (
        "_deadline_ms",
        "_headers",
        "_headers_json",
        "_id",
        "_probe",
        "_zone",
        "args",
        "kwargs",
        "last_attempt",
        "queue",
        "result",
        "retry_count",
        "task",
    )

    def __init__(  # noqa: PLR0913, PLR0917 - what the extension module knows of a job
        self,
        id: str,  # noqa: A002 - the word for it everywhere else
        task: str,
        queue: str,
        retry_count: int,
        deadline_ms: int | None,
        probe: JobProbe,
        args: tuple[Any, ...] = (),
        kwargs: dict[str, Any] | None = None,
        headers: bytes | None = None,
        last_attempt: bool = False,  # noqa: FBT001, FBT002 - the extension module calls it
    ) -> None:
        """Called by `current_job`. Do not call it directly."""
        self._id = id
        self.task = task
        self.queue = queue
        self.retry_count = retry_count
        self._deadline_ms = deadline_ms
        self._probe = probe
        self.args = args
        self.kwargs = {} if kwargs is None else kwargs
        self._headers_json = headers
        self._headers: dict[str, Any] | None = None
        self._zone: str | None = None
        self.last_attempt = last_attempt
        self.result: Any = None

    @property
    def id(self) -> str:
        """The job's id."""
        return shown_id(self._id)

    @property
    def headers(self) -> dict[str, Any]:
        """The values that the sender attached to the job, by name. See `Middleware.sending`."""
        if self._headers is None:
            from msgspec import json

            self._headers = json.decode(self._headers_json or b"{}", type=dict[str, Any])
            self._zone = self._headers.pop(_ZONE, None)
        return self._headers

    @property
    def tick(self) -> datetime | None:
        """The time for which the job was scheduled, in UTC, even if it runs late. None if no schedule sent it."""
        from leveret._base.tick_ids import TICK, tick_of

        tick = tick_of(self.id) or self.headers.get(TICK)
        if not isinstance(tick, int):
            return None
        from datetime import UTC, datetime

        return datetime.fromtimestamp(tick / 1000, UTC)

    @property
    def local_tick(self) -> datetime | None:
        """`tick` in the time zone of the job's schedule."""
        tick, _ = self.tick, self.headers  # reading the headers finds the zone
        if tick is None or self._zone is None:
            return tick
        from zoneinfo import ZoneInfo

        return tick.astimezone(ZoneInfo(self._zone))

    @property
    def deadline(self) -> datetime | None:
        """When this attempt should be finished, in UTC. None if the job has no deadline."""
        if self._deadline_ms is None:
            return None
        from datetime import UTC, datetime

        return datetime.fromtimestamp(self._deadline_ms / 1000, UTC)

    @property
    def stopping(self) -> bool:
        """Whether the worker is stopping. A long handler should then end soon, for example by raising `RetryAfter`."""
        return self._probe.stopping()

    @property
    def cancelled(self) -> bool:
        """Whether `job.cancel()` was called. A long handler should then stop, for example by raising an exception.

        Leveret does not interrupt the handler. If it returns normally, the job succeeds.
        """
        return self._probe.cancelled()

    def set_progress(self, fraction: float | None = None, text: str = "") -> None:
        """Report how far the job is. The program that sent it reads this with `job.progress()`.

        Calls are cheap: the worker sends at most one report every 100 ms. The latest may be lost if the worker crashes.

        Args:
            fraction: From 0 to 1, or None if it is not known.
            text: A text for people. It is cut after 1,000 characters.

        Raises:
            ValueError: If `fraction` is not from 0 to 1.
        """
        if fraction is not None and not 0 <= fraction <= 1:
            raise ValueError(f"cannot set the progress: fraction must be from 0 to 1, or None, not {fraction!r}")
        from msgspec import json

        text = text[:_LONGEST_TEXT].encode(errors="replace").decode()  # a file name may have lone surrogates
        told = json.encode({"progress": None if fraction is None else float(fraction), "text": text})
        self._probe.set_progress(told.decode())

    def __repr__(self) -> str:
        """Return the task and the id."""
        return f"<CurrentJob {self.task} {self.id}>"


current: ContextVar[CurrentJob] = ContextVar("leveret.current_job")
"""Each attempt runs in a context of its own, so the next one does not see this value."""


@overload
def current_job() -> CurrentJob: ...
@overload
def current_job(default: _D, /) -> CurrentJob | _D: ...
def current_job(default: Any = _RAISE, /) -> Any:
    """Return the job that this handler is running. Also works in functions that it runs by `asyncio.to_thread`.

    Args:
        default: What to return if no job is running here: `current_job(None)` for code that also runs outside of jobs.

    Raises:
        RuntimeError: If no job is running here, for example because the function was called directly, and there is no
            default.
    """
    job = current.get(None)
    if job is not None:
        return job
    from leveret import _core

    facts = _core.running_job()
    if facts is None:
        if default is not _RAISE:
            return default
        raise RuntimeError(
            "cannot get the current job: this code was not called by a worker; pass what it needs as arguments, or "
            "write current_job(None) to get None here"
        )
    job = CurrentJob(*facts)
    current.set(job)
    return job
