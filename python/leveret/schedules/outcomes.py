"""Finds the outcomes of the jobs of schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret import _core

if TYPE_CHECKING:
    from collections.abc import Collection

    from leveret._core import Client


def ends_of(client: Client, jobs: Collection[str]) -> dict[str, str]:
    """Return how jobs have ended, by their ids: as `Job.state()`. Those that wait or run are left out.

    The result may include other jobs of the same messages. Without a results store, only the program that sent the jobs
    can ask, and it gets each outcome once.
    """
    messages = list({job.rpartition("/")[0] for job in jobs})
    keeps = client.abilities().keeps_results
    chunks = client.fetch_results(messages) if keeps else client.take_results(messages, 0)
    return _core.finished_states([chunk for chunk in chunks if chunk[1] != 0])  # line 0 is progress


def places_of(client: Client, jobs: Collection[str], most: int) -> dict[str, str]:
    """Return the states of jobs by their ids. Only those of the first `most` messages, which are read whole."""
    messages = set(list(dict.fromkeys(job.rpartition("/")[0] for job in jobs))[:most])
    asked = [job for job in jobs if job.rpartition("/")[0] in messages]
    return dict(zip(asked, client.job_states(asked), strict=True))
