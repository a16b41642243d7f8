"""Sets the number of a limit at run time, for one key or for all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from leveret import _core
from leveret._admin.limits.keys import KeyType, key_text, key_type
from leveret._admin.limits.listing import key_of, limits_at
from leveret._admin.wording import first_of
from leveret._base.errors import NotFound, Unsupported
from leveret._base.queue_names import STRICT
from leveret._options.limits import at_most, gates_of
from leveret._tasks.spec import spec_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from leveret._core import Client

RESET = object()
"""In place of a number. None is refused, because a caller may mean "no limit" by it."""
_AT_ONCE = 200
"""Keys whose jobs one transaction lets out."""
_NAMED = 20


class Change(NamedTuple):
    """What `set_numbers` has done for one key."""

    has_effect: bool
    """False if there was nothing to reset."""
    is_doubtful: bool
    """Whether neither the app nor a job shows that the key is possible."""


def set_numbers(  # noqa: PLR0913, PLR0917 - what the user gives, and where
    client: Client,
    tasks: Iterable[Any],
    name: str,
    most: Any,
    keys: Sequence[object],
    which: Mapping[str, Any],
    *,
    as_shown: bool = False,
) -> list[Change]:
    """Do what `App.set_limit` does for each key, or `reset_limit` if `most` is RESET. A wrong key stops all of them.

    With `as_shown`, a key may also have the escaped form of lists, unless the broker knows it as a value.
    """
    if most is not RESET and not isinstance(most, int):
        raise TypeError(f'cannot set the limit "{name}" to {most!r}: give an int, or call reset_limit')
    most = None if most is RESET else most
    doing = f'cannot {"reset" if most is None else "set"} the limit "{name}"'
    if not client.abilities().keeps_gates:
        raise Unsupported(f"{doing}: {client.where()} has no SQL store; add ?results=postgresql://… to the URL")
    key_types: dict[str, list[KeyType]] = {}
    for spec in map(spec_of, tasks):
        for each in spec.policy.limits:
            key_types.setdefault(gates_of(each, spec.name), []).append(key_type(each, spec.function))
    try:
        if unknown := which.keys() - {"per", "cost", "until", "by"}:
            raise TypeError(f"there is no argument {min(unknown)}=; there are key=, per=, cost=, until= and by=")  # noqa: TRY301 - for the same first words
        per = at_most(1 if most is None else most, name=name, per=which.get("per"), until=which.get("until")).per
        has_key = any(key is not None for key in keys)
        limit = _chosen(client, key_types, name, {**which, "per": per} if per else which, has_key=has_key)
        stored = _StoredLimit(client, limit, key_types.get(limit, []))
        texts = [None if key is None else stored.text_of(key, as_shown=as_shown, resets=most is None) for key in keys]
    except (TypeError, ValueError, NotFound) as error:
        kind = next(each for each in (NotFound, TypeError, ValueError) if each in type(error).__mro__)
        raise kind(f"{doing}: {str(error).removeprefix('cannot make a limit: ')}") from None
    return [stored.change(text, most) for text in texts]


class _StoredLimit(NamedTuple):
    client: Client
    limit: str
    types: list[KeyType]
    """Of the app's tasks with this limit."""

    def text_of(self, key: object, *, as_shown: bool, resets: bool) -> str:
        """Return the text of a key. Raises ValueError if a number is to be set that no job can meet."""
        text, misfit = key_text(key, self.types)
        if as_shown and isinstance(key, str) and key != text:
            text = next((each for each in (text, key) if self._has_number(each) or self._is_used(each)), text)
        if misfit and not resets and not self._is_used(text):  # a task of another app may share the limit
            raise ValueError(f"no job can have the key {key!r}: {misfit}; give a value of the task's parameter")
        return text

    def change(self, text: str | None, most: int | None) -> Change:
        """Store the number of a key or of all, and let out the jobs that it allows."""
        client, limit = self.client, self.limit
        is_doubtful = most is not None and text is not None and not self.types and not self._is_used(text)
        has_effect = most is not None or self._has_number(text)
        client.keep_number(limit, text, most)
        if text is not None:
            client.apply_numbers([_core.gate_of_key(limit, text)])
        after = ""
        while text is None and (
            gates := client.read_gates(prefix=limit, after=after, limit=_AT_ONCE, choice="waiting")
        ):
            client.apply_numbers([gate.name for gate in gates])
            after = gates[-1].name
        return Change(has_effect, is_doubtful)

    def _has_number(self, text: str | None) -> bool:
        return bool(self.client.read_numbers(self.limit, [text])[0])

    def _is_used(self, text: str) -> bool:
        return bool(self.client.read_gates([_core.gate_of_key(self.limit, text)]))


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
