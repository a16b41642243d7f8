"""Hides passwords in this program's arguments from other users of the machine, and from its errors."""

from __future__ import annotations

import ctypes
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

# Also in a url that is a parameter of another one, with its signs as they are or percent-encoded.
_PASSWORD = re.compile(
    rb"((?::|%3a)(?:/|%2f){2}(?:(?!%40|%2f)[^/@\0])*?(?::|%3a))(?!%2f)([^/@\0]+)(?=@|%40)", re.IGNORECASE
)
# PostgreSQL's ?password= and ?sslpassword=, and ?oauth_client_secret=.
_PARAMETER = re.compile(rb"((?:[?&]|%3f|%26)\w*(?:password|secret)(?:=|%3d))([^&\0]+)", re.IGNORECASE)


def _passwords(text: bytes) -> Iterator[re.Match[bytes]]:
    """Yield matches whose second group is a password, and whose first is the text before it."""
    yield from _PASSWORD.finditer(text)
    yield from _PARAMETER.finditer(text)


def without_passwords(text: str, arguments: Iterable[str]) -> str:
    """Return a text without the passwords of the arguments that it repeats."""
    for found in _passwords(os.fsencode("\0".join(arguments))):
        # Without "://", because a path has only one slash there.
        before, password = os.fsdecode(found[1]).removeprefix("://"), os.fsdecode(found[2])
        for written in (password, repr(password)[1:-1]):
            text = text.replace(before + written, f"{before}***")
    return text


def hide_passwords() -> None:
    """Overwrite the passwords of URLs in this process's argument memory, which `ps` reads.

    Failures are ignored. The passwords are visible until this function has run.
    """
    with suppress(OSError, ValueError, IndexError):
        # The fields of /proc/PID/stat behind the name, which may hold anything; see proc(5): arg_start is the 48th.
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = int(fields[45]), int(fields[46])
        if not 0 < start < end:
            return
        shown = Path("/proc/self/cmdline").read_bytes()[: end - start]
        for found in _passwords(shown):
            ctypes.memset(start + found.start(2), ord("*"), len(found[2]))
