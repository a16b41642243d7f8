"""What the page reads: one function for each `data/NAME`."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from leveret._admin.jobs.calls import parameters_of
from leveret._admin.jobs.diagnose import why_of
from leveret._admin.jobs.learned import learned_by
from leveret._admin.jobs.lookup import Details, details_of, find_job, look_up
from leveret._admin.jobs.result_cap import read_cap
from leveret._admin.jobs.steps import KeptStep, children_of, having_steps, steps_of
from leveret._admin.jobs.stored import Attempt, Job, sent
from leveret._admin.limits.listing import find_limits
from leveret._base.errors import Error, NotFound, PublishRefused, Unsupported
from leveret._base.job_ids import shown_id, with_slash
from leveret._base.queue_names import main_queue
from leveret.dashboard import job_lists
from leveret.dashboard.errors import Refused, status_of
from leveret.dashboard.filters import ON_PAGE
from leveret.dashboard.health import health
from leveret.dashboard.history import SPANS, History, now_ms
from leveret.dashboard.rates import PerSecond
from leveret.dashboard.redaction import LEARNED, Hiding
from leveret.schedules.control import schedule_as_json

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.poller import Seen, Watch
    from leveret.dashboard.redaction import Related

_PAGE = 50
"""Steps of a page."""
_PATIENCE = 1.0
"""Seconds after which a search that finds nothing ends."""
_CHILDREN = 25
"""Children of a page."""
_LONG_RESULT = 16 << 10
"""Bytes of a step's result beyond which only its size is shown."""
_KEYS = 100
"""Keys of each limit."""
_FAILURES = 20
"""Rows of the overview's table of failures."""


