"""The place of a timeout in the program, by which later runs know it."""

from __future__ import annotations

import asyncio
import inspect
import zlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from types import CodeType

__all__ = ["ANY_SITE", "Stack", "function_of", "has_names", "may_be_same", "site_of", "sleeping_stack", "stack_of"]

ANY_SITE = "0 0 0"
"""The call site of a timeout whose start was not seen."""
Stack = tuple[tuple["CodeType", int], ...]
"""The program's coroutines in a task, each with its line."""
_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
_SLEEP = getattr(asyncio.sleep, "__code__", None)  # a test may have put a mock in its place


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


def sleeping_stack(task: asyncio.Task[Any]) -> Stack:
    """Return where a suspended task is, if the program has called `asyncio.sleep` there. Otherwise nothing."""
    found: list[tuple[CodeType, int]] = []
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        if frame.f_code is _SLEEP:
            return tuple(reversed(found))
        if str(frame.f_globals.get("__name__")).startswith("leveret."):
            break
        found.append((frame.f_code, frame.f_lineno))
        coroutine = coroutine.cr_await
    return ()


def function_of(stack: Stack) -> int:
    """Return a checksum of the name of the program's outermost coroutine. 0 if a task has none."""
    names = (code.co_qualname for code, _ in reversed(stack) if "/anyio/" not in code.co_filename)
    return zlib.crc32(next(names, "").encode())


def has_names(stack: Stack, *names: str) -> bool:
    """Return whether the program's functions in a stack use all of some attributes or global names."""
    return {*names} <= {name for code, _ in stack if "/anyio/" not in code.co_filename for name in code.co_names}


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
