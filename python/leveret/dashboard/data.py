"""What the page reads: one function for each `data/NAME`."""

from __future__ import annotations

import json
from datetime import datetime
from typing import TYPE_CHECKING, Any

from leveret._admin.diagnose import why
from leveret._admin.jobs import Job, sent
from leveret._admin.lookup import find_job
from leveret._admin.names import main_queue
from leveret._admin.search import find_jobs
from leveret._base.job_ids import shown_id, with_slash
from leveret.dashboard.errors import status_of
from leveret.dashboard.filters import STATES, filter_of
from leveret.dashboard.health import health
from leveret.dashboard.history import SPANS, now_ms

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._admin.jobs import Attempt
    from leveret._admin.lookup import Details
    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.history import History
    from leveret.dashboard.poller import Seen, Watch
    from leveret.schedules.control import Schedule

__all__ = ["Data", "shorten"]

_PAGE = 50
"""Jobs of a page."""
_PATIENCE = 1.0
"""Seconds after which a search that finds nothing ends."""
_SHORT = 120
"""Characters of arguments in a list."""
_SHOWN = {name: state for state, name in STATES.items()}


class Data:
    """Answers questions. Any thread may use it."""

    def __init__(self, broker: Broker, watch: Watch, history: History) -> None:
        """Make it."""
        self._broker = broker
        self._watch = watch
        self._history = history
        self.names: dict[str, Callable[[dict[str, str]], dict[str, Any]]] = {
            "overview": self._overview,
            "queues": lambda _: {"queues": _queues(self._watch.now())},
            "workers": lambda _: {"workers": _workers(self._watch.now())},
            "jobs": self._jobs,
            "job": self._job,
            "schedules": self._schedules,
        }
        """The function for each name. It gets the query."""

    def _overview(self, query: dict[str, str]) -> dict[str, Any]:
        span = SPANS.get(query.get("span") or "hour")
        if span is None:
            raise ValueError(f"there is no span {query['span']!r}: use {', '.join(SPANS)}")
        history, now = self._history, now_ms()
        seen = self._watch.latest
        try:
            seen = self._watch.now()
            told = health(queues=seen.queues, workers=seen.workers, recent=history.recent(now), late=seen.late, now=now)
        except Exception as error:
            if status_of(error) is None:
                raise
            told = {"level": "bad", "text": f"The broker cannot be asked: {error}"}
        tasks = history.tasks(span, now)
        return {
            "time": now,
            "health": told,
            "queues": _queues(seen),
            "tasks": tasks,
            "waits": history.waits(span, now),
            "failures": history.failures(span, now, tasks),
            "chart": history.chart(span, now),
            "since": history.since(),
        }

    def _jobs(self, query: dict[str, str]) -> dict[str, Any]:
        after = query.pop("after", "")
        meant = filter_of(query, now_ms())
        page = self._broker.search(lambda client: find_jobs(client, meant, _PAGE, after, _PATIENCE))
        self._watch.asked.update(meant.queues)  # the search has shown that they exist
        count = {"count": len(page.jobs), "more": page.next is not None}
        return {"jobs": [_row(job) for job in page.jobs], "found": count, "searched": page.searched, "next": page.next}

    def _job(self, query: dict[str, str]) -> dict[str, Any]:
        if not query.get("id"):
            raise ValueError("which job? Add its id: data/job?id=")
        id_, queue = with_slash(query["id"]), query.get("queue") or None

        def ask(client: Client) -> tuple[Details, str | None]:
            details = find_job(client, id_, queue)
            return details, None if details.job.state == "succeeded" else why(client, id_, queue)

        details, reason = self._broker.search(ask)
        job = details.job
        shown: dict[str, Any] = details.as_json() | {
            "id": shown_id(job.id),
            "state": _SHOWN.get(job.state, job.state),
            "why": reason,
            "sent": sent(job.id),
            "attempts": [],
        }
        if isinstance(job, Job):
            del shown["errors"]
            shown |= {"queue": main_queue(job.queue), "attempts": [_attempt(each) for each in job.attempts]}
        return shown

    def _schedules(self, _query: dict[str, str]) -> dict[str, Any]:
        found = self._broker.ask(lambda _: self._broker.app.schedules.list())
        return {"schedules": [_schedule(each) for each in found]}


def _queues(seen: Seen) -> list[dict[str, Any]]:
    came, started = seen.rates.came, seen.rates.started
    return [
        queue.as_json() | {"in_per_s": came.get(queue.name), "out_per_s": started.get(queue.name)}
        for queue in seen.queues
    ]


def _workers(seen: Seen) -> list[dict[str, Any]]:
    ended = seen.rates.ended
    return [
        worker.as_json()
        | {"queues": worker.main_queues, "reported": worker.reported, "jobs_per_s": ended.get(worker.key)}
        for worker in seen.workers
    ]


def _row(job: Job) -> dict[str, Any]:
    """Return a job for a list. Its arguments are shortened later, after hidden values were found in them."""
    attempts = job.attempts
    error = job.error or (attempts[-1].error if attempts else None)
    return {
        "id": shown_id(job.id),
        "task": job.task,
        "queue": main_queue(job.queue),
        "state": _SHOWN[job.state],
        "due": job.due,
        "time": job.time,
        "attempts": len(attempts),
        "reason": job.reason,
        "error": error and error.partition("\n")[0],
        "arguments": job.arguments,
    }


def _attempt(failed: Attempt) -> dict[str, Any]:
    error, _, traceback = failed.error.partition("\n")
    time = failed.time
    return {
        "time": round(datetime.fromisoformat(time).timestamp() * 1000) if isinstance(time, str) else time,
        "worker": failed.worker,
        "error": error,
        "traceback": traceback.strip("\n") or None,
    }


def _schedule(schedule: Schedule) -> dict[str, Any]:
    fields = {
        name: value.isoformat() if isinstance(value, datetime) else value for name, value in schedule._asdict().items()
    }
    when = schedule.when
    return fields | {"when": str(when), "missed": when.missed and when.missed / 1000, "overlap": when.overlap}


def shorten(answer: dict[str, Any]) -> dict[str, Any]:
    """Shorten the arguments in a list of jobs to what a line can show."""
    for job in answer.get("jobs", ()):
        text = json.dumps(job["arguments"], ensure_ascii=False)
        job["arguments"] = text if len(text) <= _SHORT else text[: _SHORT - 1] + "…"
    return answer
