"""The dashboard's access to the broker. Each request has a time limit, so that a lost broker blocks no page."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING

from leveret._admin.brokers import is_in_process, store_outage
from leveret._jobs.green_client import client_class
from leveret._tasks.publishing import connection_of
from leveret.dashboard.errors import Refused

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client
    from leveret.app import App


_AT_ONCE = 8
"""The most open requests, and the most open searches, so that threads do not pile up while no answer comes."""

_WITH_RELATIVES = 6
"""How many times as long a search may take if `hide` makes it read the relatives of its jobs."""

_DEADLINE = 30.0
_BATCH = 64 << 10
_AWAY = ("connecting", "failed")
"""States of a connection that was lost, or is still being made."""
_SHORT = 0.5
"""Seconds that a request waits for such a connection."""


class Broker:
    """Asks the broker of an app. Any thread may use it."""

    def __init__(self, app: App, patience: float = 5.0, *, reads_relatives: bool = False) -> None:
        """Make it. It connects at the first question, and a question may take `patience` seconds."""
        self.app = app
        self._connection = connection_of(app)
        self._patience = patience
        self._for_searches = patience * (_WITH_RELATIVES if reads_relatives else 1)
        self._places = threading.BoundedSemaphore(_AT_ONCE)
        self._searches = threading.BoundedSemaphore(_AT_ONCE)
        self._threads: set[threading.Thread] = set()
        self._apart: set[Client] = set()

    def ask[T](self, question: Callable[[Client], T], patience: float | None = None) -> T:
        """Return what a function finds out from the broker. It runs on a thread of its own.

        Raises:
            Refused: If the broker does not answer in time.
        """
        return self._ask(question, self._patience if patience is None else patience, self._places)

    def search[T](self, question: Callable[[Client], T]) -> T:
        """Like `ask`, for a question about jobs. It may wait for a long replay, so it has a limit of its own."""
        return self._ask(question, self._for_searches, self._searches)

    def _ask[T](self, question: Callable[[Client], T], limit: float, places: threading.BoundedSemaphore) -> T:
        began, was_away = time.monotonic(), self._is_away()

        def wait_until(happens: Callable[[float], object], asking: threading.Thread | None = None) -> None:
            for seconds in (min(limit, _SHORT), limit) if was_away else (limit,):
                if happens(max(0.0, began + seconds - time.monotonic())):
                    return
                if seconds == limit or self._is_away():  # it connects again by itself
                    refused = self._too_long(seconds, searching=places is self._searches)
                    refused.asking = asking
                    raise refused

        wait_until(lambda seconds: places.acquire(timeout=seconds))
        answer: Future[T] = Future()

        def run() -> None:
            try:
                answer.set_result(question(self._connection.client()))
            except BaseException as error:  # noqa: BLE001 - raised below
                answer.set_exception(error)
            finally:
                self._threads.discard(thread)
                places.release()

        # Not a pool thread, because Python waits for those at exit.
        thread = threading.Thread(target=run, name="leveret-dashboard-question", daemon=True)
        self._threads.add(thread)
        thread.start()
        wait_until(lambda seconds: wait([answer], seconds).done, thread)
        return answer.result()

    def ask_apart[T](self, question: Callable[[Client], T], patience: float) -> T:
        """Like `ask`, but on a separate connection, so that a slow request does not delay the others."""
        url = self._connection.broker_url()
        if is_in_process(url):
            return self.ask(question, patience)

        def ask(_: Client) -> T:
            client = client_class(url)(url, _DEADLINE, _BATCH)
            self._apart.add(client)
            try:
                return question(client)
            finally:
                self._apart.discard(client)
                client.close(_DEADLINE)

        return self.ask(ask, patience)

    def close(self) -> None:
        """End the questions that are open. The app must be closed before, if nothing else needs it."""
        for client in list(self._apart):
            client.close(0)
        deadline = time.monotonic() + self._patience
        for thread in list(self._threads):
            thread.join(max(0.0, deadline - time.monotonic()))

    def store_outage(self) -> str:
        """Return what is wrong if only the store next to the broker is away."""
        return store_outage(self._connection.connected)

    def _is_away(self) -> bool:
        return self._state()[0] in _AWAY and not self.store_outage()

    def _state(self) -> tuple[str, str]:
        """Return the state of the connection, and readable details."""
        connected = self._connection.connected
        return connected.health() if connected is not None else ("", "")

    def _too_long(self, limit: float, *, searching: bool) -> Refused:
        if outage := self.store_outage():
            return Refused(503, outage)
        state, detail = self._state()
        why = "" if state == "connected" else f": {detail or 'it is not connected yet'}"
        client = self._connection.connected
        if searching and not why and client is not None and client.abilities().locks_dead_jobs:
            why = "; a search waits while another program lists or changes the same dead jobs"
        return Refused(503, f"the broker {self.app.url} did not answer within {limit:g} s{why}")
