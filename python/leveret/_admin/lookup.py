"""Finds one job at a broker by its id, wherever it is."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.queues import family, has_some, known_queues
from leveret._admin.read_ahead import ahead
from leveret._admin.search import STATES, died, job_of_record, jobs_in, member, messages, records, sent
from leveret._base.errors import NotFound
from leveret._jobs.result_chunks import ChunkReader, Row
from leveret._jobs.state import REPLAYED
from leveret._types.encoding import to_builtins

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

__all__ = ["cancellable", "find_job", "locate"]

_WAITING = ("scheduled", "queued", "running")
"""In the order in which a message passes through them, so that a message that moves during the search is found."""
_CLOCKS = 60_000
"""Milliseconds that the clocks of programs may differ by."""
_MOST_SEARCHED = 10_000
_MOST_BYTES = 64 << 20
"""The most messages and bytes that are searched for a job with an id of its own."""

Found = dict[str, Any]


def find_job(client: Client, id_: str, queue: str | None = None) -> Found:
    """Return what the broker has of a job, as `leveret jobs show --json` prints it.

    Args:
        client: The connection.
        id_: The job's id.
        queue: Its queue, if that is known. Else RabbitMQ finds a dead job only in `default`, `native` and the queues
            that workers read.

    Raises:
        NotFound: If nothing is there.
    """
    live = client.capabilities()["browse_live"]
    found, _ = locate(client, id_, queue)
    if found is None:
        raise NotFound(
            f"cannot find the job {id_} at {client.where()}: it was never sent there, or it has finished and its "
            f"result is not kept{'' if live else '; RabbitMQ can show only dead jobs'}"
        )
    return {**found, "id": id_, "progress": json.loads(client.progress(found["id"]) or "null") if live else None}


def locate(
    client: Client, id_: str, queue: str | None = None, *, sure: bool = True
) -> tuple[Found | None, Found | None]:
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
        if end is not None and end["state"] not in {"dead", REPLAYED}:
            return end, None
        queues = _queues(client, queue)
        if not sure:
            queues = [stats for stats in queues if client.capabilities()["list_queues"] or stats["dead"]]
        # A dead job may have been replayed.
        job, message = next(_candidates(client, spelled, queues), (None, None))
        found = job or _end(client, spelled)  # it may have finished during the search
        if found is not None:
            return found, message
    return None, None


def cancellable(client: Client, id_: str) -> str:
    """Return the id by which the broker can cancel a job. The broker does not know a job's own id.

    Raises:
        ValueError: If there is none.
    """
    if _place(id_)[0]:
        return id_
    if client.capabilities()["browse_live"]:
        if locate(client, f"{id_}/1")[0] is not None:
            return f"{id_}/1"
        for job, message in _by_line(client, id_):
            alone = message["data"].strip().count(b"\n") == 0
            if alone and job["state"] != "running":
                return f"{message['id']}/1"
    raise ValueError(
        f'cannot cancel "{id_}": a job with an id of its own can be cancelled only on SQLite, while it waits alone in '
        f"its message; see leveret jobs show {id_}. If the application chose the id, write {id_}/1"
    )


def _place(id_: str) -> tuple[str, int]:
    """Return the message and the line that an id names; nothing and 0 for an id of the job's own."""
    found = re.fullmatch(r"(.+)/([1-9][0-9]*)", id_, re.DOTALL)
    return (found[1], int(found[2])) if found else ("", 0)


def _end(client: Client, id_: str) -> Found | None:
    """Return how a job ended, if the broker has its result."""
    message, line = _place(id_)
    outcomes: dict[int, Row[Any]] = {}
    reader = ChunkReader(Any)
    ids = [message] if message and client.capabilities()["fetch"] else []
    for _, _, _, chunk in client.fetch_results(ids) if ids else ():
        reader.read(chunk, line, outcomes, replays=True)
    row = outcomes.get(line)
    return None if row is None else {"id": id_, "state": row.state, **_end_of(row)}


def _end_of(row: Row[Any]) -> Found:
    if row.state == "succeeded":
        result = row.result
        plain = bytes(result).decode(errors="replace") if isinstance(result, msgspec.Raw) else to_builtins(result)
        return {"result": plain}
    return {"reason": row.reason, "error": row.error, "attempts": row.attempts} if row.state == "dead" else {}


def _candidates(client: Client, id_: str, queues: list[dict[str, Any]]) -> Iterator[tuple[Found, Found | None]]:
    """Yield the job from every place where it may be, the likeliest first, with the message that it is in."""
    live = client.capabilities()["browse_live"]
    message, _ = _place(id_)
    if live and message:  # it is found immediately if it is still in its first message
        yield from _by_message(client, queues, message, id_)
    yield from ((job, None) for job in _dead(client, queues, id_))
    if live:  # after a failed attempt it is in another message, whose line has its id
        yield from _by_message(client, queues, id_, id_) if message else _by_line(client, id_)


def _queues(client: Client, queue: str | None) -> list[dict[str, Any]]:
    """Return the statistics of all queues, with the job's queue first."""
    every = known_queues(client)
    if queue is None:
        return every
    first: list[str] = []
    with suppress(NotFound):
        first = family(client, queue)
    there = {stats["queue"] for stats in every}
    every += [stats for name in first if name not in there for stats in client.stats(name)]
    return sorted(every, key=lambda stats: stats["queue"] not in first)


def _by_message(
    client: Client, queues: list[dict[str, Any]], sought: str, id_: str
) -> Iterator[tuple[Found, Found | None]]:
    """Look for a message by its id, or by the job id in one of its lines."""
    for stats in queues:
        for state in _WAITING:
            # A due message is ready, but counted as delayed until a worker checks the queue.
            if has_some(client, stats, STATES[state]) or (state == "queued" and stats["delayed"]):
                for message in client.browse(stats["queue"], STATES[state], sought, "", 1)[0]:
                    found = (job for _, job in jobs_in(message, stats["queue"], state) if job["id"] == id_)
                    yield from ((job, message) for job in found)


def _by_line(client: Client, id_: str) -> Iterator[tuple[Found, Found]]:
    """Look through messages for a job whose id is its own."""
    # JSON has several spellings for all other characters.
    part = max(re.split(r"[^\w.-]", id_, flags=re.ASCII), key=len).encode()
    places = (
        (stats["queue"], state, message)
        for stats in known_queues(client)
        for state in _WAITING
        for message in messages(client, stats["queue"], state)
    )
    size = 0
    for queue, state, message in islice(places, _MOST_SEARCHED):
        size += len(message["data"])
        if size > _MOST_BYTES:
            return
        if part in message["data"]:
            yield from ((job, message) for _, job in jobs_in(message, queue, state) if job["id"] == id_)


def _dead(client: Client, queues: list[dict[str, Any]], id_: str) -> Iterator[Found]:
    """Yield the job if it is dead. Search newest first where the broker can, back to when the job was sent."""
    part = member("id", id_)
    newest = client.capabilities()["list_queues"]
    since = (sent(id_) or 0) - _CLOCKS
    reader = ahead(client, queues)
    for stats in queues:
        if not has_some(client, stats, "dead"):
            continue
        for number, (_, text) in enumerate(records(reader, stats["queue"], "-" if newest else "")):
            if part in text:
                record = json.loads(text)
                if record["id"] == id_:
                    yield job_of_record(record)
            elif newest and number % 1000 == 0 and (died(json.loads(text)) or since) < since:
                break
