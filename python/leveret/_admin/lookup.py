"""Finds one job at a broker by its id, wherever it is, and cancels it."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret._admin.brokers import abilities
from leveret._admin.jobs import STATES, DeadJob, Job, Message, Outcome, browse, find_parked, job_of, messages, sent
from leveret._admin.names import main_queue
from leveret._admin.queues import family, has_some, known_queues, queues_to_search, stats_of
from leveret._admin.read_ahead import ahead
from leveret._admin.records import Recorded, read_records, record_id
from leveret._admin.steps import parent_of, steps_gate
from leveret._admin.workers import reported_job, workers
from leveret._base.errors import NotFound
from leveret._base.job_ids import is_made, shown_id
from leveret._jobs.result_chunks import ChunkReader, Row
from leveret._jobs.state import REPLAYED, SEARCHES, may_move
from leveret._jobs.steps_format import last_gates
from leveret._types.encoding import to_builtins

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from leveret._admin.queues import QueueStats
    from leveret._core import Client

__all__ = [
    "Details",
    "as_recorded",
    "cancel",
    "ended_states",
    "final_state",
    "find_job",
    "follow",
    "has_place",
    "locate",
]

_WAITING = ("scheduled", "queued", "running")
"""In the order in which a message passes through them, so that a message that moves during the search is found."""
_MOST_SEARCHED = 10_000
_MOST_BYTES = 64 << 20
"""The most messages and bytes that are searched for a job with an id of its own."""
_MOST_MOVES = 4
"""How many of a job's last moves are tried before a search. A move names a range of lines, so it may not be its own."""


