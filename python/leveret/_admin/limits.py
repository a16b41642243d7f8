"""The limits of a broker with their keys and permits. `src/handlers/task_limit.hpp` has the names of their gates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from leveret._admin.search import Search
from leveret._base.clock import now
from leveret._base.job_ids import made_at, shown_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._core import Client
    from leveret._structs import Gate, Holder

__all__ = [
    "LIMIT",
    "Key",
    "LeftOut",
    "LimitInfo",
    "Permit",
    "all_limits",
    "find_limits",
    "key_at",
    "keys",
    "longest_waits",
    "span",
]

LIMIT = "limit "
"""The names of the gates of limits begin with this."""

_PAGE = 1000
_NO_LIMIT = 2**32 - 1
_UNTIL_END = "00"
"""In place of the span, in the name of a gate."""
_HOLDERS = 3
"""The permits that a list shows of each key."""


class LimitInfo(NamedTuple):
    """A key of a limit, as `App.limits` yields it."""

    name: str
    """The name of the limit, or of its task if it has none."""
    most: int | None
    """How many jobs, or how much cost, may run at a time or start in `per`. None if no worker declares the limit."""
    per: float | None
    """The span of a rate, in seconds. None if the limit is not a rate."""
    by: str | None
    """The parameter or header that gives the key. `*` for a named limit, whose tasks may differ. None without a key."""
    key: str | None
    """The key as JSON, a text without its quotes. It is cut after 200 bytes. None if the limit has no key."""
    running: int
    """How many jobs run, or are about to. A job gives back the permit of a rate when it starts."""
    waiting: int
    """How many jobs are parked: they wait for a permit, or for the time at which a rate lets them start."""


class Permit(NamedTuple):
    """A permit that a job has."""

    gate: str
    ticket: str
    job: str
    """As the broker writes it."""
    queue: str
    since: int
    """When the job got it, or may start if that is later, in milliseconds since 1970."""


class Key(NamedTuple):
    """A key of a limit, with its oldest permits."""

    info: LimitInfo
    permits: list[Permit]
    until: str | None = None
    """As for `at_most`."""
    waiting_since: int | None = None
    """When its oldest parked job began to wait for it. None if no job is parked, or the store cannot tell."""
    cost: str | None = None
    """As for `at_most`. `*` for a named limit, whose tasks may differ."""

    @property
    def waited(self) -> float:
        """The seconds since then, or 0."""
        return max(0, now() - self.waiting_since) / 1000 if self.waiting_since else 0.0

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret limits --json` prints it."""
        oldest = [{"job": shown_id(permit.job), "since": permit.since} for permit in self.permits]
        more = {"until": self.until, "cost": self.cost, "oldest": oldest, "waiting_since": self.waiting_since}
        return {**self.info._asdict(), **more}


class LeftOut(NamedTuple):
    """A limit whose keys are not all in a list."""

    name: str
    reason: str
    """`limit` or `time`."""
    looked_at: int


def span(seconds: float) -> str:
    """Return the span of a rate for people, without rounding it: 0.5 s, 90 s, 1 min."""
    size, unit = next((each for each in ((86_400, "d"), (3600, "h"), (60, "min")) if seconds % each[0] == 0), (1, "s"))
    return f"{seconds / size:.12g} {unit}"


def key_at(client: Client, gate: str, holders: int = _HOLDERS) -> Key | None:
    """Return the key of a gate; None if it is not in use."""
    return next((_read(client, each) for each in client.read_gates([gate], holders=holders)), None)


def keys(client: Client, name: str | None = None, key: str | None = None, holders: int = 1) -> Iterator[Key]:
    """Yield the keys of all limits page by page, or only those with a limit's name or with a value."""
    for limit in _limits(client, name):
        yield from _keys(client, limit, key, holders, _PAGE)


def all_limits(client: Client, name: str | None) -> Iterator[LimitInfo]:
    """Yield the keys that have running or waiting jobs."""
    return (info for info, *_ in keys(client, name) if info.running or info.waiting)


