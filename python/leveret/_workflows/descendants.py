"""Finds the children of a cancelled job that have not finished yet, and theirs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._base.job_ids import is_made
from leveret._jobs.steps_format import entries

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from leveret._core import Client
    from leveret._structs import Gate

__all__ = ["unfinished_groups"]

_PAGE = 1000
"""Jobs whose gates are read in one request."""


def unfinished_groups(client: Client, jobs: Mapping[str, int]) -> Iterator[tuple[str, Gate]]:
    """Yield jobs with the gate of a group of their descendants in which some have not finished.

    Args:
        client: The connection.
        jobs: Their ids, each with a time. A job that has got the id after that time is another one.
    """
    parents = [(job, time, job) for job, time in jobs.items()]
    while parents:
        page, parents = {job: (time, top) for job, time, top in parents[:_PAGE]}, parents[_PAGE:]
        gates = client.read_gates(jobs=list(page))
        # The gate of a job that has returned is sealed, and no cancellation reaches its children.
        steps = {
            gate.job: gate
            for gate in sorted((each for each in gates if each.name.startswith("job ")), key=_first_since)
            if _first_since(gate) <= page[gate.job][0]
        }
        owners = {gate.name for gate in steps.values() if not gate.sealed}
        for group in (each for each in gates if each.name.startswith("ends ") and each.owner in owners):
            top = page[group.job][1]
            if group.entries < group.most:
                yield top, group
            elif group.failed:
                parents += [(child, time, top) for child, time in _cancelled_with(client, group)]


def _first_since(steps: Gate) -> int:
    return int(steps.name.rpartition(" ")[2])


def _cancelled_with(client: Client, group: Gate) -> Iterator[tuple[str, int]]:
    """Yield the children whose own children were cancelled with them, as `client::cancel_children` chooses them."""
    for child, end, has_failed, time in entries(client, group.name):
        if has_failed and (is_made(child) or b'"state":"cancelled"' in end):
            yield child, time