class Details(NamedTuple):
    """All that the broker has of a job."""

    job: Job | Outcome
    progress: dict[str, Any] | None
    """What its handler reported last, or else the share of its children that have ended."""
    gate: str | None = None
    """Where its steps are, if it has some."""
    parent: str | None = None
    """Known only while it waits or runs."""
    more: dict[str, Any] | None = None
    """Further fields: what the worker of a running job has reported, or the error that ended a cancelled handler."""

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret jobs show --json` prints it."""
        parent = {"parent": self.parent} if self.parent else {}
        return {**self.job.as_json(), **(self.more or {}), "progress": self.progress, **parent}


class _Kept(NamedTuple):
    """What the results and the records of a job's first message say of it."""

    end: Outcome | None
    """With its record. None if it has not finished, or has no result."""
    sent_in: str
    """The message in which it was last sent with a chosen id, or replayed."""
    recorded: Recorded


def find_job(client: Client, id_: str, queue: str | None = None) -> Details:
    """Return what the broker has of a job.

    Args:
        client: The connection.
        id_: The job's id.
        queue: Its queue, if that is known. Else RabbitMQ finds a dead job only in `default`, `native` and the queues
            that workers read.

    Raises:
        NotFound: If nothing is there.
    """
    can = abilities(client)
    found, message = locate(client, id_, queue)
    spelled = found.id if found else id_ if _place(id_)[0] else f"{id_}/1"
    if isinstance(found, Outcome):
        found = _with_line(client, _kept(client, spelled).end or found)
    more = _interruption(client, found) if found is not None and found.state == "cancelled" else None
    is_unseen = not can.shows_waiting_jobs and (found is None or found.state in {"pending", REPLAYED})
    if is_unseen and (reported := reported_job(workers(client), spelled)):
        worker, running = reported
        found = Outcome(spelled, "running", recorded=_kept(client, spelled).recorded.job)
        more = {"task": running.task, "worker": worker.name, "started": running.since, "finished": None}
    elif is_unseen:
        found = as_recorded(client, spelled) or found
    gate = steps_gate(client, spelled)
    if found is None and gate is not None and not gate.returned and not can.shows_waiting_jobs:
        found = Outcome(spelled, "pending")
    if found is None:
        raise NotFound(
            f"cannot find the job {id_} at {client.where()}: it {'waits, or ' * (not can.shows_waiting_jobs)}was never "
            f"sent there, or it has finished and its result is not kept{_not_searched(client)}"
        )
    # The steps may be those of an earlier job with this id.
    own = gate is not None and (is_made(spelled) or not gate.returned or found.state in {"succeeded", "expired"})
    progress = json.loads((client.progress(found.id) if can.keeps_progress else "") or "null")
    if progress is None and own and (groups := last_gates(client, spelled)[1]):
        ended, children = sum(each.entries for each in groups), sum(each.most for each in groups)
        progress = {"progress": ended / children, "text": f"{ended:,} of {children:,} children have ended"}
    parent = None if message is None else parent_of(client, message.reply)
    return Details(found._replace(id=id_), progress, gate.name if gate and own else None, parent, more)


def as_recorded(client: Client, id_: str) -> Job | None:
    """Return an unfinished job as its last record has it. On RabbitMQ that is all there is of a job after a retry."""
    job = _kept(client, id_ if has_place(id_) else f"{id_}/1").recorded.job
    return None if job is None or job.finished else job


def _interruption(client: Client, job: Job | Outcome) -> dict[str, Any] | None:
    """Return the error with which the handler of a cancelled job has ended. Its traceback tells where that was."""
    if not isinstance(job, Outcome) or job.recorded is None:
        return None
    message, line = _place(job.id)
    for _, first, _, data in reversed(client.fetch_results([record_id(message)])):
        head: dict[str, Any] = json.loads(data.partition(b"\n")[0]) if first == line else {}
        if "interrupted" in head and head["time"] >= job.recorded.since:  # else it is of an earlier job with this id
            return {"error": head["interrupted"]}
    return None


def _not_searched(client: Client) -> str:
    """Return where else a job that was not found may be."""
    if not abilities(client).shows_waiting_jobs:
        return f"; RabbitMQ can show only running{', parked' * abilities(client).keeps_gates} and dead jobs"
    if sum(stats.count(state) or 0 for stats in known_queues(client) for state in _WAITING) <= _MOST_SEARCHED:
        return ""
    return (
        f"; or it waits for a retry or has an id of its own: only {_MOST_SEARCHED:,} messages are searched for such a "
        "job, so try leveret jobs list --task"
    )


def final_state(client: Client, id_: str) -> str | None:
    """Return the state of a job that has finished; None if it has not, or if the broker cannot tell."""
    found = locate(client, id_)[0] if abilities(client).shows_waiting_jobs else None
    return None if found is None or found.state in {*_WAITING, "parked"} else found.state


def locate(
    client: Client, id_: str, queue: str | None = None, *, sure: bool = True
) -> tuple[Job | Outcome | None, Message | None]:
    """Return what the broker has of a job, and the message that it is in if it waits or runs.

    Args:
        client: The connection.
        id_: The job's id.
        queue: Its queue, if that is known.
        sure: Also look for dead jobs in queues whose statistics show none. RabbitMQ's statistics may lag for a moment,
            and each such look takes a few tenths of a second.
    """
    # The broker stores an id that the application chose as order-17/1, and ids of other programs unchanged.
    for spelled in [id_] if _place(id_)[0] else [f"{id_}/1", id_]:
        end = _end(client, spelled)
        if end is not None and end.state not in {"dead", REPLAYED}:
            return end, None
        job, message = _search(client, spelled, queue, sure=sure)  # a dead job may have been replayed
        found = job or _end(client, spelled)  # it may have finished during the search
        if found is not None:
            # The store has the same note for a send with a chosen id as for a replay.
            if found.state == REPLAYED and not is_made(spelled) and not abilities(client).shows_waiting_jobs:
                return Outcome(spelled, "pending"), None
            return found, message
    return None, None


def follow(client: Client, id_: str) -> Job | Outcome | None:
    """Return a job by its id `<message>/<line>`, with what its record and its worker say of it.

    Unlike `locate`, it asks for the messages that the job's records name, and never reads RabbitMQ's dead jobs for a
    job that has not finished. So a program may call it often.
    """
    can = abilities(client)
    kept = _kept(client, id_)
    for _ in range(SEARCHES):
        if kept.end is not None:
            if kept.end.state == "dead" and kept.end.recorded is None:
                return next(_dead(client, _queues(client, None), id_), kept.end)
            return _with_line(client, kept.end)
        if parked := find_parked(client, id_):
            return parked[0]
        if found := _in_queues(client, id_, kept) if can.shows_waiting_jobs else _unseen(client, id_, kept):
            return found
        before, kept = kept, _kept(client, id_)  # it may have finished or moved during the search
        if kept == before and not (can.shows_waiting_jobs and may_move(client, id_)):
            break
    return kept.end


def _kept(client: Client, id_: str) -> _Kept:
    message, line = _place(id_)
    chunks = client.fetch_results([message, record_id(message)]) if message and abilities(client).keeps_results else []
    results = [chunk for of, _, _, chunk in chunks if of == message]
    note = re.compile(rb'\{"line":%d,"count":0,"state":"replayed","message":"([^"]*)"' % line)
    sent_in = next((found[1].decode() for chunk in reversed(results) if (found := note.match(chunk))), "")
    recorded = read_records(id_, [each for each in chunks if each[0] != message], sent(sent_in) or 0)
    end = _outcome(id_, results)
    if end is None or end.state == REPLAYED:
        return _Kept(None, sent_in, recorded)
    job = recorded.job
    # A job that was cancelled while it waited has no end in its records.
    job = job if job is None or job.finished else job._replace(worker=None, started=None)
    return _Kept(end._replace(recorded=job), sent_in, recorded)


def _with_line(client: Client, end: Outcome) -> Outcome:
    """Add the line of a cancelled job that has no record yet, because it shares a message that still waits."""
    if end.state != "cancelled" or end.recorded is not None or not abilities(client).shows_waiting_jobs:
        return end
    job, _ = _ask_for(client, end.id, [(name, _place(end.id)[0]) for name in _with_jobs(client, _queues(client, None))])
    return end._replace(recorded=job and job._replace(worker=None))


def _with_jobs(client: Client, queues: list[QueueStats]) -> list[str]:
    return [each.name for each in queues if each.parked or any(has_some(client, each, state) for state in _WAITING)]


def _in_queues(client: Client, id_: str, kept: _Kept) -> Job | Outcome | None:
    """Look for a job that has no result, at a broker that shows its queues."""
    message, line = _place(id_)
    queues = _queues(client, None)
    names = _with_jobs(client, queues)
    likely = [(name, kept.sent_in or message) for name in names]
    moves = kept.recorded.messages[:_MOST_MOVES]
    # An earlier job with the same chosen id may still be in one of the moves.
    job, _ = _ask_for(client, id_, [*likely, *moves] if kept.sent_in else [*moves, *likely])
    if job is not None:
        begun = kept.recorded.job
        is_noted = begun is not None and begun.state == job.state == "running" and not begun.finished
        return begun if begun and is_noted and begun.retry_count == job.retry_count else job
    is_held = client.is_id_held(message) if line == 1 and not is_made(message) else None
    is_known = bool(is_held or moves)
    if is_known or is_held is None:  # a limit, a crash or an older worker moves a job without a record
        job, is_cut = _ask_for(client, id_, [(name, id_) for name in names])
        if job is not None:
            return job
        is_known = is_known and is_cut
    return next(_dead(client, queues, id_), Outcome(id_, "pending") if is_known else None)


def _ask_for(client: Client, id_: str, places: list[tuple[str, str]]) -> tuple[Job | None, bool]:
    """Look for a job in queues, each with the id to ask for. Also return whether the broker has cut a search short."""
    is_cut = False
    for queue, sought in places:
        for state in (*_WAITING, "queued"):  # a worker may have returned it meanwhile
            with suppress(NotFound):
                entries, more = client.browse(queue, STATES[state], sought, "", 1, counts=False)
                is_cut = is_cut or more
                for message in msgspec.convert(entries, list[Message]):
                    for _, job in message.read(queue, state):
                        if job.id == id_:
                            return job._replace(worker=_holder(client, message)), False
    return None, is_cut


def _holder(client: Client, message: Message) -> str | None:
    """Return the name of the worker that has a message."""
    if message.holder_name or not message.holder:
        return message.holder_name or None
    return next((worker.name for worker in workers(client) if worker.pid == message.holder), None)


def _unseen(client: Client, id_: str, kept: _Kept) -> Job | Outcome | None:
    """Return what is known of a job that has no result, at a broker that does not show its queues."""
    job = kept.recorded.job
    if job is not None and job.state == "running" and not job.finished:
        return job
    if not abilities(client).keeps_results:
        for dead in _dead(client, [stats for stats in _queues(client, None) if stats.dead], id_):
            return dead
    for worker in workers(client):
        for running in worker.running:
            if running.id == shown_id(id_) and running.since >= max(kept.recorded.time, sent(kept.sent_in) or 0):
                job = job or job_of(b"", id_, "", "running")._replace(task=running.task)
                return job._replace(state="running", worker=worker.name, started=None, finished=None)
    if job is not None and not job.finished:
        return job
    return Outcome(id_, "pending") if job or kept.sent_in else None


def _search(client: Client, id_: str, queue: str | None, *, sure: bool) -> tuple[Job | None, Message | None]:
    """Look for a job in the queues, as `locate` does. Look again if it may have passed a gate at that moment."""
    can = abilities(client)
    for _ in range(SEARCHES):
        if found := find_parked(client, id_):
            return found
        queues = _queues(client, queue)
        if not sure and not can.has_true_counts:
            queues = [stats for stats in queues if stats.dead]
        for candidate in _candidates(client, id_, queues):
            return candidate
        if not (can.shows_waiting_jobs and _place(id_)[0] and may_move(client, id_)):
            break
    return None, None


def cancel(client: Client, ids: Iterable[str], *, terminate: bool = False) -> list[bool]:
    """Cancel jobs. Return for each whether it ended immediately; otherwise its worker was asked to stop it.

    Raises:
        ValueError: If one of them cannot be cancelled. Then none is.
    """
    return client.cancel([_cancellable(client, id_) for id_ in ids], terminate)


def _cancellable(client: Client, id_: str) -> str:
    """Return the id by which the broker can cancel a job. The broker does not know a job's own id.

    Raises:
        ValueError: If there is none.
    """
    if _place(id_)[0]:
        return id_
    if _end(client, f"{id_}/1") is not None:  # a store notes each send with a chosen id
        return f"{id_}/1"
    if abilities(client).shows_waiting_jobs:
        if locate(client, f"{id_}/1")[0] is not None:
            return f"{id_}/1"
        for job, message in _by_line(client, id_):
            alone = message.data.strip().count(b"\n") == 0
            if alone and job.state != "running":
                return f"{message.id}/1"
    raise ValueError(
        f'cannot cancel "{id_}": a job with an id of its own can be cancelled only on SQLite and PostgreSQL, while it '
        f"waits alone in its message; see leveret jobs show {id_}. If the application chose the id, "
        f"write {id_}/1"
    )


def ended_states(client: Client, ids: Iterable[str]) -> dict[str, str]:
    """Return the states of those jobs that have a result and cannot be replayed, by their ids `<message>/<line>`.

    Such a job stays in its message until the others there have ended too.
    """
    places = {id_: _place(id_) for id_ in ids if has_place(id_)}
    outcomes: dict[str, dict[int, Row[Any]]] = {message: {} for message, _ in places.values()}
    reader = ChunkReader(Any)
    for message, _, last, chunk in client.fetch_results(list(outcomes)) if abilities(client).keeps_results else ():
        reader.read(chunk, last, outcomes[message], replays=True)
    rows = ((id_, outcomes[message].get(line)) for id_, (message, line) in places.items())
    return {id_: row.state for id_, row in rows if row is not None and row.state not in {"dead", REPLAYED}}


def has_place(id_: str) -> bool:
    """Tell whether an id names a message and a line, so that the broker can cancel its job."""
    return bool(_place(id_)[0])


def _place(id_: str) -> tuple[str, int]:
    """Return the message and the line that an id names; nothing and 0 for an id of the job's own."""
    found = re.fullmatch(r"(.+)/([1-9][0-9]*)", id_, re.DOTALL)
    return (found[1], int(found[2])) if found else ("", 0)


def _end(client: Client, id_: str) -> Outcome | None:
    """Return how a job ended, if the broker has its result."""
    message, _ = _place(id_)
    chunks = client.fetch_results([message]) if message and abilities(client).keeps_results else []
    return _outcome(id_, [chunk for _, _, _, chunk in chunks])


def _outcome(id_: str, chunks: list[bytes]) -> Outcome | None:
    _, line = _place(id_)
    outcomes: dict[int, Row[Any]] = {}
    reader = ChunkReader(Any)
    for chunk in chunks:
        reader.read(chunk, line, outcomes, replays=True)
    row = outcomes.get(line)
    if row is None:
        return None
    if row.state == "succeeded":
        result = row.result
        plain = bytes(result).decode(errors="replace") if isinstance(result, msgspec.Raw) else to_builtins(result)
        return Outcome(id_, row.state, plain)
    return Outcome(id_, row.state, reason=row.reason, error=row.error, attempt_count=row.attempts)


def _candidates(client: Client, id_: str, queues: list[QueueStats]) -> Iterator[tuple[Job, Message | None]]:
    """Yield the job from every place where it may be, the likeliest first, with the message that it is in."""
    live = abilities(client).shows_waiting_jobs
    message, _ = _place(id_)
    if live and message:  # it is found immediately if it is still in its first message
        yield from _by_message(client, queues, message, id_)
    yield from ((job, None) for job in _dead(client, queues, id_))
    if live:  # after a failed attempt it is in another message, whose line has its id
        yield from _by_message(client, queues, id_, id_) if message else _by_line(client, id_)


def _queues(client: Client, queue: str | None) -> list[QueueStats]:
    """Return the statistics of all queues, with the job's queue first."""
    every = queues_to_search(client)
    if queue is None:
        return every
    if abilities(client).lists_queues:
        return sorted(every, key=lambda stats: main_queue(stats.name) != main_queue(queue))
    first: list[str] = []
    with suppress(NotFound):
        first = family(client, queue)
    there = {stats.name for stats in every}
    every += [stats for name in first if name not in there for stats in stats_of(client, name)]
    return sorted(every, key=lambda stats: stats.name not in first)


def _by_message(
    client: Client, queues: list[QueueStats], sought: str, id_: str
) -> Iterator[tuple[Job, Message | None]]:
    """Look for a message by its id, or by the job id in one of its lines."""
    for stats in queues:
        for state in _WAITING:
            # A due message is ready, but counted as delayed or parked until a worker checks the queue.
            if has_some(client, stats, state) or (state == "queued" and (stats.delayed != 0 or stats.parked)):
                for message in browse(client, stats.name, state, 1, sought):
                    found = (job for _, job in message.read(stats.name, state) if job.id == id_)
                    yield from ((job, message) for job in found)


def _by_line(client: Client, id_: str) -> Iterator[tuple[Job, Message]]:
    """Look through messages for a job whose id is its own."""
    # JSON has several spellings for all other characters.
    part = max(re.split(r"[^\w.-]", id_, flags=re.ASCII), key=len).encode()
    places = (
        (stats.name, state, message)
        for stats in queues_to_search(client)
        for state in _WAITING
        for message in messages(client, stats.name, state)
    )
    size = 0
    for queue, state, message in islice(places, _MOST_SEARCHED):
        size += len(message.data)
        if size > _MOST_BYTES:
            return
        if part in message.data:
            yield from ((job, message) for _, job in message.read(queue, state) if job.id == id_)


def _dead(client: Client, queues: list[QueueStats], id_: str) -> Iterator[Job]:
    """Yield the job if it is dead: its latest death first, where the broker finds all of them."""
    reader = ahead(client, queues)
    for stats in queues:
        if has_some(client, stats, "dead"):
            yield from (DeadJob.read(text).job() for _, text in reversed(reader.find_dead(stats.name, [id_], 1)))
