"""The versions with which workflows have begun."""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING

from leveret._jobs.steps_format import RETURNED, VERSION, VERSIONS, entries, read_step

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.jobs.stored import Job
    from leveret._core import Client


def highest_versions(client: Client) -> dict[str, int]:
    """Return for each task the highest version with which a job has begun, if that is above 1."""
    keys = (key.split(" ", 1) for key, _, _, _ in entries(client, VERSIONS))
    return dict(sorted((task, int(version)) for version, task in keys))


def versions_at(client: Client, gates: Sequence[str]) -> dict[str, int]:
    """Return the versions of jobs by the gates of their steps. A job that has stored nothing has none yet."""
    found = client.read_gates(gates, limit=len(gates)) if gates and client.abilities().keeps_gates else []
    pages = {gate.name: client.read_entries(gate.name, [VERSION])[0] for gate in found if gate.entries}
    return {gate: int(page[0][1]) if page else 1 for gate, page in pages.items()}


def of_version(client: Client, jobs: Sequence[Job], version: int | None) -> set[str]:
    """Return the ids of the jobs that have a version. With None, those of all."""
    if version is None:
        return {job.id for job in jobs}
    versions = versions_at(client, [job.steps_gate for job in jobs])
    return {job.id for job in jobs if versions.get(job.steps_gate) == version}


def returned_until(client: Client, job: Job) -> int:
    """Return when workers with a lower version stop returning a job. 0 if none has returned it."""
    found = takewhile(lambda each: each[0].startswith(RETURNED), entries(client, job.steps_gate, RETURNED, 2))
    return max((read_step(value).until for _, value, _, _ in found), default=0)
