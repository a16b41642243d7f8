"""The messages that were sent during a test, and the jobs among them that its engine cannot run."""

from __future__ import annotations

import sys
import threading
import warnings
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from leveret._base.queue_names import is_notice, main_queue
from leveret._tasks.publishing import connection_of
from leveret._tasks.task import Task
from leveret._types.reference_codec import split_lines

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from types import FrameType

    from leveret._tasks.registry import AnyApp


class Message(NamedTuple):
    """A message as the connection has recorded it."""

    id: str
    queue: str
    delay_ms: int
    lines: bytes


class _Line(msgspec.Struct):
    task: str = ""
    id: str = ""


class Sent:
    """The messages that an app has sent since its engine started. Thread-safe."""

    def __init__(self, app: AnyApp, tasks: Mapping[str, str], queues: Sequence[str]) -> None:
        """Create it. `tasks` has the queue of each task that the engine runs. The test has named `queues`."""
        self._app = app
        self._tasks = tasks
        self._queues = set(queues or tasks.values())
        self._chosen = bool(queues)
        self._lock = threading.Lock()
        self._messages: list[Message] = []
        self._delays: dict[str, int] = {}
        self._stored: set[str] = set()
        self._checked = 0
        self._named: set[tuple[str, str]] = set()

    def _read(self) -> None:
        client = connection_of(self._app).connected
        for message in map(Message._make, () if client is None else client.take_captured()):
            self._messages.append(message)
            self._delays[message.id] = message.delay_ms
            if b'"id_since"' in message.lines:  # a job with a chosen id is known by that, and not by its message
                chosen = msgspec.json.decode(message.lines.partition(b"\n")[0], type=_Line).id.removesuffix("/1")
                self._delays[chosen] = message.delay_ms
                self._stored.add(chosen)

    def messages(self) -> list[Message]:
        """Return all messages in order."""
        with self._lock:
            self._read()
            return list(self._messages)

    def delay_ms(self, message: str) -> int:
        """Return the delay with which a message was sent."""
        with self._lock:
            self._read()
            return self._delays.get(message, 0)

    def take_stored(self, chosen: str) -> bool:
        """Return whether a job with this chosen id was stored since the last call for it."""
        with self._lock:
            self._read()
            found = chosen in self._stored
            self._stored.discard(chosen)
            return found

    def warn_of_jobs_left(self) -> None:
        """Warn of jobs that the engine will never run, once for each task and queue."""
        with self._lock:
            self._read()
            new, self._checked = self._messages[self._checked :], len(self._messages)
            found = {
                (msgspec.json.decode(line, type=_Line).task, main_queue(message.queue))
                for message in new
                for line in split_lines(message.lines)
            } - self._named
            self._named |= found
        for task, queue in sorted(found):
            if reason := self._why_left(task, queue):
                text = f'the test engine does not run the jobs of "{task}": {reason}'
                warnings.warn(text, RuntimeWarning, stacklevel=level_of_caller())

    def _why_left(self, task: str, queue: str) -> str:
        """Return why jobs stay in their queue, with the remedy. Empty if they run, or if the test wants that."""
        if is_notice(task) or (self._chosen and queue not in self._queues):
            return ""
        if task in self._tasks:
            return "" if queue in self._queues else f'it does not read their queue "{queue}"; name it in queues=[...]'
        if isinstance(self._app.tasks.get(task), Task):
            return "the task was defined too late; import its module before the engine starts"
        return (
            'it has no code for this task; for a task in C++ pass plugins=["FILE.so"], or name only the queues to run '
            "in queues=[...]"
        )


def level_of_caller() -> int:
    """Return the `stacklevel` of the nearest code outside Leveret, for a warning of the function that calls this."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - documented
    level = 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("leveret."):
        frame, level = frame.f_back, level + 1
    return level
