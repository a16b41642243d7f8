"""Jobs that were sent in a transaction have no result unless it commits. This finds out whether it has."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._base.errors import Error, NotFound

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client


class Uncommitted:
    """The transactions of one send. The broker is asked, because the application's connection has moved on."""

    def __init__(self) -> None:
        self.transactions: list[str] = []
        """For each message, PostgreSQL's id of the transaction or savepoint that stored it."""
        self.duplicates: set[int] = set()
        """The messages that are those of earlier jobs with the same key."""
        self._committed: set[str] = set()

    def is_known(self, message: int) -> bool:
        """Return whether a message is known to be committed, so that `check` is not needed."""
        return self.transactions[message] in self._committed

    def check(self, client: Client, message: int, job: str, exists: Callable[[], bool]) -> None:
        """Raise RuntimeError while a message's transaction is open, and NotFound after its rollback.

        `message` is its position in the send. Errors name the `job`, and `exists` asks the broker whether it has it.
        """
        transaction = self.transactions[message]
        try:
            states = [state for _, _, state in client.known("transaction", transaction)]
        except Error:  # the wait reports a broker that is away; after a crash, the server may not know the id
            return
        if states == ["in progress"]:
            raise RuntimeError(
                f"cannot wait for the result of {job}: the transaction in which it was sent is still open, so no "
                "worker can see the job; commit first"
            )
        if states != ["aborted"]:
            self._committed.add(transaction)
        elif message not in self.duplicates or not exists():
            raise NotFound(
                f"there is no result of {job}: the transaction in which it was sent was rolled back; send it again"
            )
