"""`leveret backup`."""

from pathlib import Path

import click

from leveret.cli import _common


@click.command("backup", epilog="Example: leveret backup leveret.db /var/backups/leveret-monday.db")
@click.argument("file", metavar="FILE", type=_common.SqliteFile())
@click.argument("new", metavar="NEW", type=click.Path(path_type=Path))
@_common.as_json
def command(file: Path, new: Path, as_json: bool) -> None:
    """Copy the SQLite file FILE to the new file NEW while programs use it.

    Jobs that were running wait in the copy. To return to it, stop all programs that use FILE, delete FILE, FILE-wal,
    FILE-shm and FILE-bell, and put NEW in their place.
    """
    from leveret import _core

    with _common.Progress(shown=not as_json) as bars:
        _core.back_up_sqlite(str(file), str(new), bars.report("copying"))
    size = new.stat().st_size
    _common.print_result(
        {"file": str(file), "to": str(new), "bytes": size}, f"{new}: {size / 1e6:.1f} MB", as_json=as_json
    )
