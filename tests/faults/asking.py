"""The ways to ask for a job's state. To add one, add a row to WAYS.

Each returns an answer for each job: a state, or a word of its own that MEANINGS has.
"""

from __future__ import annotations

import io
import json
import subprocess
import time
from contextlib import closing, redirect_stdout, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import leveret
from leveret.cli import root
from support.compiled import compiled
from support.dashboard_requests import ask

from faults.application import name_in
from faults.ledger import Entry
from faults.lives import FINISHED, STATES, UNFINISHED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from faults.day import Day, Sent

NATIVE = Path(__file__).with_name("native.cpp")
MEANINGS = {
    "not dead": STATES - {"dead"},
    "not in the view": STATES - UNFINISHED - {"dead"},
    "ready": {"queued"},  # in the dashboard's JSON
    "delayed": {"scheduled"},
    "PENDING": UNFINISHED | {"unknown"},
    "STARTED": {"running"},
    "RETRY": UNFINISHED,
    "SUCCESS": {"succeeded"},
    "FAILURE": {"dead"},
    "REVOKED": {"cancelled", "expired"},
    "READY": UNFINISHED,
    "RUNNING": {"running"},
    "SUCCESSFUL": {"succeeded"},
    "FAILED": FINISHED - {"succeeded"},
}


def _state(day: Day, job: Sent) -> str | None:
    if job.handle is not None and "ignore_result" not in job.features:
        return job.handle.state()
    return day.app.job(job.id).state() if "store" in day.plan.has else None


def _find_job(day: Day, job: Sent) -> str:
    return found.state if (found := day.app.find_job(job.id)) else "unknown"


def _jobs_show(day: Day, job: Sent) -> str:
    with redirect_stdout(io.StringIO()) as output:
        try:
            root.main(["jobs", "show", job.id, "--json", "--url", day.url], standalone_mode=False)
        except leveret.NotFound:
            return "unknown"
    return json.loads(output.getvalue())["job"]["state"]


def _dashboard(day: Day, job: Sent) -> str:
    answer = ask(day.dashboard, f"/data/job?id={job.id}")
    return {200: answer.json.get("state"), 404: "unknown"}.get(answer.status, f"error: {answer.body!r}")


def _celery(day: Day, job: Sent) -> str | None:
    return day.site.celery.AsyncResult(job.id).state if "celery" in job.features else None


def _django(day: Day, job: Sent) -> str | None:
    if "django" not in job.features:
        return None
    from django.tasks.exceptions import TaskResultDoesNotExist  # noqa: PLC0415 - only days that use it take the time

    try:
        return day.site.django_task.get_result(job.result_id).status.name
    except TaskResultDoesNotExist:
        return "unknown"


def _native(day: Day, jobs: list[Sent]) -> list[str | None]:
    command = [compiled(NATIVE, exe=True), day.url, *(job.id for job in jobs)]
    return [*subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split()]


def listed(day: Day, state: str | None = None) -> Iterator[leveret.JobInfo]:
    """Yield the jobs of the plan that `app.jobs` has."""
    for queue in day.queues if "rabbitmq" in day.plan.has else [None]:
        with suppress(leveret.NotFound):
            found = day.app.jobs(state=state, queue=queue)
            yield from (job for job in found if job.args and not job.task.startswith("leveret"))


def _lists(day: Day, jobs: list[Sent]) -> list[str | None]:
    found: dict[str, set[str]] = {}
    for job in listed(day):
        found.setdefault(name_in(job.args), set()).add(job.state)
    return [" and ".join(sorted(found.get(job.name, ["not listed"]))) for job in jobs]


def _dead_list(day: Day, jobs: list[Sent]) -> list[str | None]:
    dead = {name_in(job.args) for job in listed(day, "dead")}
    return ["dead" if job.name in dead else "not dead" for job in jobs]


def _view(day: Day, jobs: list[Sent]) -> list[str | None]:
    import psycopg  # noqa: PLC0415 - as above

    name = "coalesce(args->0->>'name', args->>0)"
    query = f"SELECT {name}, state FROM leveret.jobs UNION ALL SELECT {name}, 'dead' FROM leveret.dead_jobs"  # noqa: S608 - a constant
    with closing(psycopg.connect(day.url, target_session_attrs="read-write")) as connection:
        found = dict(connection.execute(query).fetchall())
    return [found.get(job.name, "not in the view") for job in jobs]


def _each(one: Callable[[Day, Sent], str | None]) -> Callable[[Day, list[Sent]], list[str | None]]:
    return lambda day, jobs: [one(day, job) for job in jobs]


class Way(NamedTuple):
    """A way of asking."""

    ask: Callable[[Day, list[Sent]], list[str | None]]
    """None is the answer for a job that cannot be asked for in this way."""
    needs: str
    """What the set-up must have."""
    most: int | None
    """For how many jobs it is asked at rest. None: for all, by their names."""
    in_motion: bool = False
    """Whether it is also asked all day."""


WAYS = {
    "job.state()": Way(_each(_state), "", 16, in_motion=True),
    "find_job": Way(_each(_find_job), "store", 16, in_motion=True),
    "Celery": Way(_each(_celery), "store", 16, in_motion=True),
    "Django": Way(_each(_django), "store", 16, in_motion=True),
    "jobs show": Way(_each(_jobs_show), "store processes", 3),
    "the dashboard": Way(_each(_dashboard), "store processes", 4),
    "C++": Way(_native, "store processes", 16),
    "app.jobs()": Way(_lists, "sql", None),
    "the dead list": Way(_dead_list, "", None),
    "the SQL view": Way(_view, "postgresql", None),
}


def _meaning(answer: str, job: Sent) -> set[str]:
    # Nothing is kept of a job without a result. A cancelled one has no record until a worker receives its message.
    traceless = FINISHED - {"dead"} if "ignore_result" in job.features else set()
    missing = {"unknown": {"unknown"} | traceless, "not listed": {"unknown", "cancelled"} | traceless}
    return missing.get(answer) or MEANINGS.get(answer, {answer})


def answers(day: Day, way: str, jobs: list[Sent]) -> list[Entry]:
    """Ask in one way, and return entries for the ledger."""
    since = time.monotonic()
    try:
        said = WAYS[way].ask(day, jobs)
    except (leveret.Error, subprocess.CalledProcessError) as error:
        said = [f"error: {error}"] * len(jobs)
    fields = {"time": time.monotonic(), "what": "asked", "since": since, "way": way}
    return [
        Entry(**fields, job=job.name, answer=answer, states=sorted(_meaning(answer, job)))
        for job, answer in zip(jobs, said, strict=True)
        if answer is not None
    ]
