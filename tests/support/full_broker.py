"""Fills a broker with jobs that no worker takes, and asks it what programs, Prometheus and the dashboard ask."""

from __future__ import annotations

import logging
import tempfile
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest import mock

import leveret
import leveret.dashboard
from leveret import _core
from leveret._admin.queues.listing import list_queues
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of

from support.dashboard_requests import ask

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

YEAR = 365 * 86_400
LIMIT = "full.notify"
QUEUES = {"queued": "full-queued", "scheduled": "full-scheduled", "dead": "full-dead", "parked": "full-parked"}
PATIENCE = 3600
ROUND_TRIPS = ("stats", "browse", "dead", "find_dead", "read_gates", "read_entries", "look_up", "job_states", "known")
"""The methods of the client that read queues, jobs and gates."""


class Size(NamedTuple):
    """Numbers of jobs. Each key of a limit has two parked jobs."""

    queued: int = 300_000
    scheduled: int = 300_000
    dead: int = 100_000
    parked: int = 100_000

    def divided(self, by: int) -> Size:
        """Return a part of it."""
        return Size(*(count // by for count in self))


class Samples(NamedTuple):
    """The id of a job in each state. Those that wait are not in the messages that their ids name."""

    queued: str
    scheduled: str
    dead: str
    parked: str
    unknown: str
    """It has finished without a result."""


def _app(url: str, **settings: Any) -> leveret.App:
    app = leveret.App(url, keep_finished=0, **settings)

    @app.task(name="full.wait", queue=QUEUES["queued"], ignore_result=True)
    def wait(number: int) -> None: ...

    @app.task(name="full.fail", queue=QUEUES["dead"], ignore_result=True, max_retries=0)
    def fail(number: int) -> None:
        raise leveret.Reject(f"there is no order {number}")

    @app.task(name="full.retry", queue=QUEUES["dead"], ignore_result=True)
    def retry() -> None:
        raise leveret.RetryAfter(YEAR)

    @app.task(name=LIMIT, queue=QUEUES["parked"], ignore_result=True, limit=leveret.at_most(1, per=YEAR, key="user"))
    def notify(user: int) -> None: ...

    return app


def _work(app: leveret.App) -> None:
    logging.disable(logging.WARNING)  # of each dead job
    try:
        app.worker(threads=1, queues=[QUEUES["dead"], QUEUES["parked"]]).run_until_idle(PATIENCE)
    finally:
        logging.disable(logging.NOTSET)


def send_samples(url: str) -> Samples:
    """Send the jobs to ask for. Do it before `fill`, so that they are the oldest ones."""
    with _app(url) as app:
        app.tasks["full.wait"].options(id="full-first").send(0)
        retried, dead = app.tasks["full.retry"].send(), app.tasks["full.fail"].send(0)
        finished, parked = app.tasks[LIMIT].send_many([(-1,), (-1,)])
        _work(app)
    return Samples("full-first", retried.id, dead.id, parked.id, finished.id)


def fill(url: str, size: Size, first_key: int = 0) -> None:
    """Add jobs. Each has a message of its own, as after single sends, but many messages share a commit."""
    with _app(url) as app:
        app.tasks["full.fail"].send_many((number,) for number in range(size.dead))
        keys = range(first_key, first_key + size.parked // 2)
        app.tasks[LIMIT].send_many((key,) for key in keys for _ in range(3))  # the first one runs
        _work(app)
    with _app(url, batch_bytes=1) as app:
        wait = app.tasks["full.wait"]
        wait.send_many((number,) for number in range(size.queued))
        wait.options(queue=QUEUES["scheduled"], delay=YEAR).send_many((number,) for number in range(size.scheduled))


def counts(url: str) -> Counter[str]:
    """Return the number of jobs in each state, in the queues of `fill`."""
    found = Counter[str]()
    with leveret.App(url) as app:
        for queue in list_queues(connection_of(app).client()):
            if queue.name.startswith("full-"):
                found.update(queued=queue.waiting, scheduled=queue.scheduled, dead=queue.dead, parked=queue.parked)
    return found


def questions(samples: Samples) -> dict[str, Callable[[Asker], object]]:
    """Return by name all whose number of queries must not depend on the number of jobs."""
    pages = ["overview", "queues", "workers", "limits", "limits?waiting=1", "schedules", "jobs"]
    pages += [f"jobs?state={state}" for state in QUEUES]
    found: dict[str, Callable[[Asker], object]] = {"a scrape": Asker.scrape, "leveret queues": Asker.queues}
    found |= {f"page {page}": partial(Asker.page, path=page) for page in pages}
    for state, id_ in samples._asdict().items():
        found[f"state of a job: {state}"] = partial(Asker.state, id_=id_, expected=state)
        if state != "unknown":
            found[f"page of a job: {state}"] = partial(Asker.page, path=f"job?id={id_}")
    return found


class Asker:
    """A new connection and a dashboard, which have cached nothing."""

    def __init__(self, app: leveret.App, site: Any) -> None:
        """Connect."""
        self._app, self._site = app, site
        self._client = connection_of(app).client()
        self._client.known("worker", "")

    def state(self, id_: str, expected: str) -> None:
        """Ask for a job's state."""
        state = self._app.job(id_).state()
        assert state == expected, f"{id_} is {state}, not {expected}"

    def scrape(self) -> object:
        """Read the metrics of the broker."""
        return Reader(self._client).read(QUEUES.values())

    def queues(self) -> object:
        """Read what `leveret queues` prints."""
        return list_queues(self._client)

    def page(self, path: str) -> Any:
        """Read the data of a page."""
        answer = ask(self._site, f"/data/{path}")
        assert answer.status == 200, f"{path}: {answer.body!r}"
        assert b"cannot be asked" not in answer.body, f"{path}: {answer.body!r}"
        return answer.json


@contextmanager
def asker(url: str) -> Iterator[Asker]:
    """Give an `Asker`. Its dashboard collects no history, so only requests ask the broker."""
    with tempfile.TemporaryDirectory() as folder, _app(url) as app, mock.patch("leveret.dashboard.poller.Watch.start"):
        site = leveret.dashboard.site(app, history=Path(folder) / "history")
        try:
            site.start()
            yield Asker(app, site)
        finally:
            site.close()


@contextmanager
def counted_calls() -> Iterator[Counter[str]]:
    """Count the calls of `ROUND_TRIPS` in this process."""
    calls = Counter[str]()

    def counting(name: str, method: Any) -> Callable[..., Any]:
        return lambda *args, **kwargs: calls.update([name]) or method(*args, **kwargs)

    with ExitStack() as stack:
        for name in ROUND_TRIPS:
            stack.enter_context(mock.patch.object(_core.Client, name, counting(name, getattr(_core.Client, name))))
        yield calls
