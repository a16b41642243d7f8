"""`Engine(transactions=True)`: keeps the jobs of a transaction, and sends them when it commits."""

from __future__ import annotations

import uuid
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from leveret._base.clock import now
from leveret._base.errors import Unsupported
from leveret._jobs.uncommitted import Uncommitted
from leveret._tasks.transactions import TransactionSend, in_tests
from leveret._testing.commits import on_commit

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from leveret._core import Client, Envelope
    from leveret._jobs.connection import Connection
    from leveret._options.settings import OneSend
    from leveret._tasks.spec import Spec
    from leveret._tasks.transactions import Made


@contextmanager
def knowing_transactions(connection: Connection) -> Generator[None]:
    """Let the sends of a connection wait for their commits inside a `with` block."""
    in_tests[connection] = partial(_HeldSend)  # a new object, by which a late commit sees that its engine has ended
    try:
        yield
    finally:
        del in_tests[connection]


class _Held(Uncommitted):
    stored = 0
    """How many of the messages were committed."""

    def is_known(self, message: int) -> bool:
        return message < self.stored

    def check(self, client: Client, message: int, job: str, exists: Callable[[], bool]) -> None:  # noqa: ARG002 - as its base
        raise RuntimeError(
            f"cannot wait for {job}: the transaction in which it was sent is still open, or was rolled back; "
            "commit first"
        )


class _HeldSend(TransactionSend):
    """Runs no query. Each job gets a message of its own, whose id is known before it is sent."""

    def __init__(self, spec: Spec, given: Any) -> None:
        super().__init__(spec, given)
        self._uncommitted = self._held = _Held()
        self._engine = in_tests[self._connection]

    def _begin(self, client: Client, async_method: str = "") -> None:
        self._take(client, async_method)

    def _written(self, one: OneSend) -> tuple[bytes, Envelope]:
        spec, line, chosen = self._spec, one.line(), one.envelope.chosen_id
        once, message = spec.settings.once, str(uuid.UUID(f"{now():012x}7{uuid.uuid4().hex[13:]}"))
        claim = once.claim(spec.name, spec.function, *one[:3]) if once is not None and once.claims else None
        key = spec.ordering_key(one.args, one.kwargs)
        envelope = spec.settings.envelope(spec.address()[0], key, claim, chosen, "" if chosen else message)
        self._places.extend((len(self._messages), 1))
        self._messages.append((chosen or message, 1))
        return line, envelope

    def _made(self, jobs: list[tuple[bytes, Envelope]], *, wait: bool) -> Made:  # noqa: ARG002 - as its base
        return "", [], [], []

    def _run(self, query: Any) -> Any:
        try:
            with self._explained():
                return on_commit(self._driver, partial(self._commit, query.jobs), runs_jobs=self._connection.eager)
        except NotImplementedError:
            raise Unsupported(
                f'cannot send "{self._spec.name}" in this transaction: the test engine cannot follow its commit; pass '
                "Django's connection, a session of SQLAlchemy, or without eager=True a connection of psycopg 3, or "
                "leave out transactions=True"
            ) from None

    async def _run_async(self, query: Any) -> None:
        if (pending := self._run(query)) is not None:
            await pending

    def _commit(self, jobs: list[tuple[bytes, Envelope]]) -> None:
        if in_tests.get(self._connection) is self._engine:
            eager, store = self._connection.eager_sends, partial(self._store, jobs)
            _ = store() if eager is None else eager.send(store)

    def _store(self, jobs: list[tuple[bytes, Envelope]]) -> tuple[list[tuple[str, int]]]:
        """Send jobs without running them. Return the new messages, as the first field of `SentMany` has them."""
        client, held = self._connection.client(), self._held
        new: list[tuple[str, int]] = []
        for job in jobs:
            message, line, _ = getattr(client, "__wrapped__", client).send_line(*job)
            self._messages[held.stored] = message, 1
            if line < 0:
                held.duplicates.add(held.stored)
            else:
                new.append((message, 1))
            held.stored += 1
        return (new,)
