"""The schedules that an application keeps in a table of its own. One of its workers reads them again and again."""

from __future__ import annotations

import logging
import queue
import threading
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret._base.django_care import care
from leveret._tasks.registry import registry_of
from leveret._tasks.schedule import Definition, Group, application_of, decode
from leveret.schedules.declared import defined, table_changes
from leveret.schedules.state import GROUPS, TROUBLES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from contextvars import Context

    from leveret._tasks.registry import AnyApp, Row
    from leveret.schedules.facts import Change, Facts

_EVERY = 3.0
_LIMIT = 30.0
"""Seconds without rows after which the function gets a new thread. They double each time."""
_LEAVES_IN = 3.0
"""Seconds to wait for the end of the lifespan."""
_MOST_TEXT = 1000

_log = logging.getLogger("leveret.schedules")


class _Answer(NamedTuple):
    """What one call of the application's function gave."""

    rows: list[Definition]
    invalid: dict[str, str]
    """What is wrong with the other rows, by their names."""
    error: BaseException | None
    """What the function raised after these rows."""


class _Reader:
    """A thread that calls the application's function, always the same one: libraries keep a connection for each."""

    def __init__(self, app: AnyApp, context: Context | None) -> None:
        self._app = app
        self._context = context
        self._known: dict[str, Any] = {}
        self._requests: queue.SimpleQueue[list[_Answer] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="leveret-schedules-table", daemon=True)
        self._thread.start()

    def ask(self) -> list[_Answer]:
        """Return a list into which the thread puts its next answer."""
        answers: list[_Answer] = []
        self._requests.put(answers)
        return answers

    def close(self, patience: float) -> None:
        """End the thread after its current call."""
        self._requests.put(None)
        self._thread.join(patience)

    def _run(self) -> None:
        from leveret._handlers.handler import Handlers

        context = self._context
        with ExitStack() as stack:
            while (answers := self._requests.get()) is not None:
                try:
                    if context is None:
                        context = stack.enter_context(Handlers([self._app], concurrency=1)).context
                    answers.append(context.copy().run(self._read))
                except BaseException as error:  # noqa: BLE001 - whatever the application's lifespan raises
                    answers.append(_Answer([], {}, error))

    def _read(self) -> _Answer:
        function = registry_of(self._app).rows
        assert function is not None  # noqa: S101 - for the type checker
        raised: list[Exception] = []

        def rows() -> Iterator[Row]:
            try:
                yield from function()
            except Exception as error:  # noqa: BLE001 - whatever the application's function raises
                raised.append(error)

        invalid: dict[str, str] = {}
        with care():
            found = defined(rows(), self._known, invalid)
        return _Answer(found, invalid, raised[0] if raised else None)


class Table:
    """An application's table. Its function runs on a thread, since it may hang."""

    def __init__(self, app: AnyApp, context: Context | None) -> None:
        """Make it. `context` is that of the app's lifespan, if this process has entered it already."""
        self._app = app
        self._context = context
        self._application = application_of(app)
        self.version = f"{self._application}/table"
        self.rows: list[Definition] | None = None
        """None until it is known which rows the table has now."""
        self._trusts_stored: bool | None = None
        self._stored: tuple[list[bytes], list[Definition]] = [], []
        self._reader: _Reader | None = None
        self._answers: list[_Answer] | None = None
        self._asked = -_EVERY
        self._worked = 0.0
        self._limit = _LIMIT
        self._trouble: str | None = None

    def look(self, facts: Facts, now: int, *, was_read: bool) -> list[Change]:
        """Read the table again after a few seconds, and return the changes that the stored rows need.

        `was_read` says whether another worker has read the table lately.
        """
        if self._trusts_stored is None:
            self._trusts_stored, self._worked = was_read, time.monotonic()
        stored = self._stored_rows(facts)
        if self._answers:
            self._take(self._answers[0], stored)
            self._answers = None
        self._ask(stored)
        changes: list[Change] = []
        if self.rows is not None and self.rows is not stored:
            if self.rows == stored:
                self.rows = stored  # so that the next comparison is quick
            else:
                changes = table_changes(self._app, self.rows, now, facts)
        if self._trouble is not None:
            text = self._trouble.encode(errors="replace") or None
            if text != facts.values.get(TROUBLES + self._application):
                changes.append((TROUBLES + self._application, text))
        return changes

    def forget(self) -> None:
        """Forget what was read, because another worker reads the table, or because this one was away."""
        self.rows = self._trusts_stored = self._answers = self._trouble = None
        self._asked = -_EVERY

    def close(self) -> None:
        """End the thread, and leave the lifespan that it has entered."""
        if self._reader is not None:
            self._reader.close(_LEAVES_IN)

    def _stored_rows(self, facts: Facts) -> list[Definition]:
        parts = facts.parts(GROUPS + self.version)
        if parts != self._stored[0]:
            rows: list[Definition] = []
            with suppress(ValueError, msgspec.DecodeError):  # then they are replaced
                rows = [each for part in parts for each in decode(part, Group).schedules]
            self._stored = parts, rows
        return self._stored[1]

    def _ask(self, stored: list[Definition]) -> None:
        """Call the function if it is time. If it hangs or gives nothing, its thread's connection may be broken."""
        now = time.monotonic()
        if self._reader is not None and now - self._worked >= self._limit:
            if self._answers is not None:
                error = TimeoutError(f"the function has not answered for {now - self._asked:.0f} s")
                self._take(_Answer([], {}, error), stored)
            self._reader.close(0)
            self._reader = self._answers = None
            self._worked = now
            self._limit *= 2
        if self._answers is None and now - self._asked >= _EVERY:
            self._reader = self._reader or _Reader(self._app, self._context)
            self._answers, self._asked = self._reader.ask(), now

    def _take(self, answer: _Answer, stored: list[Definition]) -> None:
        rows, invalid, error = answer
        if rows or invalid or error is None or isinstance(error, ValueError):
            self._worked, self._limit = time.monotonic(), _LIMIT
        before = stored if self.rows is None else self.rows
        is_current = self.rows is not None or self._trusts_stored
        troubles = list(invalid.values())
        given = {each.name for each in rows}
        if error is None:
            self.rows = _unread(each for each in before if each.name in invalid and each.name not in given) + rows
        else:
            reached = _reached(before, {*invalid, *given}) if is_current else len(before)
            waiting, later = _unread(each for each in before[:reached] if each.name not in given), before[reached:]
            where = f' after the row "{rows[-1].name}"' if rows else ""
            kept = ", the unread rows wait" if waiting or later else ""
            if not all(each.unread for each in later):
                kept = ", the last ones stay"
            troubles.insert(
                0, f"cannot read the application's table of schedules{where}{kept}: {type(error).__name__}: {error}"
            )
            if rows or is_current:
                self.rows = waiting + rows + later
        more = f" (and {len(troubles) - 1:,} more invalid rows)" if len(troubles) > 1 else ""
        trouble = troubles[0].partition("\n")[0][:_MOST_TEXT] + more if troubles else ""
        if trouble and trouble != self._trouble:
            _log.error("%s", trouble)
        self._trouble = trouble


def _reached(before: list[Definition], given: set[str]) -> int:
    """Return how many rows there were up to the last of the given ones."""
    return max((place for place, each in enumerate(before, 1) if each.name in given), default=0)


def _unread(rows: Iterable[Definition]) -> list[Definition]:
    """Mark rows that may have been edited or deleted. Removing them would lose their missed ticks."""
    return [msgspec.structs.replace(each, unread=True) for each in rows]
