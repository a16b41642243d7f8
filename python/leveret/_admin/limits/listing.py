"""The limits of a broker with their keys and permits. `src/gates/names.hpp` has the names of their gates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from leveret import _core
from leveret._admin.jobs.search import Search
from leveret._admin.limits.lines import jobs_in_lines, with_jobs_of
from leveret._base.clock import now
from leveret._base.job_ids import shown_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._core import Client
    from leveret._structs import Gate

_WITH_PERMITS = (_core.GateKind.LIMIT, _core.GateKind.TURN)
"""Lists show each key of jobs in strict order as a limit of one job until its end."""
_PAGE = 1000
_NO_LIMIT = 2**32 - 1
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
    """The key as JSON, a text without quotes, cut after 200 bytes. None without a key, or for all other keys."""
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
    is_set: bool = False
    """Whether `set_limit` has given it its number."""
    in_code: int | None = None
    """The number that workers declare. None if the key is not in use."""

    @property
    def waited(self) -> float:
        """The seconds since then, or 0."""
        return _seconds_since(self.waiting_since)

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret limits --json` prints it."""
        oldest = [{"job": shown_id(permit.job), "since": permit.since} for permit in self.permits]
        more = {"until": self.until, "cost": self.cost, "oldest": oldest, "waiting_since": self.waiting_since}
        return {**self.info._asdict(), **more, "is_set": self.is_set, "in_code": self.in_code}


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
    """Return the key of a gate, without the jobs that it holds up in lines. None if it is not in use."""
    return next(_with_numbers(client, client.read_gates([gate], holders=holders)), None)


def keys(client: Client, name: str | None = None, key: str | None = None, holders: int = 1) -> Iterator[Key]:
    """Yield the keys and the lines that are in use: of all limits, or with a limit's name or with a value."""
    for limit in limits_at(client, name):
        if key is not None:
            yield from filter(None, [key_at(client, _core.gate_of_key(limit, key), holders)])
        for page in _pages(client, limit if key is None else _core.line_gates(limit), holders, _PAGE, "in_use"):
            yield from (each for each in _with_numbers(client, page) if key in {None, each.info.key})


def all_limits(client: Client, name: str | None) -> Iterator[LimitInfo]:
    """Yield the keys that have running or waiting jobs, and then the others whose number was set."""
    in_lines = _in_lines(client)
    for limit in limits_at(client, name):
        pages = _with_lines(client, limit, _pages(client, limit, 1, _PAGE, "in_use"), in_lines)
        yield from (info for page in pages for info, *_ in _with_numbers(client, page) if info.running or info.waiting)
    for numbers in limits_at(client, name, [_core.GateKind.NUMBERS]):
        yield from (each.info for each in _idle_keys(client, numbers, None, _PAGE, in_lines))


def longest_waits(client: Client) -> dict[str, float]:
    """Return by the name of each limit in use how many seconds its oldest parked job has waited, over all keys."""
    since: dict[str, int] = {}
    limits = {kind: [*limits_at(client, None, [kind])] for kind in _WITH_PERMITS}
    for kind in _WITH_PERMITS:
        if names := {_core.read_limit_name(limit).name: 0 for limit in limits[kind]}:
            waits = client.read_gates(prefix=_core.gates_of_kind(kind), choice="longest_wait")
            since |= names | {_core.read_limit_name(each.name).name: each.waiting_since for each in waits}
    for gate in jobs_in_lines(client, limits[_core.GateKind.LIMIT]).values():
        name = _core.read_limit_name(gate.name).name
        since[name] = min(filter(None, [since.get(name), gate.waiting_since]), default=0)
    return {name: _seconds_since(at) for name, at in since.items()}


def _seconds_since(time: int | None) -> float:
    return max(0, now() - time) / 1000 if time else 0.0


