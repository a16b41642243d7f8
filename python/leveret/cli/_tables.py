"""Prints tables, and rows as paragraphs where a terminal is too narrow for columns."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING

from rich import box
from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

if TYPE_CHECKING:
    from collections.abc import Sequence

_IDS = {"id", "job"}
"""The columns that stay whole, to be copied."""
_NUMBER = re.compile(r"~?[\d.,]+|-")
_GAP = 3
_NARROWEST = 24
"""A column of text that is narrower than this breaks too many words."""
_PIPE_WIDTH = 200
_INDENT = "    "


def print_rows(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print rows on standard output, with numbers to the right."""
    console = Console(width=None if sys.stdout.isatty() else _PIPE_WIDTH, highlight=False)
    if sys.stdout.isatty() and _least_width(header, rows) > console.width:
        for row in rows:
            console.print(_paragraph(header, row, console.width))
        return
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    for i, name in enumerate(header):
        right = bool(rows) and all(_NUMBER.fullmatch(row[i]) for row in rows)
        table.add_column(name, justify="right" if right else "left", overflow="fold", no_wrap=name in _IDS)
    for row in rows:
        table.add_row(*map(Text, row))
    console.print(table)


def _least_width(header: Sequence[str], rows: Sequence[Sequence[str]]) -> int:
    """Return the width from which columns can be read. Headings may break between words."""
    total = _GAP * len(header) - 1
    for i, name in enumerate(header):
        longest = max((cell_len(row[i]) for row in rows), default=0)
        total += max([longest if name in _IDS else min(longest, _NARROWEST), *map(len, name.split())])
    return total


def _paragraph(header: Sequence[str], row: Sequence[str], width: int) -> Text:
    """Return a row's values after their headings. A line breaks between two values, if that keeps one whole."""
    lines: list[Text] = []
    for name, cell in zip(header, row, strict=True):
        if cell in {"", "-"}:
            continue
        field = Text.assemble((f"{name}: ", "dim"), cell)
        if lines and lines[-1].cell_len + 2 + field.cell_len <= width:
            lines[-1].append("  ").append(field)
        else:
            lines.append(Text(_INDENT if lines else "").append(field))
    return Text("\n").join(lines)
