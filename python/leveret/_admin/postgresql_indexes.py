"""Builds the indexes that large tables lack, while jobs run: see `src/transports/postgresql/sql/indexes.sql`."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.postgresql import MISSING, Database
from leveret._base.errors import Error

if TYPE_CHECKING:
    from collections.abc import Callable

_PAUSE = 1.0
"""Seconds between two looks at a build."""
_DEADLOCK = "40P01"
_RACES = (_DEADLOCK, "42P07", *MISSING)
"""The SQLSTATEs that two setups at the same time can give each other. The second one is for an existing index."""
_MOST_RACES = 10

_PROGRESS = """
SELECT phase, 100 * blocks_done / nullif(blocks_total, 0) AS percent, current_locker_pid AS pid,
  (SELECT application_name FROM pg_stat_activity WHERE pid = current_locker_pid) AS program
FROM pg_stat_progress_create_index WHERE datname = current_database() AND relid = $1::oid"""


class MissingIndex(NamedTuple):
    """An index that is missing or invalid."""

    name: str
    of_table: str
    """The table's oid."""
    commands: list[str]


def missing_indexes(db: Database) -> list[MissingIndex]:
    """Ask the schema, which must have the functions of this release."""
    query = f'SELECT name, of_table::text, commands FROM "{db.schema}".missing_indexes()'  # noqa: S608 - a checked name
    return [MissingIndex(**row) for row in db.rows(query)]


def build_indexes(db: Database, report: Callable[[str], object]) -> None:
    """Build all missing indexes, and report each change of their progress. It may be interrupted at any time."""
    last = ""

    def show(index: MissingIndex, progress: str) -> None:
        nonlocal last
        if progress and (line := f"building the index {index.name}: {progress}") != last:
            report(last := line)

    races = 0
    while missing := missing_indexes(db):
        index = missing[0]
        # The server goes on with the build of a setup that was interrupted.
        if progress := _progress(db, index):
            show(index, f"another build is running; {progress}")
            time.sleep(_PAUSE)
            continue
        if index not in missing_indexes(db):  # such a build has just ended
            continue
        show(index, "jobs keep running")
        db.close()  # the role may have only one connection
        built = _start(db.url, index.commands[0])
        while not wait([built], _PAUSE).done:
            with suppress(Error):
                show(index, _progress(db, index))
        try:
            built.result()
        except Error as error:
            races += 1
            state = db.refusal(error)[0]
            if races > _MOST_RACES or state not in _RACES:
                raise type(error)(
                    f"cannot build the index {index.name}: {error}; jobs run without it, but more slowly: run leveret "
                    "setup again, as the schema's owner and without a pooler"
                ) from None
            if state == _DEADLOCK:
                time.sleep(_PAUSE)  # the other setup goes first


def _start(url: str, command: str) -> Future[None]:
    """Run a command in a thread for which the program's exit does not wait."""
    done: Future[None] = Future()

    def run() -> None:
        try:
            Database(url).run_outside_transaction(command)
        except Exception as error:  # noqa: BLE001 - the caller gets it
            done.set_exception(error)
        else:
            done.set_result(None)

    threading.Thread(target=run, name="leveret-index", daemon=True).start()
    return done


def _progress(db: Database, index: MissingIndex) -> str:
    """Describe the running build of an index of that table. Empty if there is none."""
    for row in db.rows(_PROGRESS, index.of_table):
        if row["phase"].startswith("waiting") and row["pid"]:
            program = f" ({row['program']})" if row["program"] else ""
            return f"waiting for the end of a dump or an open transaction: server process {row['pid']}{program}"
        return str(row["phase"]) + ("" if row["percent"] is None else f", {row['percent']}%")
    return ""
