"""Finds the limit that holds up the jobs in a line, where jobs with several limits wait: see `src/gates/names.hpp`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret import _core
from leveret._structs import Gate

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

_PAGE = 1000


def blockers(client: Client, gates: Iterable[str]) -> dict[str, str]:
    """Return for each line among these gates the gate of the limit that holds it up."""
    lines = {gate for gate in gates if _core.is_line(gate)}
    blocked_by: dict[str, str] = {}
    unread = lines
    while unread:
        blocked_by |= dict.fromkeys(unread, "")
        blocked_by |= {line.name: line.blocked_by for line in client.read_gates(list(unread), holders=1)}
        unread = set(filter(_core.is_line, blocked_by.values())) - blocked_by.keys()
    return {line: _blocker(line, blocked_by) for line in lines}


def jobs_in_lines(client: Client, limits: Iterable[str]) -> dict[str, Gate]:
    """Return by the gates of limits how many jobs each holds up in lines, and since when."""
    lines: list[Gate] = []
    for limit in limits:
        prefix, after = _core.line_gates(limit), ""
        while page := client.read_gates(prefix=prefix, after=after, limit=_PAGE, holders=1, choice="waiting"):
            lines += page
            after = page[-1].name
    blocked_by = {line.name: line.blocked_by for line in lines}
    found: dict[str, Gate] = {}
    for line in lines:
        name = _blocker(line.name, blocked_by)
        found[name] = with_jobs_of(found.get(name) or Gate(name, "", "", 0, 0, sealed=False, most=line.most), line)
    return found


def with_jobs_of(gate: Gate, other: Gate | None) -> Gate:
    """Return a gate as if the jobs of another waited there too."""
    if other is None:
        return gate
    since = min(filter(None, [gate.waiting_since, other.waiting_since]), default=0)
    return gate._replace(waiting=gate.waiting + other.waiting, waiting_since=since)


def _blocker(line: str, blocked_by: dict[str, str]) -> str:
    """Follow the first jobs of lines to a limit. If they wait only for a worker, return the line's own limit."""
    passed: set[str] = set()
    while line not in passed and blocked_by.get(line):
        passed.add(line)
        line = blocked_by[line]
    return _core.gate_of_line(line)
