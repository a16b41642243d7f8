"""Changes jobs that have not finished: cancels all that match a filter, or ends a delay."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.brokers import abilities
from leveret._admin.jobs import NEVER, Job
from leveret._admin.lookup import has_place, look_up
from leveret._admin.search import all_jobs
from leveret._admin.wording import counted
from leveret._base.errors import NotFound, Unsupported
from leveret._jobs.states import FINAL, FINISHED, UNFINISHED
from leveret._jobs.steps_format import WAKE_UP, WOKEN, entries

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._admin.jobs import Message
    from leveret._admin.search import Filter
    from leveret._core import Client

__all__ = ["Matches", "cancel_matching", "count_matching", "delayed_message", "run_now"]

_PAGE = 5000
"""Jobs that are cancelled in one step."""


class Matches(NamedTuple):
    """How many unfinished jobs match a filter."""

    waiting: int = 0
    running: int = 0
    """Workers are asked to stop them."""
    left: int = 0
    """Another program gave them ids of their own, so they can only be cancelled one by one."""


def count_matching(client: Client, meant: Filter, until: int) -> Matches:
    """Count the jobs that `cancel_matching` would cancel."""
    return _added([found for found, _ in _pages(client, meant, until)])


def cancel_matching(client: Client, meant: Filter, until: int) -> Matches:
    """Cancel the unfinished jobs that match a filter, unless they were sent after a time in milliseconds since 1970.

    Raises:
        ValueError: For a state of finished jobs.
        Unsupported: If the broker cannot list jobs in one of the states.
    """
    done: list[Matches] = []
    for found, jobs in _pages(client, meant, until):
        if jobs:
            client.cancel(list(jobs), messages=list(set(jobs.values())))
        done.append(found)
    return _added(done)


def _added(parts: list[Matches]) -> Matches:
    return Matches(*map(sum, zip(*parts, strict=True)))


def _pages(client: Client, meant: Filter, until: int) -> Iterator[tuple[Matches, dict[str, str]]]:
    """Yield the counts of the matching jobs, and their messages by their ids, some thousand at a time."""
    if wrong := [state for state in meant.states if state not in UNFINISHED]:
        raise ValueError(f"cannot cancel jobs that are {wrong[0]}: they have finished; choose another state")
    states = [state for state in UNFINISHED if state in (meant.states or UNFINISHED)]
    can = abilities(client)
    if not can.shows_waiting_jobs and not (can.keeps_gates and {*states} <= {"scheduled", "parked"}):
        but = ", except scheduled and parked ones (--state)" if can.keeps_gates else ""
        raise Unsupported(
            f"cannot cancel jobs by a filter: RabbitMQ cannot list jobs{but}; cancel them by their ids, or delete all "
            "queued jobs of a queue with leveret purge QUEUE"
        )
    seen: set[str] = set()  # a job that moves on is found again
    for state in states:
        # All are listed first, because cancelling changes the messages through which the list goes.
        jobs = all_jobs(client, meant._replace(states=[state]))
        found = [(job.id, job.message) for job in jobs if (job.time or 0) <= until and job.id not in seen]
        seen.update(id_ for id_, _ in found)
        for start in range(0, len(found), _PAGE):
            page = dict(found[start : start + _PAGE])
            placed = list(filter(has_place, page))
            states_now = client.job_states(placed, list(set(page.values())))
            kept = {id_: page[id_] for id_, now in zip(placed, states_now, strict=True) if now not in FINAL}
            running = len(kept) if state == "running" else 0
            yield Matches(len(kept) - running, running, len(page) - len(placed)), kept


def _can_wake(job: Job, message: Message) -> bool:
    sleeps = message.gate_key.startswith(WOKEN) and message.gate.startswith("job ")
    return job.state == "parked" and (sleeps or message.gate.startswith("told "))


def _waking_key(client: Client, message: Message) -> str:
    """Return the key of an entry for which a parked message leaves its gate."""
    if not message.gate.startswith("told "):
        return message.gate_key
    prefix = message.gate_key.partition("\n")[0] + WAKE_UP
    last = next((key for key, _, _, _ in entries(client, message.gate, prefix, limit=1)), "")
    return f"{prefix}{int(last.removeprefix(prefix)) - 1 if last.startswith(prefix) else NEVER}"


def delayed_message(client: Client, id_: str) -> tuple[Job, Message]:
    """Return a job that `run_now` can wake, with its message. Raises as `run_now` does."""
    cannot = f"cannot run the job {id_} now"
    job, message, _ = look_up(client, id_)
    is_hidden = message is None and (job is None or job.state not in FINISHED)
    if not abilities(client).keeps_gates or (is_hidden and not abilities(client).shows_waiting_jobs):
        raise Unsupported(
            f"{cannot}: RabbitMQ cannot reach a scheduled job, unless it waits in a SQL store; cancel the job, and "
            "send it again"
        )
    if job is None:
        raise NotFound(f"{cannot}: {client.where()} has no trace of it; check its id")
    if not isinstance(job, Job) or message is None or not (job.state == "scheduled" or _can_wake(job, message)):
        raise ValueError(
            f"{cannot}: its state is {job.state}, and it has no delay or sleep to end; see leveret jobs why {id_}"
        )
    return job, message


def run_now(client: Client, id_: str, *, with_others: bool = False) -> int:
    """End the delay of a job or of its next attempt, or its sleep. It then waits behind the queued jobs.

    A job that waits to be told a value runs too. It waits again if its code still asks for the value.

    Args:
        client: The connection.
        id_: The job's id.
        with_others: Also end the delay of the jobs that share its message. It cannot end for one of them alone.

    Returns:
        The number of jobs whose delay has ended.

    Raises:
        Unsupported: For a job that waits in RabbitMQ.
        NotFound: If there is no such job.
        ValueError: If it is not delayed, or shares its message without `with_others`.
    """
    job, message = delayed_message(client, id_)
    if (others := message.jobs - 1) and not with_others:
        raise ValueError(
            f"cannot run the job {id_} now: it shares its delay with {counted(others, 'other job')} in one "
            "message; add --with-others to run them all now"
        )
    if job.state == "parked":
        client.keep_entry(message.gate, job.id, _waking_key(client, message), b"{}")
    elif not client.end_delay(job.queue, message.id):
        raise ValueError(f"cannot run the job {id_} now: its delay has just ended; see leveret jobs why {id_}")
    return message.jobs