class Data:
    """Answers questions. Any thread may use it."""

    def __init__(self, broker: Broker, watch: Watch, history: History, hiding: Hiding) -> None:
        self._broker = broker
        self._watch = watch
        self._history = history
        self._hiding = hiding
        self._sees_cap = True
        self.names: dict[str, Callable[[dict[str, str]], dict[str, Any]]] = {
            "overview": self._overview,
            "queues": lambda _: {"queues": _queues(self._watch.now())},
            "workers": lambda _: {"workers": _workers(self._watch.now())},
            "jobs": self._jobs,
            "causes": lambda query: job_lists.causes(broker, hiding, query),
            "job": self._job,
            "steps": self._steps,
            "children": self._children,
            "limits": self._limits,
            "schedules": self._schedules,
        }
        """The function for each name. It gets the query."""

    def _overview(self, query: dict[str, str]) -> dict[str, Any]:
        span = SPANS.get(query.get("span") or "hour")
        if span is None:
            raise ValueError(f"there is no span {query['span']!r}: use {', '.join(SPANS)}")
        history, now = self._history, now_ms()
        seen, away = self._watch.latest, False
        try:
            seen = self._watch.now()
            told = health(
                queues=seen.queues,
                workers=seen.workers,
                recent=history.recent(now),
                late=seen.late,
                now=now,
                stalls=seen.stalls,
                awaited=seen.awaited,
                limits=seen.limits,
            )
        except Exception as error:
            if status_of(error) is None:
                raise
            told = {"level": "bad", "text": f"The broker cannot be asked: {error}"}
            seen, away = seen._replace(rates=PerSecond({}, {}, {})), True
        if outage := self._broker.store_outage():
            told = {"level": "bad", "text": f"RabbitMQ answers, but {outage}"}
        elif not away and self._sees_cap:
            with suppress(Error, Refused):  # the next look at the broker reports that
                told["text"] = self._broker.ask(partial(self._with_drops, text=told["text"]))
        return {
            "time": now,
            "health": told,
            "queues": _queues(seen),
            "queues_as_of": seen.time if away and seen.time else None,
            "tasks": history.tasks(span, now),
            "waits": history.waits(span, now),
            "failures": self._hiding.failures(history.failures(span, now))[:_FAILURES],
            "chart": history.chart(span, now),
            "since": history.since(),
        }

    def _with_drops(self, client: Client, text: str) -> str:
        try:
            return read_cap(client).added_to(text)
        except PublishRefused, Unsupported:  # PostgreSQL would log each question of a reader's role
            self._sees_cap = False
            return text

    def _jobs(self, query: dict[str, str]) -> dict[str, Any]:
        answer = job_lists.jobs(self._broker, self._hiding, query)
        self._watch.asked.update(filter(None, [query.get("queue")]))  # the search has shown that it exists
        return answer

    def _job(self, query: dict[str, str]) -> dict[str, Any]:
        id_, queue = _job_of(query, "job")

        def ask(client: Client) -> tuple[Details, str | None, dict[str, Any]]:
            found = look_up(client, id_, queue, effort="thorough")
            why = partial(why_of, client, found, queue, discreet=bool(self._hiding))
            try:
                details = details_of(client, id_, found)
            except NotFound as error:
                if client.abilities().shows_waiting_jobs:
                    raise
                raise NotFound(f"{error}. {why()}") from None
            is_done = details.job.state == "succeeded" and "ended_error" not in (details.more or {})
            reason = None if is_done else why()
            related = self._hiding.related()
            details = details._replace(parent=details.parent and self._id_of(client, details.parent, related))
            return details, reason, self._learned(client, details, related)

        details, reason, learned = self._broker.search(ask)
        job = details.job
        shown: dict[str, Any] = self._with_parameters(details) | {
            "id": shown_id(job.id),
            "state": ON_PAGE.get(job.state, job.state),
            "why": reason,
            "sent": sent(job.id),
            "attempts": [],
            "has_steps": details.gate is not None,
        }
        if (whole := job if isinstance(job, Job) else job.recorded) is not None:
            del shown["errors"]
            attempts = [_attempt(each) for each in whole.attempts]
            shown |= {"queue": main_queue(whole.queue), "sent": whole.sent, "attempts": attempts}
            shown["waits_for"] = self._hiding.wait(whole)
        return shown | learned

    def _learned(self, client: Client, details: Details, related: Related) -> dict[str, Any]:
        """Return what `Hiding` must know of a job's steps and relatives, as fields that it removes."""
        job = details.job if isinstance(details.job, Job) else details.job.recorded
        fields = related(job)
        if self._hiding and job and (not job.shows_all_values or (details.gate is None and self._hiding.shares(job))):
            return fields | {LEARNED: None}
        if not self._hiding or details.gate is None:
            return fields
        return fields | {LEARNED: learned_by(client, details.job.id, details.gate)}

    def _id_of(self, client: Client, id_: str, related: Related) -> str:
        return self._hiding.id_of(shown_id(id_), partial(_whole_job, client), related)

    def _with_parameters(self, details: Details) -> dict[str, Any]:
        job = details.job if isinstance(details.job, Job) else details.job.recorded
        return details.as_json() | {"parameters": job and parameters_of(self._broker.app.tasks, job)}

    def _steps(self, query: dict[str, str]) -> dict[str, Any]:
        id_, queue = _job_of(query, "steps")
        before = query.get("before")
        if before is not None and not (before.isascii() and before.isdigit()):
            raise ValueError(f"cannot leave out {before!r} steps: before= must be a number")

        def ask(client: Client) -> dict[str, Any]:
            details = find_job(client, id_, queue)
            if details.gate is None:
                return {"steps": [], "before": 0, "total": 0}
            page = steps_of(client, details.gate, _PAGE, None if before is None else int(before))
            job = self._with_parameters(details) | self._learned(client, details, self._hiding.related())
            return page._asdict() | {"steps": self._hiding.steps([_step(step) for step in page.steps], job)}

        return self._broker.search(ask)

    def _children(self, query: dict[str, str]) -> dict[str, Any]:
        if not query.get("group"):
            raise ValueError("which children? Add the group of their step: data/children?group=")

        def ask(client: Client) -> dict[str, Any]:
            page = children_of(client, query["group"], _CHILDREN, query.get("after", ""))
            with_steps = having_steps(client, [child.id for child in page.children])
            related = self._hiding.related()
            children = [
                {
                    "id": self._id_of(client, child.id, related),
                    "task": child.task,
                    "queue": main_queue(child.queue),
                    "state": ON_PAGE.get(child.state, child.state),
                    "ended": child.ended,
                    "has_steps": child.id in with_steps,
                }
                for child in page.children
            ]
            return {"children": children, "next": page.next}

        return self._broker.search(ask)

    def _limits(self, query: dict[str, str]) -> dict[str, Any]:
        names, key, waiting = [query["name"]] if "name" in query else [], query.get("key"), "waiting" in query

        def ask(client: Client) -> dict[str, Any]:
            found, left_out = find_limits(client, names=names, key=key, waiting=waiting, most=_KEYS, patience=_PATIENCE)
            find, related = partial(_whole_job, client, is_quick=True), self._hiding.related()
            limits = [each.as_json() | {"key": self._hiding.key(each, find, related)} for each in found]
            return {
                "limits": [each for each in limits if key in {None, each["key"]}],  # a hidden key confirms no guess
                "left_out": [left._asdict() for left in left_out],
            }

        return self._broker.search(ask)

    def _schedules(self, _query: dict[str, str]) -> dict[str, Any]:
        found = self._broker.ask(lambda _: self._broker.app.schedules.list())
        return {"schedules": [schedule_as_json(each) for each in found]}


def _whole_job(client: Client, id_: str, *, is_quick: bool = False) -> Job | None:
    found = look_up(client, id_, effort="quick" if is_quick else "normal").job
    return found if found is None or isinstance(found, Job) else found.recorded


def _job_of(query: dict[str, str], name: str) -> tuple[str, str | None]:
    """Return the id of the job that a query names, and its queue if it has that."""
    if not query.get("id"):
        raise ValueError(f"which job? Add its id: data/{name}?id=")
    return with_slash(query["id"]), query.get("queue") or None


def _step(step: KeptStep) -> dict[str, Any]:
    if len(step.result) > _LONG_RESULT:
        return {name: getattr(step, name) for name in ("name", "kind", "time", "began", "ended")} | {
            "bytes": len(step.result)
        }
    return step.as_json()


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


def _attempt(failed: Attempt) -> dict[str, Any]:
    error, _, traceback = failed.error.partition("\n")
    time = failed.time
    return {
        "time": round(datetime.fromisoformat(time).timestamp() * 1000) if isinstance(time, str) else time,
        "worker": failed.worker,
        "error": error,
        "traceback": traceback.strip("\n") or None,
    }