def longest_waits(client: Client) -> dict[str, float]:
    """Return by the name of each limit in use how many seconds its oldest parked job has waited, over all keys."""
    longest: dict[str, float] = {}
    for key in keys(client):
        longest[key.info.name] = max(longest.get(key.info.name, 0.0), key.waited)
    return longest


def find_limits(  # noqa: PLR0913 - each is named at the call
    client: Client, *, names: Sequence[str], key: str | None, waiting: bool, most: int, patience: float
) -> tuple[list[Key], list[LeftOut]]:
    """Return the keys that have running or waiting jobs, and the limits that may have more.

    Args:
        client: The connection.
        names: Only limits with these names. Empty: all.
        key: Only this key.
        waiting: Only keys for which jobs wait.
        most: How many keys of each limit.
        patience: The search in a limit ends when it has found nothing for so many seconds.
    """
    found: list[Key] = []
    left_out: list[LeftOut] = []
    page = _PAGE if waiting else min(most + 1, _PAGE)
    for limit in (limit for name in dict.fromkeys(names) or [None] for limit in _limits(client, name)):
        search, room = Search(patience), most
        for looked_at, each in enumerate(_keys(client, limit, key, _HOLDERS, page)):
            fits = each.info.waiting or (each.info.running and not waiting)
            if (room == 0) if fits else search.over:
                left_out.append(LeftOut(each.info.name, "limit" if fits else "time", looked_at))
                break
            search.count(1)
            if fits:
                found.append(each)
                search.found()
                room -= 1
    return found, left_out


def _limits(client: Client, name: str | None) -> Iterator[str]:
    """Yield for each limit what the names of its gates begin with. It takes one question for each."""
    prefix, after = LIMIT if name is None else f"{LIMIT}{name}\t", ""
    while client.abilities().keeps_gates and (first := client.read_gates(prefix=prefix, after=after, limit=1)):
        limit = first[0].name.rpartition("\t")[0]
        yield f"{limit}\t"
        after = f"{limit}\n"  # behind all of its keys


def _keys(client: Client, limit: str, key: str | None, holders: int, page: int) -> Iterator[Key]:
    if key is not None:
        yield from filter(None, [key_at(client, limit + key, holders)])
        return
    after = ""
    while gates := client.read_gates(prefix=limit, after=after, limit=page, holders=holders):
        yield from (_read(client, gate) for gate in gates)
        after = gates[-1].name
        page = _PAGE


def _read(client: Client, gate: Gate) -> Key:
    name, per, by, key = gate.name.removeprefix(LIMIT).rsplit("\t", 3)
    by, _, cost = by.partition(" cost=")
    permits = [Permit(gate.name, *holder) for holder in gate.holders]
    if cost and gate.held:  # it counts costs, so only the holders tell the number of jobs
        gate = next(iter(client.read_gates([gate.name], holders=gate.held)), gate)
        gate = gate._replace(held=len(gate.holders))
    planned, first = _planned(client, gate) if int(per) else (0, None)
    since = (_parked_since(client, first) if first else 0) or gate.waiting_since
    info = LimitInfo(
        name,
        None if gate.most == _NO_LIMIT else gate.most,
        int(per) / 1000 or None,
        by or None,
        key if by else None,
        gate.held - planned,
        gate.waiting + planned,
    )
    return Key(info, permits, "end" if per == _UNTIL_END else None, since or None, cost or None)


def _planned(client: Client, gate: Gate) -> tuple[int, Holder | None]:
    """Return how many permits of a rate begin later, and the first of them."""
    at, holders = now(), gate.holders
    if len(holders) < gate.held and all(each.since <= at for each in holders):
        holders = [holder for each in client.read_gates([gate.name], holders=gate.held) for holder in each.holders]
    later = [each for each in holders if each.since > at]
    return gate.held - (len(holders) - len(later)), next(iter(later), None)


def _parked_since(client: Client, holder: Holder) -> int:
    """Return when a job was parked, which is when its message got its id. 0 if it is not parked any more."""
    found, _ = client.browse("", "parked", holder.job, "", 1, counts=False)
    return made_at(found[0]["id"]) if found else 0
