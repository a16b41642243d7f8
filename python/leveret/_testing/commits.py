"""Calls a function when a transaction of the application commits, unless its savepoint was rolled back before."""

from __future__ import annotations

import sys
import uuid
from importlib import import_module
from typing import TYPE_CHECKING, Any

from leveret._base.drivers import CallersConnection, Driver, UnusableError

if TYPE_CHECKING:
    from collections.abc import Callable


def on_commit(driver: Driver, then: Callable[[], None], *, runs_jobs: bool) -> Any:
    """Have a function called. Returns what the caller must await first, or None.

    Raises:
        UnusableError: If the connection has no transaction that can commit.
        NotImplementedError: If the connection does not tell of commits, or not at a moment when jobs can run.
    """
    given = getattr(driver.given, "sync_session", driver.given)
    state = driver.state()
    if state not in {"open", "idle", "foreign"}:  # tests may use any database
        raise UnusableError(state)
    if isinstance(given, CallersConnection):
        # The lambda lets the proxy choose the connection of the other thread.
        return import_module("asgiref.sync").sync_to_async(lambda: given.proxy.on_commit(then))()
    if hasattr(given, "in_atomic_block"):
        if not driver.is_begun():
            raise UnusableError(state="autocommit")
        return given.on_commit(then)
    if _is(given, "sqlalchemy.orm", "Session"):
        if _OfSession not in given.info:
            given.info[_OfSession] = _OfSession(given)
        return given.info[_OfSession].add(given, then)
    if runs_jobs or not _is(given, "psycopg", "BaseConnection"):  # it calls its handlers under its lock
        raise NotImplementedError
    # The server delivers a notification only with the commit.
    mark = uuid.uuid4().hex

    def notified(notification: Any) -> None:
        if notification.payload == mark:
            then()

    given.add_notify_handler(notified)
    pending = given.execute(f"LISTEN leveret_test; NOTIFY leveret_test, '{mark}'")
    return pending if driver.is_async else None


def _is(given: object, module: str, kind: str) -> bool:
    return isinstance(given, getattr(sys.modules.get(module), kind, ()))


class _OfSession:
    """The functions that wait for the transactions and savepoints of a session of SQLAlchemy."""

    def __init__(self, session: Any) -> None:
        self._waiting: dict[object, list[Callable[[], None]]] = {}
        self._has_committed = False
        listen = import_module("sqlalchemy.event").listen
        listen(session, "after_commit", self._committed)
        listen(session, "after_transaction_end", self._ended)  # only then can a job use the session

    def add(self, session: Any, then: Callable[[], None]) -> None:
        transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
        self._waiting.setdefault(transaction, []).append(then)

    def _committed(self, _session: object) -> None:
        self._has_committed = True

    def _ended(self, session: Any, transaction: Any) -> None:
        waiting = self._waiting.pop(transaction, [])
        has_committed, self._has_committed = self._has_committed, False
        for then in waiting if has_committed else ():
            if transaction.nested:
                self.add(session, then)
            else:
                then()
