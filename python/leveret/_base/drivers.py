"""Runs a query on a database connection of the application. No driver is imported: each is known by its classes."""

from __future__ import annotations

import re
import sys
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

type State = Literal["open", "idle", "autocommit", "failed", "closed", "foreign"]
"""Of a connection's transaction. `idle`: the next statement begins one. `foreign`: the database is not PostgreSQL."""


class UnusableError(Exception):
    """Raised by a driver that finds out only before the query that it must not run it."""

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self.state: State = state


class Driver:
    """A connection or session of the application."""

    is_async = False
    """Whether the result of `run` must be awaited."""
    begin = "turn autocommit off"
    """How users open a transaction."""

    def __init__(self, given: Any) -> None:
        self.given = given

    def is_begun(self) -> bool:
        """Return whether a transaction has begun, even if it has failed since."""
        return self.state() in {"open", "failed"}

    def state(self) -> State:
        """Return the state of the transaction, without asking the server."""
        raise NotImplementedError

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        """Return the only value of a query, which has `$1`, `$2`, … in this order."""
        raise NotImplementedError


@lru_cache
def _with_percent(sql: str) -> str:
    return re.sub(r"\$\d", "%s", sql)


def _libpq_state(status: int, *, autocommit: bool) -> State:
    """Return the state for a value of libpq's PQtransactionStatus."""
    states: tuple[State, ...] = ("autocommit" if autocommit else "idle", "open", "open", "failed", "closed")
    return states[status]


class _Psycopg(Driver):
    begin = "send inside `with connection.transaction():`"

    def state(self) -> State:
        return _libpq_state(self.given.pgconn.transaction_status, autocommit=self.given.autocommit)

    def cursor(self, kind: str) -> Any:
        """Return a plain cursor. The connection's own may want other placeholders, or return dictionaries."""
        psycopg = sys.modules["psycopg"]
        return getattr(psycopg, kind)(self.given, row_factory=psycopg.rows.tuple_row)

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        with self.cursor("Cursor") as cursor:
            return cursor.execute(_with_percent(sql), parameters).fetchone()[0]


class _AsyncPsycopg(_Psycopg):
    is_async = True
    begin = "send inside `async with connection.transaction():`"

    async def run(self, sql: str, parameters: Sequence[str]) -> Any:
        async with self.cursor("AsyncCursor") as cursor:
            await cursor.execute(_with_percent(sql), parameters)
            return (await cursor.fetchone())[0]


class _Psycopg2(Driver):
    def state(self) -> State:
        if self.given.closed:
            return "closed"
        return _libpq_state(self.given.get_transaction_status(), autocommit=self.given.autocommit)

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        with self.given.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor) as cursor:
            cursor.execute(_with_percent(sql), parameters)
            return cursor.fetchone()[0]


class _Asyncpg(Driver):
    is_async = True
    begin = "send inside `async with connection.transaction():`"

    def state(self) -> State:
        try:
            if self.given.is_closed():
                return "closed"
        except sys.modules["asyncpg"].InterfaceError:  # it went back to its pool
            return "closed"
        return "open" if self.given.is_in_transaction() else "autocommit"

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        return self.given.fetchval(sql, *parameters)


class _Django(Driver):
    begin = "send inside `with transaction.atomic():`, on the thread that entered it"

    def is_begun(self) -> bool:
        given = self.given
        manual = not (given.settings_dict["AUTOCOMMIT"] if given.connection is None else given.autocommit)
        return bool(given.in_atomic_block or manual)

    def state(self) -> State:
        given = self.given
        if given.vendor != "postgresql":
            return "foreign"
        if not self.is_begun():
            return "autocommit"
        if given.in_atomic_block and given.closed_in_transaction:
            return "closed"
        return "failed" if given.needs_rollback else "open"

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        with self.given.cursor() as cursor:
            cursor.execute(_with_percent(sql), parameters)
            return cursor.fetchone()[0]


class CallersConnection(NamedTuple):
    """Django's connection of the thread that waits in `async_to_sync` for the running coroutine."""

    proxy: Any
    state: State


class _DjangoOfCaller(_Django):
    is_async = True

    def state(self) -> State:
        state: State = self.given.state
        return state

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        return sys.modules["asgiref.sync"].sync_to_async(_Django(self.given.proxy).run)(sql, parameters)


async def callers_connection(given: Any) -> CallersConnection | None:
    """Return the connection that Django's queries of this coroutine use, if its caller is in a transaction."""
    sync = sys.modules.get("asgiref.sync")
    if sync is None or type(given).__name__ != "ConnectionProxy":
        return None
    if getattr(sync.AsyncToSync.executors, "current", None) is None:
        return None
    driver = _Django(given)
    try:
        state: State | None = await sync.sync_to_async(lambda: driver.state() if driver.is_begun() else None)()
    except RuntimeError:  # the coroutine has outlived its caller
        return None
    return None if state is None else CallersConnection(given, state)


