"""Changes jobs that have not finished: cancels all that match a filter, or ends a delay."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._admin.jobs.lookup import has_place, look_up
from leveret._admin.jobs.stored import NEVER, Job, Message, sent
from leveret._admin.jobs.unfinished import Unfinished, unfinished_jobs
from leveret._admin.wording import counted
from leveret._base.errors import NotFound, Unsupported
from leveret._base.long_action import LongAction
from leveret._jobs.cancelling import cancel_pages
from leveret._jobs.states import FINISHED, UNFINISHED, WAITING
from leveret._jobs.steps_format import WAKE_UP, WOKEN, entries
from leveret._workflows.children.descendants import ancestors, generations, spared_groups

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.jobs.search import Filter
    from leveret._core import Client

_PAGE = 1000
"""The most jobs that are looked up in one step."""
_SENT_IN = re.compile(rb'\{"line":1,"count":0,"state":"replayed","message":"([^"]+)"')
"""What a store has of each send with a chosen id: see `restarted_chunk` in `src/transports/replayed.hpp`."""


class Matches(NamedTuple):
    """How many unfinished jobs match a filter."""

    waiting: int = 0
    running: int = 0
    """Workers are asked to stop them."""
    left: int = 0
    """Another program gave them ids of their own, so they can only be cancelled one by one."""
    undecided: tuple[str, ...] = ()
    """The ids of further jobs, which stay with their descendants because they only may match: see `Filter.means`."""


def count_matching(client: Client, meant: Filter, until: int, action: LongAction | None = None) -> Matches:
    """Count the jobs that `cancel_matching` would cancel."""
    jobs, left = _matching(client, meant, until, action)
    return _counted([job.state for job in jobs], left)


def cancel_matching(client: Client, meant: Filter, until: int, action: LongAction | None = None) -> Matches:
    """Cancel the unfinished jobs that match a filter, unless they were sent after a time in milliseconds since 1970.

    The children that a workflow has started for its undo do not match.

    Raises:
        ValueError: For a state of finished jobs.
        Unsupported: If the broker cannot list jobs in one of the states.
    """
    action = action or LongAction()
    # All are found first, because cancelling changes the messages through which a list goes.
    jobs, left = action.find(lambda: _matching(client, meant, until, action))
    order = action.find(lambda: _families(client, jobs))
    return _counted(action.change("cancelling", len(jobs), lambda: _cancel_all(client, order, action)), left)


def _families(client: Client, jobs: list[Unfinished]) -> list[list[Unfinished]]:
    """Return jobs generation by generation."""
    if not any(_core.is_group_reply(job.reply) for job in jobs):
        return [jobs]
    by_id = {job.id: job for job in jobs}
    return [[by_id[id_] for id_ in ids] for ids in generations(client, [*by_id])]


def _cancel_all(client: Client, order: list[list[Unfinished]], action: LongAction) -> list[str]:
    """Cancel jobs, and return their states. Children that have ended with their parents count, also after a stop."""
    states: list[str] = []
    for depth, generation in enumerate(order):
        now = _states(client, generation if depth else [])
        left = [job for job in generation if now.get(job.id) != "cancelled"]
        states += ["cancelled"] * (len(generation) - len(left)) + _cancel(client, left, action)
    return states


def _in_order(jobs: list[Unfinished]) -> list[Unfinished]:
    """Sort strict jobs by their places, and parents from the youngest on.

    A parent that catches its cancellation cancels its children itself, and those of the oldest ones have the permits.
    """
    parents = sorted((job for job in jobs if job.waits_for == "children"), key=lambda job: job.message, reverse=True)
    others = [job for job in jobs if job.waits_for != "children"]
    return sorted(
        parents + others, key=lambda job: (not job.waits_for.startswith("limit:") or job.place > 0, job.place)
    )


def _cancel(client: Client, jobs: list[Unfinished], action: LongAction) -> list[str]:
    """Cancel jobs, and return the states in which that has met them. Some may have started or finished meanwhile."""
    pages = (([job.id for job in page], [job.message for job in page]) for page in action.pages(_in_order(jobs)))
    ended = cancel_pages(client, pages, action.progress, since={job.id: job.since for job in jobs if job.since})
    asked = [job for job in jobs if ended.get(job.id) is False]
    states = {id_: "cancelled" if has_ended else "running" for id_, has_ended in ended.items()}
    states |= _states(client, [job for job in asked if job.state != "running"])
    return [*(states | dict.fromkeys(_given_away(client, asked), "unknown")).values()]


def _states(client: Client, jobs: list[Unfinished]) -> dict[str, str]:
    states: dict[str, str] = {}
    for start in range(0, len(jobs), _PAGE):
        seen_in = {job.id: job.message for job in jobs[start : start + _PAGE]}
        states.update(zip(seen_in, client.job_states([*seen_in], [*{*seen_in.values()}]), strict=True))
    return states


def _given_away(client: Client, jobs: Sequence[Unfinished]) -> list[str]:
    """Return the chosen ids that other jobs have got since the search."""
    since = {job.id.removesuffix("/1"): job.since for job in jobs if job.since}
    notes = ((id_, _SENT_IN.match(data)) for id_, _, _, data in (client.fetch_results([*since]) if since else ()))
    return [f"{id_}/1" for id_, note in notes if note and (sent(f"{note[1].decode()}/1") or 0) > since[id_]]


def _counted(states: list[str], left: Matches) -> Matches:
    waiting = sum(map(states.count, (*WAITING, "cancelled", "pending")))
    return left._replace(waiting=waiting, running=states.count("running"))


def _matching(client: Client, meant: Filter, until: int, action: LongAction | None) -> tuple[list[Unfinished], Matches]:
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
    found = {job.id: job for job in sorted(unfinished_jobs(client, meant, until, action))}  # the last for each id
    groups = {_core.group_of_reply(job.reply) for job in found.values() if _core.is_group_reply(job.reply)}
    spared = {_core.reply_of_group(group) for group in spared_groups(client, [*groups])}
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
    sleeps = message.gate_key.startswith(WOKEN) and _core.kind_of_gate(message.gate) is _core.GateKind.STEPS
    return job.state == "parked" and (sleeps or _core.kind_of_gate(message.gate) is _core.GateKind.TOLD)


def _waking_key(client: Client, message: Message) -> str:
    """Return the key of an entry for which a parked message leaves its gate."""
    if _core.kind_of_gate(message.gate) is not _core.GateKind.TOLD:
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

    Jobs that share a message also share their delay, so it ends only `with_others`.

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
