"""Reads the files of `leveret send --from`: one job in each line."""

from __future__ import annotations

import codecs
import os
import re
import shutil
import stat
import sys
import tempfile
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

import click

from leveret._base.config import encoding_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

_BLOCK = 1 << 20
_LONGEST_LINE = 64 << 20
_ODD_START = re.compile(rb"\n[^{]")


class Block(NamedTuple):
    """Jobs that follow each other in a file, checked as a worker will."""

    lines: bytes
    """Each ends with a line feed."""
    numbers: Sequence[int]
    """The number of each in the file, from 1."""


class JobFile:
    """A file of jobs that can be read several times. What is appended to it meanwhile is left out."""

    def __init__(self, source: str) -> None:
        """Open a file, or standard input for `-`. Raises ValueError."""
        self.source = source
        self._file = _opened(source)
        self._end = self._file.seek(0, os.SEEK_END)

    def close(self) -> None:
        """Close it."""
        self._file.close()

    def refusal(self, number: int, why: object) -> ValueError:
        """Return the error for a line that cannot be sent."""
        return ValueError(f"{self.source}: line {number}: {why}; nothing was sent")

    def blocks(self) -> Iterator[Block]:
        """Give the jobs from the first one on.

        Raises:
            ValueError: At the first line that a worker would refuse, or that has a member which no job has.
        """
        from leveret import _core
        from leveret._types.reference_codec import OPTIONAL

        fields = ["task", "retry_count", *OPTIONAL]
        file, before = self._file, 0
        file.seek(0)
        while (room := self._end - file.tell()) > 0:
            text = file.read(min(_BLOCK, room))
            if not text.endswith(b"\n"):
                text += file.readline(min(_LONGEST_LINE + 2, self._end - file.tell()))
                if not text.endswith(b"\n"):
                    text += b"\n"
            block = _without_empty_lines(text, before + 1)
            lines, good, unknown, refused = _core.job_lines(block.lines, fields)
            if refused is not None or unknown:
                why = _misspelt(unknown, fields) if refused is None else f"{refused[0]}: {refused[1]}"
                if before + good == 0 and block.lines.lstrip().startswith(b"["):
                    why += "; the file has an array, but must have one job in each line"
                elif before + good == 0 and not block.lines.lstrip().startswith(b"{"):
                    why += '; convert the file so that each line is a job in JSON: {"task": "add", "args": [2, 3]}'
                raise self.refusal(block.numbers[good], why)
            before += text.count(b"\n")
            if good:
                yield Block(lines, block.numbers)


def _without_empty_lines(text: bytes, first: int) -> Block:
    """Return the lines that have a job. Files that were joined have byte-order marks before some."""
    if text.startswith(b"{") and not _ODD_START.search(text):
        return Block(text, range(first, first + text.count(b"\n")))
    lines = (line.removeprefix(codecs.BOM_UTF8) for line in text.split(b"\n"))
    kept = {number: line + b"\n" for number, line in enumerate(lines, first) if line.strip()}
    return Block(b"".join(kept.values()), list(kept))


def _opened(source: str) -> IO[bytes]:
    """Open the source at its first line.

    A file is read as it is; standard input, pipes and what is in UTF-16 by way of a temporary file.
    """
    if source == "-":
        if sys.stdin.isatty():
            print("leveret send: type one job in each line, and press Ctrl-D at the end", file=sys.stderr)
        given: IO[bytes] = sys.stdin.buffer
    else:
        path = Path(source).expanduser()
        try:
            given = path.open("rb")
        except OSError as error:
            raise ValueError(f"cannot read {source}: {error.strerror}") from None
    file = given
    if source == "-" or not stat.S_ISREG(os.fstat(given.fileno()).st_mode):
        file = _spooled(lambda spool: shutil.copyfileobj(given, spool, _BLOCK))
    encoding = encoding_of(file.read(4))
    file.seek(0)
    if encoding == "utf-8":
        return file
    text = codecs.getreader(encoding)(file)
    try:
        return _spooled(lambda spool: spool.writelines(block.encode() for block in iter(lambda: text.read(_BLOCK), "")))
    except UnicodeError as error:
        raise ValueError(f"cannot read {source} as {encoding}: {error}; save it as UTF-8") from None


def _spooled(write: Callable[[IO[bytes]], object]) -> IO[bytes]:
    """Return a temporary file with what `write` puts into it, at its beginning."""
    spool = tempfile.TemporaryFile()  # noqa: SIM115 - the caller's
    write(spool)
    spool.seek(0)
    return spool


def _misspelt(unknown: list[str], fields: list[str]) -> str:
    """Name the unknown members of a line, and what to write instead."""
    from difflib import get_close_matches

    parameters = click.get_current_context().command.params
    options = {each.name for each in parameters} - {"source", "target", "task", "arguments", "wait", "as_json"}
    said: list[str] = []
    for name in unknown:
        if name == "task":
            said.append('the job has no "task"')
            continue
        near = get_close_matches(name.lower(), fields, 1)
        remedy = f'; did you mean "{near[0]}"?' if near else ""
        if name in options:
            remedy = f": use --{name.replace('_', '-')} for all jobs of the file"
        said.append(f'unknown member "{name}"{remedy}')
    return "; ".join(said)