class _Alchemy(Driver):
    """SQLAlchemy's `Connection`."""

    begin = "leave out isolation_level='AUTOCOMMIT'"

    def state(self) -> State:
        given = self.given
        if given.closed or given.invalidated:
            return "closed"
        if given.dialect.name != "postgresql":
            return "foreign"
        if given.connection.dbapi_connection.autocommit:  # `in_transaction` is true then, too
            return "autocommit"
        return "open" if given.in_transaction() else "idle"

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        state = _Alchemy(self.given).state()  # a session has no connection before its first statement
        if state not in {"open", "idle"}:
            raise UnusableError(state)
        if self.given.dialect.paramstyle != "numeric_dollar":
            sql = _with_percent(sql)
        return self.given.exec_driver_sql(sql, tuple(parameters)).scalar_one()


class _Session(_Alchemy):
    def state(self) -> State:
        if not self.given.is_active:
            return "failed"
        return "open" if self.given.in_transaction() else "idle"

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        return _Alchemy(self.given.connection()).run(sql, parameters)


class _AsyncAlchemy(_Alchemy):
    is_async = True

    def state(self) -> State:
        inner = self.given.sync_connection
        return "closed" if inner is None else _Alchemy(inner).state()

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        def run(inner: Any) -> Any:
            return driver_class(inner)(inner).run(sql, parameters)

        return self.given.run_sync(run)


class _AsyncSession(_AsyncAlchemy):
    def state(self) -> State:
        return _Session(self.given.sync_session).state()


class _ScopedSession(_Session):
    def __init__(self, given: Any) -> None:
        super().__init__(given())


class _AsyncScopedSession(_AsyncSession):
    def __init__(self, given: Any) -> None:
        super().__init__(given())


class _Pooled(Driver):
    """What SQLAlchemy's `raw_connection()` returns. It has the connection of a driver until it is closed."""

    def state(self) -> State:
        inner = self.given.dbapi_connection
        if inner is None:
            return "closed"
        try:
            return driver_class(inner)(inner).state()
        except TypeError:
            return "foreign"

    def run(self, sql: str, parameters: Sequence[str]) -> Any:
        inner = self.given.dbapi_connection
        return driver_class(inner)(inner).run(sql, parameters)


_DRIVERS: dict[tuple[str, str], type[Driver]] = {
    ("asyncpg", "Connection"): _Asyncpg,
    ("asyncpg", "PoolConnectionProxy"): _Asyncpg,
    ("django", "BaseDatabaseWrapper"): _Django,
    ("django", "ConnectionProxy"): _Django,
    ("leveret", "CallersConnection"): _DjangoOfCaller,
    ("psycopg", "AsyncConnection"): _AsyncPsycopg,
    ("psycopg", "Connection"): _Psycopg,
    ("psycopg2", "connection"): _Psycopg2,
    ("sqlalchemy", "AsyncConnection"): _AsyncAlchemy,
    ("sqlalchemy", "AsyncSession"): _AsyncSession,
    ("sqlalchemy", "Connection"): _Alchemy,
    ("sqlalchemy", "PoolProxiedConnection"): _Pooled,
    ("sqlalchemy", "Session"): _Session,
    ("sqlalchemy", "async_scoped_session"): _AsyncScopedSession,
    ("sqlalchemy", "scoped_session"): _ScopedSession,
}
"""By the package and the name of a class."""


def driver_class(given: object) -> type[Driver]:
    """Return the driver for a connection or session. Raises TypeError for other objects."""
    kinds: tuple[type, ...] = (type(given), given.__class__)  # a proxy gives the class of its object as __class__
    return _driver_of(kinds)


@lru_cache
def _driver_of(kinds: tuple[type, type]) -> type[Driver]:
    kind, proxied = kinds
    for base in (*kind.__mro__, *proxied.__mro__):
        found = _DRIVERS.get((base.__module__.partition(".")[0], base.__name__))
        if found is not None:
            return found
    # Not the object's repr, which may have a password.
    raise TypeError(
        "transaction must be a connection of psycopg, psycopg2, asyncpg, SQLAlchemy or Django, or a session of "
        f"SQLAlchemy, not {kind.__module__}.{kind.__qualname__}; pass the one on which the transaction runs"
    )


def sqlstate_of(error: BaseException | None) -> str:
    """Return PostgreSQL's code for an error, also if SQLAlchemy or Django wrapped it. Empty if it has none."""
    while error is not None:
        if code := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
            return str(code)
        error = error.__cause__
    return ""
