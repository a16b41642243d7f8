"""Tells a job a value in a transaction of the application: see `src/transports/postgresql/sql/telling.sql`."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._base.drivers import State, UnusableError, driver_class, sqlstate_of
from leveret._base.errors import PublishRefused, Unsupported

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._core import Client
    from leveret._jobs.answers import Answer

_STATES: dict[str, State] = {"25P02": "failed", "3F000": "foreign"}
"""By PostgreSQL's codes of errors."""
_NO_FUNCTION = "42883"
_FORBIDDEN = "42501"


class TransactionTell:
    """One call. Use it on the thread of the transaction."""

    def __init__(self, client: Client, given: Any, cannot: str, *, may_await: bool) -> None:
        """Check what can be checked without a query. Errors begin with `cannot`."""
        self._client, self._cannot = client, f"{cannot} in this transaction"
        if not client.abilities().has_transactions:
            raise Unsupported(
                f"{self._cannot}: the broker {client.where()} is not PostgreSQL; use the application's database as the "
                "broker, or leave out transaction= and tell after the commit"
            )
        try:
            self._driver = driver_class(given)(given)
        except TypeError as error:
            raise TypeError(f"{cannot}: {error}") from None
        if self._driver.is_async and not may_await:
            raise TypeError(f"{self._cannot}: its connection is async; use: await job.tell_async(…)")
        if (state := self._driver.state()) not in {"open", "idle"}:
            raise self._unusable(state)

    def store(self, answer: Answer) -> bool:
        """Store a value unless it cannot count, and return whether it counts."""
        with self._explained():
            while answer.counts is None:
                _note(answer, self._run(answer))
        return answer.counts

    async def store_async(self, answer: Answer) -> bool:
        """Do what `store` does. A connection that is not async blocks the loop, as it does for `send_async`."""
        with self._explained():
            while self._driver.is_async and answer.counts is None:
                _note(answer, await self._run(answer))
        return self.store(answer)

    def _run(self, answer: Answer) -> Any:
        # The query of a send has the name of the schema, and checks that this is the broker's database.
        made = self._client.query_to_send([], wait=True)
        assert made is not None  # noqa: S101 - for the type checker: it has waited
        sql = made[0].replace('".v1_publish_in_transaction(', '".v1_tell_in_transaction(')
        place = f"{answer.gate.encode().hex()} {answer.key.encode().hex()}"
        return self._driver.run(sql, [made[1][0], place, answer.data.hex()])

    @contextmanager
    def _explained(self) -> Generator[None]:
        """Explain errors of the set-up. Others stay the driver's, because applications retry by their class."""
        try:
            yield
        except UnusableError as error:
            raise self._unusable(error.state) from None
        except Exception as error:
            code = sqlstate_of(error)
            if code in _STATES:
                raise self._unusable(_STATES[code]) from error
            if code == _NO_FUNCTION:
                why = "an earlier release has set up the schema; roll back, and let its owner run leveret setup"
                raise Unsupported(f"{self._cannot}: {why}") from error
            if code == _FORBIDDEN:
                raise PublishRefused(
                    f"{self._cannot}: the role of its connection may not send to {self._client.where()}; roll back, "
                    "and let the owner of Leveret's schema run: SELECT SCHEMA.allow('ROLE', 'sender')"
                ) from error
            raise

    def _unusable(self, state: State) -> ValueError:
        why = {
            "autocommit": "its connection is in autocommit mode and has no open transaction; begin one",
            "failed": "it has failed; roll it back, and tell in a new one",
            "closed": "its connection is closed, or back in its pool; tell before the transaction ends",
            "foreign": (
                f"its connection leads to another database than the broker {self._client.where()}; give the app and "
                "the connection the same database"
            ),
        }[state]
        return ValueError(f"{self._cannot}: {why}")


def _note(answer: Answer, returned: str | bytes | None) -> None:
    """Pass on what the query has returned. psycopg returns bytes from a database without an encoding."""
    if returned is None:
        raise UnusableError("foreign")
    at, _, earlier = (returned.decode() if isinstance(returned, bytes) else returned).partition(" ")
    answer.note(int(at), bytes.fromhex(earlier) or None)
