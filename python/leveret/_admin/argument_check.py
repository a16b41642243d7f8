"""Tells whether a worker would accept a job's arguments, by the rules of `bindings/arguments.cpp`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret._types.decoding import mismatch
from leveret._types.type_tags import read, read_packed

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    import msgspec

    from leveret._types.arguments import JobLine, Parameter


class ArgumentCheck:
    """The check for one task."""

    def __init__(self, parameters: Sequence[Parameter]) -> None:
        """Create it for what `parameters_of` returns."""
        self._places = [each for each in parameters if each[0] in {"positional_only", "positional"}]
        self._names = {each[1]: each for each in parameters if each[0] in {"positional", "keyword_only"}}
        self._more = {each[0]: each for each in parameters if each[0].startswith("var_")}
        self._required = [
            name for kind, name, _, _, is_required in parameters if is_required and kind not in self._more
        ]

    def faults(self, line: JobLine) -> Iterator[tuple[str, str]]:
        """Yield the name of each argument that is wrong, and what is wrong with it."""
        args, types = line.args or [], line.value_types or {}
        given = {each[1] for each in self._places[: len(args)]}
        for place, data in enumerate(args):
            parameter = self._places[place] if place < len(self._places) else self._more.get("var_positional")
            if parameter is None:
                yield "", f"the task takes at most {len(self._places)} positional arguments, not {len(args)}"
            elif why := _misfit(parameter, data, types.get("args", {}).get(str(place))):
                yield parameter[1], why
        for name, data in (line.kwargs or {}).items():
            if name in self._names:
                if name in given:
                    yield name, f"{name} is given twice, by position and by name"
                given.add(name)
            if (parameter := self._names.get(name, self._more.get("var_keyword"))) is None:
                yield name, f"the task has no parameter {name}"
            elif why := _misfit(parameter, data, types.get("kwargs", {}).get(name)):
                yield parameter[1], why
        yield from ((name, f"{name} is missing, and has no default") for name in self._required if name not in given)


def _misfit(parameter: Parameter, data: msgspec.Raw, kind: Any) -> str:
    _, name, _, decode, _ = parameter
    try:
        read_packed(bytes(data), decode) if kind is None else read(bytes(data), kind, decode)
    except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
        path, text = mismatch(error)
        return f"{name}{path}: {text}"
    return ""
