"""What the page reads of many jobs: a page of those that a filter finds, and the causes of the dead ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret._admin.actions.dead_jobs import group_dead
from leveret._admin.jobs.calls import parameters_of
from leveret._admin.jobs.lookup import look_up
from leveret._admin.jobs.search import find_jobs
from leveret._base.job_ids import shown_id, split_id
from leveret._base.queue_names import main_queue
from leveret.dashboard.filters import ON_PAGE, filter_of
from leveret.dashboard.history import now_ms

if TYPE_CHECKING:
    from leveret._admin.jobs.stored import Job
    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.redaction import Hiding

_PAGE = 50
"""Jobs of a page."""
_PATIENCE = 1.0
"""Seconds after which a search that finds nothing ends."""
_SLICE = 0.3
"""Seconds after which a search in arguments answers with what it has. The page then asks for more."""
_GROUPS = 20
_LONG = 600.0
"""Seconds that counting millions of dead jobs may take."""


def jobs(broker: Broker, hiding: Hiding, query: dict[str, str]) -> dict[str, Any]:
    """Answer `data/jobs`."""
    after = query.pop("after", "")
    meant = filter_of(query, now_ms(), hiding)
    page = broker.search(lambda client: find_jobs(client, meant, _PAGE, after, _SLICE if meant.contains else _PATIENCE))
    related = hiding.related()
    hidden = broker.search(lambda _: {job.id: related(job) for job in page.jobs}) if hiding else {}
    return {
        "jobs": [
            _row(job)
            | {"parameters": parameters_of(broker.app.tasks, job), "waits_for": hiding.wait(job)}
            | hiding.in_list(job)
            | hidden.get(job.id, {})
            for job in page.jobs
        ],
        "found": {"count": len(page.jobs), "more": page.next is not None},
        "searched": page.searched,
        "next": page.next,
        "named": bool(meant.contains and not after) and broker.search(lambda client: _is_id(client, meant.contains)),
    }


def causes(broker: Broker, hiding: Hiding, query: dict[str, str]) -> dict[str, Any]:
    """Answer `data/causes`."""
    now = now_ms()
    meant = filter_of(query, now, hiding)
    groups = broker.ask_apart(lambda client: group_dead(client, meant), _LONG)
    rest = groups[_GROUPS:]
    return {
        "groups": [group._asdict() for group in groups[:_GROUPS]],
        "other": {"causes": len(rest), "jobs": sum(group.jobs for group in rest)},
        "time": now,
    }


def _is_id(client: Client, text: str) -> bool:
    try:
        message, line = split_id(text)
    except ValueError:
        return False
    return look_up(client, f"{message}/{line}", effort="quick").job is not None


def _row(job: Job) -> dict[str, Any]:
    """Return a job for a list. `with_texts` shortens it, after hidden values were found in it."""
    attempts = job.attempts
    error = job.error or (attempts[-1].error if attempts else None)
    return {
        "id": shown_id(job.id),
        "task": job.task,
        "queue": main_queue(job.queue),
        "state": ON_PAGE[job.state],
        "due": job.due,
        "time": job.time,
        "attempts": len(attempts),
        "reason": job.reason,
        "error": error and error.partition("\n")[0],
        "arguments": job.arguments,
        "headers": job.headers,
    }
