"""The checks of `leveret doctor` for limits, steps and children."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret._admin.limits.permits import is_lost, permits, uses_gates
from leveret._admin.queues.workers import workers
from leveret._admin.wording import first_of
from leveret._base.job_ids import shown_id
from leveret.cli import _common

if TYPE_CHECKING:
    from leveret._core import Client

_PATIENCE = 1.0
"""Seconds for checking permits."""
_NAMED = 3


def status(url: str) -> tuple[str, str]:
    """Return the status and what was found."""
    with _common.connected(url) as client:
        if not uses_gates(client):
            return "ok", "no job has a limit, steps or children"
        lost, checked = _lost(client)
        older = [worker.name for worker in workers(client) if not worker.gates]
    wrong: list[str] = []
    if lost:
        wrong.append(
            f"these jobs have a permit and are nowhere, so others may wait forever: {first_of(lost, _NAMED)}; "
            "leveret limits release --lost frees their permits"
        )
    if older:
        wrong.append(
            f"these workers are of an older release, which applies no limits and does not wake parents: "
            f"{first_of(older, _NAMED)}; upgrade them"
        )
    return ("warning", "; ".join(wrong)) if wrong else ("ok", checked)


def _lost(client: Client) -> tuple[list[str], str]:
    """Return the lost permits, and a text that says how many were checked."""
    deadline = time.monotonic() + _PATIENCE
    lost: list[str] = []
    for number, (limit, permit) in enumerate(permits(client)):
        if number and time.monotonic() > deadline:
            return lost, f"none of the first {number:,} permits is lost; leveret limits release --lost checks all"
        if is_lost(client, permit):
            lost.append(f"{shown_id(permit.job)} ({limit.name}{'' if limit.key is None else f', key {limit.key}'})")
    return lost, "no permit is known to be lost"
