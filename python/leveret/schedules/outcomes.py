"""Finds the outcomes of the jobs of schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret._jobs.state import REPLAYED, whereabouts

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from leveret._core import Client

__all__ = ["ends_of", "places_of"]


class _End(msgspec.Struct):
    """A line of results: see `contracts/README.md`."""

    line: int = 0
    count: int = 1
    results: list[msgspec.Raw] | None = None
    state: str = "succeeded"


_LINES: Any = msgspec.json.Decoder(_End)


def ends_of(client: Client, jobs: Collection[str]) -> dict[str, str]:
    """Return how jobs have ended, by their ids: as `Job.state()`. Those that wait or run are left out.

    The result may include other jobs of the same messages. Without a results store, only the program that sent the jobs
    can ask, and it gets each outcome once.
    """
    messages = list({job.rpartition("/")[0] for job in jobs})
    keeps = client.capabilities()["fetch"]
    found: dict[str, str] = {}
    for message, first, _, lines in client.fetch_results(messages) if keeps else client.take_results(messages, 0):
        if first == 0:  # progress
            continue
        for end in _LINES.decode_lines(lines):
            if end.state == REPLAYED:
                found.pop(f"{message}/{end.line}", None)
                continue
            for line in range(end.line, end.line + (end.count if end.results is None else len(end.results))):
                found[f"{message}/{line}"] = end.state
    return found


def places_of(client: Client, jobs: Mapping[str, str], most: int) -> dict[str, str]:
    """Return where jobs are that have not ended, by their ids: as `whereabouts`.

    Args:
        client: The connection.
        jobs: The queue of each job.
        most: How many messages to look up, since each takes several requests. Jobs in other messages are left out.
    """
    found: dict[str, str] = {}
    for job, queue in jobs.items():
        message = job.rpartition("/")[0]
        if message not in found and len(found) < most:
            found[message] = whereabouts(client, queue, job)
    return {job: found[message] for job in jobs if (message := job.rpartition("/")[0]) in found}