def find_limits(  # noqa: PLR0913 - each is named at the call
    client: Client, *, names: Sequence[str], key: str | None, waiting: bool, most: int, patience: float
) -> tuple[list[Key], list[LeftOut]]:
    """Return the keys that have jobs or a number that was set, and the limits that may have more.

    The keys with the most parked jobs are chosen, and come first. Among equal ones, the longest wait decides.

    Args:
        client: The connection.
        names: Only limits with these names. Empty: all.
        key: Only this key.
        waiting: Only keys for which jobs wait.
        most: How many keys of each limit.
        patience: The search in a limit ends when it has found nothing for so many seconds. Only a PostgreSQL
            schema of an earlier release needs a search.
    """
    found: list[Key] = []
    left_out: list[LeftOut] = []
    page, choice = min(most + 1, _PAGE), "waiting" if waiting else "in_use"
    in_lines = _in_lines(client)
    kinds = _WITH_PERMITS if waiting else (*_WITH_PERMITS, _core.GateKind.NUMBERS)
    for limit in (limit for name in dict.fromkeys(names) or [None] for limit in limits_at(client, name, kinds)):
        search, room = Search(patience), most
        is_idle = _core.kind_of_gate(limit) is _core.GateKind.NUMBERS
        listed = (
            _idle_keys(client, limit, key, page, in_lines)
            if is_idle
            else _keys(client, limit, key, page, choice, in_lines)
        )
        if key is None and not is_idle:
            listed = _worst_first(client, limit, most + 1, listed, in_lines)
        for looked_at, each in enumerate(listed):
            fits = is_idle or each.info.waiting or (each.info.running and not waiting)
            if (room == 0) if fits else search.over:
                left_out.append(LeftOut(each.info.name, "limit" if fits else "time", looked_at))
                break
            search.count(1)
            if fits:
                found.append(each)
                search.found()
                room -= 1
    return sorted(found, key=lambda each: (-each.info.waiting, each.waiting_since or 0)), left_out


def _worst_first(
    client: Client, limit: str, count: int, others: Iterator[Key], in_lines: dict[str, Gate]
) -> Iterator[Key]:
    """Yield the `count` keys of a limit with the most parked jobs, and then the rest of `others`."""
    worst = client.read_gates(prefix=limit, limit=count, choice="most_parked")
    places = {gate.name: place for place, gate in enumerate(worst)}
    gates = client.read_gates([*places], holders=_HOLDERS) if places else []
    gates = [gate for page in _with_lines(client, limit, iter([gates]), in_lines) for gate in page]
    gates.sort(key=lambda gate: (-gate.waiting - gate.planned, places.get(gate.name, count)))
    first = {each.info.key: each for each in _with_numbers(client, gates[:count])}
    yield from first.values()
    yield from (each for each in others if each.info.key not in first)


def limits_at(client: Client, name: str | None, kinds: Sequence[_core.GateKind] = _WITH_PERMITS) -> Iterator[str]:
    """Yield for each limit what the names of its gates begin with. It takes one question for each."""
    for kind in kinds if client.abilities().keeps_gates else ():
        prefix, after = _core.gates_of_kind(kind) if name is None else _core.gates_named(kind, name), ""
        while first := client.read_gates(prefix=prefix, after=after, limit=1):
            yield _core.limit_of_gate(first[0].name)
            after = _core.behind_limit(first[0].name)


def _idle_keys(client: Client, numbers: str, key: str | None, page: int, in_lines: dict[str, Gate]) -> Iterator[Key]:
    """Yield the numbers of a limit that no key in use shows: that for all keys, and those of keys without jobs."""
    limit, more = _core.limit_of_numbers(numbers), True
    idle = key_of(limit)
    first: str | None = None
    while more:
        found, more = client.read_numbers(limit, [] if key is None else [key], first, page)
        names = [_core.gate_of_key(limit, own or "") for own, _ in found]
        gates = [*client.read_gates(names), *filter(None, map(in_lines.get, names))]
        in_use = {key_of(gate.name).info.key for gate in gates if gate.held or gate.waiting}
        for own, most in found:
            first, page = "" if own is None else f"{own}\0", _PAGE
            if own not in in_use:
                yield idle._replace(info=idle.info._replace(most=most, key=own), is_set=True)


