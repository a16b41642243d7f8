"""The place of a timeout in the program, by which later runs know it."""

from __future__ import annotations

import inspect
import zlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio
    from types import CodeType

__all__ = ["ANY_SITE", "Stack", "function_of", "may_be_same", "site_of", "stack_of"]

ANY_SITE = "0 0 0"
"""The call site of a timeout whose start was not seen."""
Stack = tuple[tuple["CodeType", int], ...]
"""The program's coroutines in a task, each with its line."""
_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


def stack_of(task: asyncio.Task[Any]) -> Stack:
    """Return where the caller's task is."""
    found: list[tuple[CodeType, int]] = []
    frame, first = inspect.currentframe(), getattr(task.get_coro(), "cr_frame", None)
    while frame is not None:
        code = frame.f_code
        if code.co_flags & _ASYNC and not str(frame.f_globals.get("__name__")).startswith(("asyncio.", "leveret.")):
            found.append((code, frame.f_lineno))
        frame = None if frame is first else frame.f_back
    return tuple(found)


def function_of(stack: Stack) -> int:
    """Return a checksum of the name of the program's outermost coroutine. 0 if a task has none."""
    names = (code.co_qualname for code, _ in reversed(stack) if "/anyio/" not in code.co_filename)
    return zlib.crc32(next(names, "").encode())


def site_of(stack: Stack) -> str:
    """Return three checksums: of the names of the functions, of their code, and of the lines in them."""
    names = [code.co_name for code, _ in stack]
    codes = [(zlib.crc32(code.co_code), zlib.crc32(code.co_linetable)) for code, _ in stack]
    lines = [line - code.co_firstlineno for code, line in stack]
    return " ".join(f"{zlib.crc32(ascii(each).encode()):x}" for each in (names, codes, lines))


def may_be_same(one: str, other: str) -> bool:
    """Compare two call sites. After a deployment has changed one of their functions, the lines say nothing."""
    mine, its = one.split(), other.split()
    return one == other or (mine[0] == its[0] and mine[1] != its[1])
