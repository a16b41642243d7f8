"""How failed attempts are described in records: the exception, its causes and their tracebacks, cut to fit."""

from __future__ import annotations

import traceback
from itertools import islice
from typing import TYPE_CHECKING, Any

from leveret._base.errors import NOTES

if TYPE_CHECKING:
    from collections.abc import Iterator

LONGEST_TEXT = 4000
"""The most bytes of a failure's text. A record has a little more room, for what the host adds."""
LONGEST_MESSAGE = 900
"""The most bytes of an exception's own text, so that the traceback also fits into an entry of `errors` (1 KiB)."""

_MOST_CAUSES = 5
"""How many causes of an exception are described."""
_LONGEST_CAUSE = 200
"""The most bytes of the text of each cause."""
_LONGEST_NOTES = 1000


def because(error: BaseException) -> str:
    """Return an exception's text, followed by that of its cause, or of the exception in whose handler it was raised."""
    cause = next(_behind(error), None)
    return str(error) if cause is None else f"{error}: {headline(cause)}"


def text_of(error: BaseException, note: str = "") -> str:
    """Return `Type: message`, the traceback, the same for each cause, and the notes, cut to fit into a record."""
    text = cut(headline(error), LONGEST_MESSAGE)
    if error.__traceback__ is None:
        return text
    parts = [("Traceback (most recent call last):", error)]
    parts += [
        (f"Caused by {cut(headline(each), _LONGEST_CAUSE)}", each) for each in islice(_behind(error), _MOST_CAUSES)
    ]
    notes = _notes(error, note)
    for left, (title, each) in zip(range(len(parts), 0, -1), parts, strict=True):
        text += f"\n\n{title}"
        text += inner_frames(traceback.format_tb(each.__traceback__), (LONGEST_TEXT - _size(text + notes)) // left)
    return text + notes


def _notes(error: BaseException, last: str) -> str:
    """Return the end of an exception's notes under their title. Empty if it has none."""
    notes: Any = vars(error).get("__notes__")
    notes = [*(notes if issubclass(type(notes), list) else ()), *filter(None, [last])]
    if not notes:
        return ""
    data = "\n".join(note for note in notes if isinstance(note, str)).encode("utf-8", "backslashreplace")
    return NOTES + data[-_LONGEST_NOTES:].decode("utf-8", "ignore")


def headline(error: BaseException) -> str:
    """Return `Type: message`. For an exception group, add those of its exceptions."""
    kind = type(error)
    name = (
        kind.__qualname__ if kind.__module__ in {"builtins", "__main__"} else f"{kind.__module__}.{kind.__qualname__}"
    )
    try:
        message = str(error)
    except Exception as wrong:  # noqa: BLE001 - its __str__ is the user's
        message = f"(its text can't be made: {type(wrong).__name__})"
    if within := _within(error)[:_MOST_CAUSES]:
        message += ": " + "; ".join(headline(each) for each in within)
    return f"{name}: {message}" if message else name


def _within(error: Any) -> tuple[BaseException, ...]:
    """Return the exceptions of a group, or none for other exceptions."""
    return error.exceptions if issubclass(type(error), BaseExceptionGroup) else ()


def _behind(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions of a group, then the cause or context of `error`, each followed by its own."""
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    for each in (*_within(error), cause):
        if each is not None:
            yield each
            yield from _behind(each)


def inner_frames(formatted: list[str], room: int) -> str:
    """Return the frames of a traceback in about `room` bytes. The outer frames are left out first."""
    frames = [f"\n{frame.rstrip()}" for frame in formatted]
    kept: list[str] = []
    for frame in reversed(frames):
        room -= _size(frame)
        if room < 0:
            kept.append(f"\n  ... {len(frames) - len(kept)} more frames outside")
            break
        kept.append(frame)
    return "".join(reversed(kept))


def _size(text: str) -> int:
    return len(text.encode("utf-8", "replace"))


def cut(text: str, size: int) -> str:
    """Return `text` in at most about `size` bytes."""
    data = text.encode("utf-8", "backslashreplace")
    return data.decode() if len(data) <= size else data[:size].decode("utf-8", "ignore") + "…"