def in_other_lines(client: Client, gate: str, line: str) -> int:
    """Count the jobs that a gate holds up in other lines than this one."""
    held_up = _in_lines(client).get(gate)
    own = sum(each.waiting for each in client.read_gates([line]))
    return max(0, held_up.waiting - own) if held_up else 0


def _in_lines(client: Client) -> dict[str, Gate]:
    return jobs_in_lines(client, limits_at(client, None, [_core.GateKind.LIMIT]))


def _keys(  # noqa: PLR0913, PLR0917 - a part of find_limits
    client: Client, limit: str, key: str | None, page: int, choice: str, in_lines: dict[str, Gate]
) -> Iterator[Key]:
    if key is None:
        pages = _pages(client, limit, _HOLDERS, page, choice)
    else:
        gate = _core.gate_of_key(limit, key)
        pages = iter([client.read_gates([gate], holders=_HOLDERS)])
        in_lines = {gate: in_lines[gate]} if gate in in_lines else {}
    for gates in _with_lines(client, limit, pages, in_lines):
        yield from _with_numbers(client, gates)


def _pages(client: Client, prefix: str, holders: int, page: int, choice: str) -> Iterator[list[Gate]]:
    after = ""
    while True:
        gates = client.read_gates(prefix=prefix, after=after, limit=page, holders=holders, choice=choice)
        yield gates
        if len(gates) < page:
            return
        after, page = gates[-1].name, _PAGE


def _with_lines(
    client: Client, limit: str, pages: Iterator[list[Gate]], in_lines: dict[str, Gate]
) -> Iterator[list[Gate]]:
    """Yield the gates of a limit with the jobs that they hold up in lines, and without the lines themselves."""
    left = {name: gate for name, gate in in_lines.items() if _core.limit_of_gate(name) == limit}
    for page in pages:
        yield [with_jobs_of(gate, left.pop(gate.name, None)) for gate in page if not _core.is_line(gate.name)]
    if left:  # no job is parked at these gates themselves
        stored = {gate.name: gate for gate in client.read_gates(list(left), holders=_HOLDERS)}
        yield [with_jobs_of(stored[name], gate) if name in stored else gate for name, gate in sorted(left.items())]


def key_of(gate: str) -> Key:
    """Return what the name of a gate says."""
    limit = _core.read_limit_name(gate)
    key = _core.key_of_gate(_core.gate_of_line(gate)) if limit.by else None
    info = LimitInfo(limit.name, None, limit.per_ms / 1000 or None, limit.by or None, key, 0, 0)
    return Key(info, [], "end" if limit.until_end else None, cost=limit.cost or None)


def _with_numbers(client: Client, gates: list[Gate]) -> Iterator[Key]:
    """Yield the keys of gates that belong to one limit."""
    if not gates:
        return
    names = [_core.key_of_gate(_core.gate_of_line(gate.name)) for gate in gates]
    numbers = dict(client.read_numbers(_core.limit_of_gate(gates[0].name), [None, *names], page=len(names) + 1)[0])
    for gate, name in zip(gates, names, strict=True):
        key, in_code = key_of(gate.name), None if gate.most == _NO_LIMIT else gate.most
        number = in_code and numbers.get(name, numbers.get(None))
        info = key.info._replace(most=number or in_code, running=gate.running, waiting=gate.waiting + gate.planned)
        permits = [Permit(gate.name, *holder) for holder in gate.holders]
        since = min(filter(None, [gate.planned_since, gate.waiting_since]), default=None)
        yield Key(info, permits, key.until, since, key.cost, bool(number), in_code)
