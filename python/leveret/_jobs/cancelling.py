"""Cancels jobs with their descendants in steps, between which it can be stopped: see `src/sending/canceller.hpp`."""

from __future__ import annotations

import logging
import shlex
from typing import TYPE_CHECKING

from leveret import _core

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

_AFTER_A_STOP = 2000
"""Descendants of cancelled jobs that are still cancelled after a stop, so that small families end as a whole."""


def cancel_one(client: _core.Client, job: str, *, terminate: bool) -> bool:
    """Cancel a job, and return whether it has ended immediately. Python handles Ctrl-C between two steps."""
    whole = _core.Canceller(terminate, is_single=True)
    client.cancel([job], part_of=whole)
    while client.cancel_further(whole, is_complete=True):
        pass
    return whole.ended()[job]


def cancel_pages(
    client: _core.Client,
    pages: Iterable[tuple[Sequence[str], Sequence[str]]],
    progress: _core.ActionProgress,
    *,
    terminate: bool = False,
    since: Mapping[str, int] | None = None,
) -> dict[str, bool]:
    """Cancel a set of jobs. Return for each whether it has ended immediately; after a stop, some are missing.

    Args:
        client: The connection.
        pages: Ids of jobs, and of the messages in which they were seen. Jobs in strict order must be in that order.
        progress: Counts the jobs, and stops the work.
        terminate: As for `Job.cancel`.
        since: For chosen ids, when the meant job has got the id. A later job with that id stays.
    """
    whole, before = _core.Canceller(terminate, is_single=False, since=since or {}), progress.jobs

    def go_on(*, is_complete: bool) -> None:
        progress.jobs = before + whole.count
        while not progress.stopped and client.cancel_further(whole, is_complete=is_complete):
            progress.jobs = before + whole.count

    for ids, messages in pages:
        client.cancel(ids, messages=messages, part_of=whole)
        go_on(is_complete=False)
    go_on(is_complete=True)
    if progress.stopped:
        _finish_families(client, whole)
    return whole.ended()


def _finish_families(client: _core.Client, whole: _core.Canceller) -> None:
    whole.stop()
    enough = whole.count + _AFTER_A_STOP
    while whole.count < enough and client.cancel_further(whole, is_complete=True):
        pass
    if parents := whole.unfinished():
        logging.getLogger("leveret.actions").warning(
            "some children of cancelled jobs go on, because the cancellation was stopped; run leveret jobs cancel %s",
            shlex.join(parents),
        )
