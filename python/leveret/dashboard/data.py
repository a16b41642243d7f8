"""What the page reads: one function for each `data/NAME`."""

from __future__ import annotations

import json
from datetime import datetime
from typing import TYPE_CHECKING, Any

from leveret._admin.diagnose import why
from leveret._admin.lookup import find_job
from leveret._admin.queues import PART
from leveret._admin.search import find_jobs, sent
from leveret._base.job_ids import shown_id, with_slash
from leveret.dashboard.errors import status_of
from leveret.dashboard.filters import STATES, filter_of
from leveret.dashboard.health import health
from leveret.dashboard.history import SPANS, now_ms

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.history import History
    from leveret.dashboard.poller import Watch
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
            "queues": lambda _: {"queues": self._watch.now().queues},
            "workers": lambda _: {"workers": self._watch.now().workers},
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
            "queues": seen.queues,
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

        def ask(client: Client) -> dict[str, Any]:
            job = find_job(client, id_, queue)
            return {**job, "why": None if job["state"] == "succeeded" else why(client, id_, queue)}

        job = self._broker.search(ask)
        found: Any = job.pop("errors", None) or job.pop("attempts", None)
        errors: list[Any] = found or []
        if job.get("queue"):
            job["queue"] = PART.sub("", job["queue"])
        return {
            **job,
            "id": shown_id(job["id"]),
            "sent": sent(job["id"]),
            "state": _SHOWN.get(job["state"], job["state"]),
            "attempts": [_attempt(each) for each in errors],
        }

    def _schedules(self, _query: dict[str, str]) -> dict[str, Any]:
        found = self._broker.ask(lambda _: self._broker.app.schedules.list())
        return {"schedules": [_schedule(each) for each in found]}


def _row(job: dict[str, Any]) -> dict[str, Any]:
    """Return a job for a list. Its arguments are shortened later, after hidden values were found in them."""
    errors = job["errors"]
    error = job.get("error") or (errors[-1].get("error") if errors else None)
    return {
        "id": shown_id(job["id"]),
        "task": job["task"],
        "queue": PART.sub("", job["queue"]),
        "state": _SHOWN[job["state"]],
        "due": job["due"],
        "time": job["time"],
        "attempts": len(errors),
        "reason": job.get("reason"),
        "error": error and error.partition("\n")[0],
        "arguments": job["arguments"],
    }


def _attempt(failed: dict[str, Any]) -> dict[str, Any]:
    error, _, traceback = str(failed.get("error") or "").partition("\n")
    time = failed.get("time")
    return {
        "time": round(datetime.fromisoformat(time).timestamp() * 1000) if isinstance(time, str) else time,
        "worker": failed.get("worker"),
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
