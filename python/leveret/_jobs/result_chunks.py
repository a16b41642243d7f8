"""Parsing results. `contracts/README.md` describes their format: lines of JSON, each for one or more jobs."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._types.decoding import decode_hook
from leveret._types.packed import has_packed

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._types.shapes import Shape


REPLAYED = "replayed"
"""The word in a line that cancels a job's earlier outcome. It is not a state of jobs."""
ERASED = "erased"
"""The word in a line that has taken the place of a job's outcome."""
_PASSING = ("dead", REPLAYED, ERASED)
"""States that a later outcome replaces, because a dead job can be replayed."""

_log = logging.getLogger("leveret.results")

_MOST_LINES = 1_048_576
"""The most jobs of a message. Outcomes of later lines are ignored."""


class Row[T](msgspec.Struct, gc=False):
    """One line of a chunk."""

    line: int
    """Counts from 1."""
    result: T | msgspec.UnsetType = msgspec.UNSET
    count: int = 1
    """How many lines have this outcome, starting with `line`."""
    results: list[T] | None = None
    """The results of this line and the following ones. Callers never get such a row."""
    value_type: Any = None
    """The Python type of the result if JSON does not have it. `contracts/README.md` describes the format."""
    state: str = "succeeded"
    reason: str = ""
    error: str = ""
    attempts: int = 0


_ROW: Any = Row
"""`Row` for subscripts that type checkers cannot know."""
_RAW = msgspec.json.Decoder(Row[msgspec.Raw])
_PLAIN = msgspec.json.Decoder(Row[Any])
_TYPED = b'"value_type"'


class ChunkReader:
    """Parses results of one type. Thread-safe."""

    def __init__(self, returns: Any) -> None:
        """Create it for a return annotation. If msgspec cannot read the annotation, results stay plain JSON."""
        self._returns = returns
        self._shape: Shape | None = None
        try:
            self._decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(_ROW[returns], dec_hook=decode_hook)
        except Exception:  # noqa: BLE001 - as above
            self._returns = Any
            self._decoder = _PLAIN

    def read(self, chunk: bytes, jobs: int, outcomes: dict[int, Row[Any]], *, replays: bool = False) -> None:
        """Add the outcomes of a message's jobs by their lines; those that are known stay, unless they are `dead`.

        Args:
            chunk: Lines of a program that may have written anything: invalid lines are left out and logged.
            jobs: How many jobs the message has; further lines are ignored.
            outcomes: The dict to add to. A `result` that is a `msgspec.Raw` is not of the type that was asked for.
            replays: Note dead jobs that were put back into their queue as `replayed`, and erased jobs. Only for chunks
                in the order in which they were stored: a store has them so, while what is pushed may come twice.
        """
        # This runs for each job, so it is written without function calls.
        for row in self._rows(chunk):
            if row.results is not None:
                for line, result in enumerate(row.results, row.line):
                    one = Row(line, result)
                    known = outcomes.setdefault(line, one)
                    if known is not one and known.state in _PASSING:
                        outcomes[line] = one
            elif replays and row.state in {REPLAYED, ERASED}:
                outcomes[row.line] = row
            elif row.result is not msgspec.UNSET or row.state != "succeeded":
                for line in range(max(row.line, 1), min(row.line + row.count, jobs + 1, _MOST_LINES + 1)):
                    known = outcomes.setdefault(line, row)
                    if known is not row and known.state in _PASSING:
                        outcomes[line] = row
            else:
                _log.warning(
                    "ignored an empty result for line %d; the program that wrote it must send a result or a state",
                    row.line,
                )

    def parser(self, text: bytes, start: int) -> Callable[[], Row[Any]]:
        """Return the quickest way to parse a line again, which is the end of `text` and has the right type."""
        if _TYPED in text or has_packed(text):
            return lambda: self._rows(text[start:])[0]
        return partial(self._decoder.decode, memoryview(text)[start:])

    def _rows(self, chunk: bytes) -> list[Row[Any]]:
        if _TYPED not in chunk and not has_packed(chunk):
            try:
                return self._decoder.decode_lines(chunk)
            except Exception:  # noqa: BLE001, S110 - a type's own code may raise anything; only its job must fail
                pass
        return [row for text in chunk.split(b"\n") if text and (row := self._row(text)) is not None]

    def _restored(self, text: bytes) -> Row[Any] | None:
        """Return the row of a result that has a type with it, with the value that the handler returned."""
        from leveret._types.shapes import shape_of
        from leveret._types.type_tags import restore

        row = _PLAIN.decode(text)
        if row.value_type is None:
            return None
        self._shape = self._shape or shape_of(self._returns)
        row.result = restore(row.result, row.value_type, self._shape)
        return row

    def _unpacked(self, text: bytes) -> Row[Any]:
        from leveret._types.type_tags import read_packed

        row: Any = _RAW.decode(text)
        row.result = read_packed(bytes(row.result), msgspec.json.Decoder(self._returns, dec_hook=decode_hook).decode)
        return cast("Row[Any]", row)

    def _row(self, text: bytes) -> Row[Any] | None:
        with suppress(Exception):  # another program may have written anything; then only the JSON counts
            if _TYPED in text and (row := self._restored(text)) is not None:
                return row
        with suppress(Exception):
            return self._unpacked(text) if has_packed(text) else cast("Row[Any]", self._decoder.decode(text))
        try:
            return _RAW.decode(text)
        except Exception as error:  # noqa: BLE001 - RecursionError, too
            _log.warning(
                "ignored a result that cannot be parsed: %s: %r; correct the program that wrote it", error, text[:200]
            )
            return None
