"""Limits over all workers: how many jobs of a task run at the same time, or start in a span of time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from leveret._base.durations import milliseconds, seconds, seconds_of

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import timedelta

# As in src/handlers/task_limit.cpp.
_MOST_JOBS = 1_000_000_000
_LONGEST_DAYS = 366
_MOST_NAME_BYTES = 255


class Limit(NamedTuple):
    """What `at_most` returns: a value for the setting `limit` of a task."""

    most: int
    """How many jobs, or how much they may cost together."""
    per: float | None = None
    """The span in seconds in which so many may start. With None, so many may run at the same time."""
    key: str | None = None
    """The parameter for each of whose values the limit holds."""
    header: str | None = None
    """The header for each of whose values the limit holds."""
    name: str | None = None
    """Tasks that give the same name share the limit."""
    until: Literal["end"] | None = None
    """With `"end"`, a job keeps its permit through waits and retries."""
    cost: str | None = None
    """The parameter whose number is counted instead of jobs."""

    def __repr__(self) -> str:
        """Return the call that makes it."""
        given = [f", {name}={value!r}" for name, value in self._asdict().items() if name != "most" and value]
        return f"at_most({self.most}{''.join(given)})"


def at_most(  # noqa: PLR0913 - each is named at the call
    n: int,
    /,
    *,
    per: float | timedelta | str | None = None,
    key: str | None = None,
    header: str | None = None,
    name: str | None = None,
    until: Literal["end"] | None = None,
    cost: str | None = None,
) -> Limit:
    """Return a limit for `@app.task(limit=…)`. It holds over all workers, and a job that waits for it has no thread.

    `17`, `17.0` and `"17"` are one key, whether given by position, by name or as the default. The order of a dict does
    not count, nor the spelling of a parameter that is annotated `UUID` or `Decimal`. The order of a list or a set
    counts. Tasks that share a limit must give the same `n`, and either all or none of them a key. A limit with
    a `cost` is another one than the same without it.

    A parked job expires only when its turn comes. A rate does not count jobs that expire, are cancelled, or go on after
    a wait. `--burst` waits for rates with a `per` of up to 5 minutes, and leaves the jobs of longer ones parked.

    A new `n` applies as soon as a new worker parks or finishes a job of that key. Existing permits stay as they are. If
    you remove a limit, or change its `per`, `key` or `name`, parked jobs go on when the next one of their key has run
    on a new worker. That may take as long as the old `per`: `leveret limits release --name NAME` lets them go now.
    While you deploy a new limit, an old worker lets all jobs of a key go. A limit with `until` is another one than the
    same without it. If you remove it, new workers free its permits within a minute, also those of parked jobs.

    Example:
        >>> at_most(2, key="customer")
        at_most(2, key='customer')
        >>> at_most(100, per="1m", name="api")
        at_most(100, per=60.0, name='api')

    Args:
        n: How many jobs may run at the same time. With `per`: how many attempts may start in any such span.
        per: Seconds, a timedelta, or a text like `"1m"`. At most 366 days.
        key: The name of a parameter. The limit then holds for each of its values, and the values take turns. For a
            batch task it may be a field of the argument, like `cost`.
        header: The name of a header, instead of `key`. Jobs without it share one limit.
        name: Tasks that give the same name, `per` and `until` share one limit. By default it is the task's name.
        until: With `"end"`, a job keeps its permit while it waits for children, a value, a time or a retry. So `n`
            limits the jobs that have begun and not finished.
        cost: The name of a parameter with a number, such as tokens. `n` then limits the sum of these numbers, each
            rounded up. A job is dead without running if its cost is missing, negative or more than `n`. One that costs
            0 does not wait for its turn.

    Raises:
        TypeError, ValueError: If a value is invalid, or both `key` and `header` are given, or `per` and `until`.
    """
    try:
        limit = Limit(_number(n), _span(per), _word(key, "key"), _word(header, "header"), _word(name, "name"))
        limit = limit._replace(cost=_word(cost, "cost"))
    except (TypeError, ValueError) as error:
        raise type(error)(f"cannot make a limit: {error}") from None
    if key is not None and header is not None:
        raise ValueError("cannot make a limit: it has both key= and header=; give two limits, or leave out one")
    if until not in (None, "end"):
        raise ValueError(f'cannot make a limit: until must be "end" or None, not {until!r}')
    if until is not None and per is not None:
        raise ValueError("cannot make a limit: a rate counts starts, so it cannot have until=; give two limits")
    return limit._replace(until=until)


def _number(n: object) -> int:
    if not isinstance(n, int) or isinstance(n, bool):
        raise TypeError(f"the number of jobs must be an int, not {n!r}; write at_most(2) or at_most(100, per=60)")
    if not 1 <= n <= _MOST_JOBS:
        remedy = "; to stop all jobs, pause their queue" if n == 0 else ""
        raise ValueError(f"the number of jobs must be from 1 to {_MOST_JOBS:,}, not {n}{remedy}")
    return int(n)


def _span(per: float | timedelta | str | None) -> float | None:
    if per is None:
        return None
    found = seconds_of(per) if isinstance(per, str) else seconds(per, "per")
    if found is None:
        raise ValueError(f'per={per!r} is not a duration; use seconds, a timedelta, or a text like "90s", "1m" or "2h"')
    if not 0 < found <= _LONGEST_DAYS * 86_400:
        raise ValueError(f"per must be more than 0 seconds and at most {_LONGEST_DAYS} days, not {per!r}")
    return found


def _word(text: object, setting: str) -> str | None:
    if text is None:
        return None
    if not isinstance(text, str):
        remedy = "; workers read it from the job, so pass the value as an argument" if callable(text) else ""
        raise TypeError(f"{setting} must be a name, not {type(text).__name__}{remedy}")
    if not text or not text.isprintable() or len(text.encode()) > _MOST_NAME_BYTES:
        raise ValueError(f"{setting} must have 1 to {_MOST_NAME_BYTES} bytes and no control characters, not {text!r}")
    return str.__str__(text)


def checked_limits(value: Any, name: str) -> tuple[Limit, ...]:
    """Return one limit or a list of them as a tuple. Raises TypeError or ValueError for wrong ones."""
    found: tuple[Any, ...] = tuple(value) if type(value) in {list, tuple} else (value,)
    seen: set[tuple[object, ...]] = set()
    for each in found:
        if not isinstance(each, Limit):
            raise TypeError(f"{name} must be at_most(2) or at_most(100, per=60), or a list of them, not {each!r}")
        by = (each.key or each.header, each.cost)
        same = (each.name, each.per, each.until, by if each.name is None else tuple(map(bool, by)))
        if same in seen:
            raise ValueError(f"it has the limit {each!r} twice; leave out one, or give them different names")
        seen.add(same)
    return found


def gates_of(limit: Limit, task: str) -> str:
    """Return what the names of a limit's gates begin with: see `src/gates/names.hpp`."""
    from leveret import _core

    per, by = milliseconds(limit.per or 0, "per"), limit.key or limit.header or ""
    return _core.limit_gates(task, limit.name or "", per, bool(limit.until), by, limit.cost or "")


def described_limits(limits: tuple[Limit, ...], function: Callable[..., Any]) -> dict[str, Any]:
    """Return the member of a task's signature from which workers read its limits: see `src/handlers/task_limit.hpp`."""
    from leveret._options.job_values import described_value

    described: list[dict[str, Any]] = []
    for limit in limits:
        per_ms = None if limit.per is None else milliseconds(limit.per, "per")
        given: dict[str, Any] = {
            "most": limit.most,
            "per_ms": per_ms,
            "key": limit.key,
            "header": limit.header,
            "name": limit.name,
        }
        given["until"] = limit.until
        if limit.key is not None:
            given.update(described_value(function, limit.key, "key"))
        if limit.cost is not None:
            cost = {"name": limit.cost, **described_value(function, limit.cost, "cost"), "type": None}
            given["cost"] = {name: value for name, value in cost.items() if value is not None}
        described.append({name: value for name, value in given.items() if value is not None})
    return {"limits": described} if described else {}
