"""Changes jobs that have not finished: cancels all that match a filter, or ends a delay."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.jobs import NEVER, Job
from leveret._admin.lookup import has_place, look_up
from leveret._admin.unfinished import unfinished_jobs
from leveret._admin.wording import counted
from leveret._base.errors import NotFound, Unsupported
from leveret._jobs.states import FINISHED, UNFINISHED, WAITING
from leveret._jobs.steps_format import WAKE_UP, WOKEN, entries
from leveret._workflows.children.descendants import ancestors, generations, spared_groups

if TYPE_CHECKING:
    from leveret._admin.jobs import Message
    from leveret._admin.search import Filter
    from leveret._admin.unfinished import Unfinished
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
    undecided: tuple[str, ...] = ()
    """The ids of further jobs, which stay with their descendants because they only may match: see `Filter.means`."""


def count_matching(client: Client, meant: Filter, until: int) -> Matches:
    """Count the jobs that `cancel_matching` would cancel."""
    jobs, left = _matching(client, meant, until)
    return _counted([job.state for job in jobs], left)


def cancel_matching(client: Client, meant: Filter, until: int) -> Matches:
    """Cancel the unfinished jobs that match a filter, unless they were sent after a time in milliseconds since 1970.

    The children that a workflow has started for its undo do not match.

    Raises:
        ValueError: For a state of finished jobs.
        Unsupported: If the broker cannot list jobs in one of the states.
    """
    # All are found first, because cancelling changes the messages through which a list goes.
    jobs, left = _matching(client, meant, until)
    children = {job.id: job for job in jobs if job.reply.startswith("gate:")}
    states: list[str] = []
    for page in _pages([job for job in jobs if job.id not in children]):
        states += _cancel(client, page)
    for generation in generations(client, [*children]):
        for page in _pages([children[id_] for id_ in generation]):
            now = client.job_states([job.id for job in page], list({job.message for job in page}))
            rest = [job for job, state in zip(page, now, strict=True) if state != "cancelled"]  # with their parents
            states += ["cancelled"] * (len(page) - len(rest)) + _cancel(client, rest)
    return _counted(states, left)


def _pages(jobs: list[Unfinished]) -> list[list[Unfinished]]:
    return [jobs[start : start + _PAGE] for start in range(0, len(jobs), _PAGE)]


def _cancel(client: Client, jobs: list[Unfinished]) -> list[str]:
    """Cancel jobs, and return the states in which that has met them. Some may have started or finished meanwhile."""
    seen_in = list({job.message for job in jobs})
    ended = client.cancel([job.id for job in jobs], messages=seen_in)
    asked = [job for job, has_ended in zip(jobs, ended, strict=True) if not has_ended]
    states = client.job_states([job.id for job in asked if job.state != "running"], seen_in)
    return ["cancelled"] * sum(ended) + ["running"] * (len(asked) - len(states)) + states


def _counted(states: list[str], left: Matches) -> Matches:
    waiting = sum(map(states.count, (*WAITING, "cancelled", "pending")))
    return left._replace(waiting=waiting, running=states.count("running"))


def _matching(client: Client, meant: Filter, until: int) -> tuple[list[Unfinished], Matches]:
    """Return the jobs to cancel, and what is left out."""
    if wrong := [state for state in meant.states if state not in UNFINISHED]:
        raise ValueError(f"cannot cancel jobs that are {wrong[0]}: they have finished; choose another state")
    states = [state for state in UNFINISHED if state in (meant.states or UNFINISHED)]
    can = client.abilities()
    if not can.shows_waiting_jobs and not (
        can.keeps_gates and (meant.in_store or {*states} <= {"scheduled", "parked"})
    ):
        but = ", except scheduled and parked ones (--state) or all in its store (--in-store)" if can.keeps_gates else ""
        raise Unsupported(
            f"cannot cancel jobs by a filter: RabbitMQ cannot list jobs{but}; cancel them by their ids, or delete all "
            "queued jobs of a queue with leveret purge QUEUE"
        )
    found = {job.id: job for job in sorted(unfinished_jobs(client, meant, until))}  # the last job with each id
    groups = {job.reply.removeprefix("gate:") for job in found.values() if job.reply.startswith("gate:")}
    spared = {f"gate:{group}" for group in spared_groups(client, [*groups])}
    found = {id_: job for id_, job in found.items() if job.reply not in spared}
    if not all(job.is_decided for job in found.values()):
        # A child follows its topmost ancestor here: it would end with that job, or its end would let that job go on.
        above = ancestors(client, [*found])
        tops = {id_ for id_, job in found.items() if job.is_decided and not above[id_]}
        reached = {id_ for id_ in found if id_ in tops or above[id_] & tops}
        found = {id_: job for id_, job in found.items() if job.is_decided == (id_ in reached)}
    jobs = [job for job in found.values() if job.is_decided and has_place(job.id)]
    undecided = tuple(job.id for job in found.values() if not job.is_decided)
    return jobs, Matches(left=len(found) - len(jobs) - len(undecided), undecided=undecided)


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
    if not client.abilities().keeps_gates or (is_hidden and not client.abilities().shows_waiting_jobs):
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
