"""Duplicate prevention: the idempotency keys of jobs, and how long each is reserved."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple, cast

from leveret._options.options import checked

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import timedelta

    from leveret._core import LineWriter
    from leveret._options.keys import KeyOf
    from leveret._options.options import UniqueUntil

__all__ = ["Claim", "Once"]

type Claim = tuple[str, int, int]
"""The key as the broker stores it, what releases it, and the window in ms.

0 is the window, 1 the start, and 2 the end. 3 is the start, for a job that replaces the one that has the key.
"""

_DAY_MS = 86_400_000
_MOST_KEY_BYTES = 255
_SETS = (set, frozenset)
_ARRAYS = (list, tuple, *_SETS)
_UNTIL = {None: 0, "start": 1, "end": 2}
_REPLACES = 3


class Once(NamedTuple):
    """Which jobs of a task are duplicates, and for how long."""

    key: KeyOf | None = None
    """Returns the key of a job. None makes it from the arguments."""
    until: UniqueUntil | None = None
    window_ms: int = _DAY_MS
    constant: bool = False
    """Whether all jobs have the same key, because it was given in `options`."""
    replace: bool = False

    @property
    def claims(self) -> bool:
        """Whether jobs reserve a key."""
        return self.key is not None or self.until is not None

    def changed(
        self,
        key: str | int | None,
        window: float | timedelta | None,
        until: str | None,
        replace: bool | None = None,  # noqa: FBT001 - as the others
    ) -> Once:
        """Return these settings with the arguments that are not None. Raises TypeError or ValueError for wrong ones."""
        given = {"idempotency_key": key, "idempotency_window": window, "unique_until": until, "replace": replace}
        fields = checked(given)
        return self._replace(**fields, constant=self.constant or key is not None)

    def claim(
        self,
        task: str,
        function: Callable[..., Any] | None,
        writer: LineWriter,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Claim:
        """Return the key that a job reserves. `function` is None if only the task's name is known. Raises as `send`."""
        if self.key is None:
            return self._claim(task, "=" + _digest(_given(function, writer, args, kwargs)))
        return self._claim(task, ":" + self.key(args, kwargs))

    def claim_of_line(self, task: str, line: bytes) -> Claim:
        """Return the key that a job reserves, given as JSON. Raises ValueError if the key is too long."""
        return self._claim(task, "=" + _digest(_arguments(line)) if self.key is None else ":" + self.key((), {}))

    def _claim(self, task: str, text: str) -> Claim:
        """Return the claim. `text` is `:` and a key, or `=` and a digest of the arguments."""
        size = len(text.encode()) - 1
        if size > _MOST_KEY_BYTES:
            raise ValueError(
                f'cannot send "{task}": its idempotency key has {size} bytes, at most {_MOST_KEY_BYTES} are allowed; '
                "use a hash of it"
            )
        return f"{len(task.encode())}:{task}{text}", _REPLACES if self.replace else _UNTIL[self.until], self.window_ms


def _given(
    function: Callable[..., Any] | None, writer: LineWriter, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> list[Any]:
    """Return the arguments of a job as JSON, in the same form whether they were given by name or by position."""
    line = writer.line(args, kwargs)  # the signature reports invalid arguments
    if function is not None:
        from leveret._types.annotations import signature_of

        try:
            bound = signature_of(function).bind(*args, **kwargs)
        except TypeError:  # a decorator supplies or takes some
            return _given(None, writer, args, kwargs)
        bound.apply_defaults()
        args, kwargs = bound.args, bound.kwargs
        line = writer.line(args, kwargs)
    return cast("list[Any]", _settled(_arguments(line), [args, kwargs]))


def _arguments(line: bytes) -> list[Any]:
    import json  # not at the top, like hashlib: `import leveret` imports this module

    job = json.loads(line)
    return [job.get("args", []), job.get("kwargs", {})]


def _settled(form: Any, value: Any) -> Any:
    """Return `form`, the JSON of `value`, with sorted sets, because each process orders their elements differently."""
    if issubclass(type(form), dict):
        parts = _parts(cast("dict[str, Any]", form), value)
        return {key: _settled(each, part) for (key, each), part in zip(form.items(), parts, strict=True)}
    if issubclass(type(form), list) and issubclass(type(value), _ARRAYS) and len(form) == len(value):
        settled = [_settled(*pair) for pair in zip(form, value, strict=True)]
        return sorted(settled, key=_text) if issubclass(type(value), _SETS) else settled
    return form


def _parts(form: dict[str, Any], value: Any) -> list[Any]:
    """Return the Python values from which the members of a JSON object were made."""
    kind = cast("type[object]", type(value))
    if issubclass(kind, dict) and len(form) == len(value):
        return list(value.values())  # in the same order, whatever became of the keys
    renamed = getattr(value, "__struct_encode_fields__", ()), getattr(value, "__struct_fields__", ())
    names: dict[str, str] = dict(zip(*renamed, strict=True))
    return [getattr(value, names.get(key, key), None) for key in form]


def _text(value: Any) -> str:
    """Return a value as JSON with sorted keys."""
    import json

    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def _digest(arguments: list[Any]) -> str:
    import hashlib

    return hashlib.sha256(_text(arguments).encode()).hexdigest()
