"""Sets the number of a limit at run time, for one key or for all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._admin.limits import key_of, limits_at
from leveret._admin.names import STRICT
from leveret._admin.wording import first_of
from leveret._base.errors import NotFound, Unsupported
from leveret._options.limits import at_most, described_limits, gates_of
from leveret._tasks.spec import spec_of
from leveret._types.encoding import to_builtins

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from leveret._core import Client

RESET = object()
"""In place of a number. None is refused, because a caller may mean "no limit" by it."""
_AT_ONCE = 200
"""Keys whose jobs one transaction lets out."""
_NAMED = 20


def set_number(  # noqa: PLR0913, PLR0917 - what the user gives, and where
    client: Client, tasks: Iterable[Any], name: str, most: Any, key: object, which: Mapping[str, Any]
) -> bool:
    """Do what `App.set_limit` does, or `reset_limit` if `most` is RESET. Return False if there was nothing to reset."""
    if most is not RESET and not isinstance(most, int):
        raise TypeError(f'cannot set the limit "{name}" to {most!r}: give an int, or call reset_limit')
    most = None if most is RESET else most
    doing = f'cannot {"reset" if most is None else "set"} the limit "{name}"'
    if not client.abilities().keeps_gates:
        raise Unsupported(f"{doing}: {client.where()} has no SQL store; add ?results=postgresql://… to the URL")
    key_types = {
        gates_of(limit, spec.name): described_limits((limit,), spec.function)["limits"][0].get("type", "")
        for spec in map(spec_of, tasks)
        for limit in spec.policy.limits
    }
    try:
        if unknown := which.keys() - {"per", "cost", "until", "by"}:
            raise TypeError(f"there is no argument {min(unknown)}=; there are key=, per=, cost=, until= and by=")  # noqa: TRY301 - for the same first words
        per = at_most(1 if most is None else most, name=name, per=which.get("per"), until=which.get("until")).per
        limit = _chosen(client, key_types, name, {**which, "per": per} if per else which, has_key=key is not None)
        text = _core.limit_key(msgspec.json.encode(key, enc_hook=to_builtins).decode(), key_types.get(limit, ""))
    except (TypeError, ValueError, NotFound) as error:
        kind = next(each for each in (NotFound, TypeError, ValueError) if each in type(error).__mro__)
        raise kind(f"{doing}: {str(error).removeprefix('cannot make a limit: ')}") from None
    own = None if key is None else text
    changes = bool(most or client.read_numbers(limit, [own])[0])
    client.keep_number(limit, own, most)
    if key is not None:
        client.apply_numbers([_core.gate_of_key(limit, text)])
    after = ""
    while key is None and (gates := client.read_gates(prefix=limit, after=after, limit=_AT_ONCE, choice="waiting")):
        client.apply_numbers([gate.name for gate in gates])
        after = gates[-1].name
    return changes


def _chosen(client: Client, declared: Iterable[str], name: str, which: Mapping[str, Any], *, has_key: bool) -> str:
    """Return what the gates of the limit begin with. The app comes first, because the store also has former limits."""

    def fits(limit: str) -> bool:
        own = _settings(limit)
        same = all(own[each] == value or (own[each] == "*" and value) for each, value in which.items())
        return key_of(limit).info.name == name and same and bool(own["by"] or not has_key)

    known = set(declared)
    if not any(map(fits, known)):
        known.update(limits_at(client, None, [_core.GateKind.LIMIT]))
        known.update(map(_core.limit_of_numbers, limits_at(client, None, [_core.GateKind.NUMBERS])))
    if len(found := list(filter(fits, known))) == 1:
        return found[0]
    named = [_settings(each) for each in sorted(found or known) if key_of(each).info.name == name]
    if not named and name.endswith(STRICT):
        raise ValueError("jobs in strict order always run one at a time for each key; give them more keys")
    if not named:
        names = first_of(sorted({key_of(each).info.name for each in known}), _NAMED) or "none"
        raise NotFound(f"no task of the app has it, and no job uses it; the known limits are: {names}")
    if has_key and not any(each["by"] for each in named):
        raise ValueError("it has one number for all jobs; leave out the key")
    options = " or ".join(f"({', '.join(f'{word}={value!r}' for word, value in each.items())})" for each in named)
    raise ValueError(f"{'several limits have' if found else 'no such limit has'} this name; choose from {options}")


def _settings(limit: str) -> dict[str, Any]:
    key = key_of(limit)
    return {"per": key.info.per, "cost": key.cost, "until": key.until, "by": key.info.by}
