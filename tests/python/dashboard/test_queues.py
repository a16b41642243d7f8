"""How the dashboard finds queues at a broker that cannot list them."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import leveret
from leveret._admin.queues.listing import known_queues
from leveret._admin.queues.totals import Queues
from leveret._tasks.publishing import connection_of

if TYPE_CHECKING:
    import pytest


class _Unlisted:
    """A client of a broker that cannot list its queues. It notes for which ones it was asked."""

    def __init__(self, app: leveret.App) -> None:
        self._client = connection_of(app).client()
        self.asked: list[str] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def abilities(self):
        return self._client.abilities()._replace(lists_queues=False)

    def where(self) -> str:
        return f"unlisted {id(self)}"

    def stats(self, name: str) -> list[dict[str, Any]]:
        self.asked.append(name)
        return self._client.stats(name)


def test_a_first_job_is_seen_soon_and_a_queue_that_never_comes_is_asked_for_ever_less(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = time.monotonic()
    monkeypatch.setattr("time.monotonic", lambda: now)
    with leveret.App("memory://unlisted") as app:
        client: Any = _Unlisted(app)
        queues = Queues()
        for _ in range(5):  # ten seconds
            assert queues.rows(client, ["mail", "never"]) == []
            now += 2
        app.send_task("greet", queue="mail")
        for _ in range(5):
            now += 2
            rows = queues.rows(client, ["mail", "never"])
        assert [(row.name, row.ready_jobs) for row in rows] == [("mail", 1)]
        client.asked.clear()
        for _ in range(1800):  # an hour
            now += 2
            queues.rows(client, ["mail", "never"])
        assert client.asked.count("never") <= 61
        assert known_queues(connection_of(app).client())[0].name == "mail"
