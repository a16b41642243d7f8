"""`leveret recover`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from leveret.cli import _common

if TYPE_CHECKING:
    from leveret._structs import Recovered

_SHOWN = 10


@click.command("recover", epilog="Example: leveret recover leveret.db --to saved.db")
@click.argument("file", metavar="FILE", type=_common.SqliteFile())
@click.option(
    "--to", "new", metavar="NEW", type=click.Path(path_type=Path), help="The new file. Default: FILE-recovered."
)
@_common.as_json
def command(file: Path, new: Path | None, as_json: bool) -> int:
    """Save jobs and results of the damaged SQLite file FILE into a new file. FILE stays as it is.

    Stop all programs that use FILE first. The exit code is 1 if something could not be read.
    """
    from leveret import _core

    new = new or file.with_stem(f"{file.stem}-recovered")
    with _common.Progress(shown=not as_json) as bars:
        saved = _core.recover_sqlite(str(file), str(new), bars.report("reading"))
    if as_json:
        _common.emit({"file": str(file), "to": str(new), **saved})
    else:
        show(new, saved)
    return 1 if saved["damage"] or saved["lost"] else 0


def show(new: Path, saved: Recovered) -> None:
    """Print what was saved and what was not."""
    rows = [
        ["messages that are queued", saved["waiting"]],
        ["  that were running", saved["running"]],
        ["  whose place in the queue is lost", saved["unplaced"]],
        ["messages that are scheduled", saved["delayed"]],
        ["jobs in all these messages", saved["jobs"]],
        ["dead jobs", saved["dead"]],
        ["stored results", saved["results"]],
    ]
    _common.print_table([str(new), "saved"], rows)
    for sentence in saved["damage"]:
        print(f"damaged: {sentence}")
    if saved["unreadable_pages"]:
        print(f"{saved['unreadable_pages']:,} of {saved['pages']:,} pages could not be read")
    if saved["lost_rows"]:
        print(f"{saved['lost_rows']:,} rows could not be read")
    if saved["lost"]:
        print(f"{len(saved['lost']):,} messages could not be read (--json lists all):")
        for one in saved["lost"][:_SHOWN]:
            print(_common.plain(f"  {one['queue'] or 'unknown queue'}: {one['id'] or 'unknown id'}"))
