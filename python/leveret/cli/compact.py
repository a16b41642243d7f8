"""`leveret compact`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from leveret.cli import _common

if TYPE_CHECKING:
    from pathlib import Path


@click.command("compact", epilog="Example: leveret compact leveret.db")
@click.argument("file", metavar="FILE", type=_common.SqliteFile())
@_common.as_json
def command(file: Path, as_json: bool) -> None:
    """Return the free space in the SQLite file FILE to the disk.

    Programs may use the file. Sends and workers wait while its content is rewritten.
    """
    from leveret import _core

    before = file.stat().st_size
    with _common.Progress(shown=not as_json) as bars:
        bars.report("compacting")
        _core.compact_sqlite(str(file))
    size = file.stat().st_size
    facts = {"file": str(file), "bytes_before": before, "bytes": size}
    text = f"{file}: {size / 1e6:.1f} MB, was {before / 1e6:.1f} MB"
    _common.print_result(facts, text, as_json=as_json)
