"""An application in a PostgreSQL schema of its own, with the means to see what its transport has stored."""

from __future__ import annotations

import contextlib
import os
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import leveret
import psycopg

from support.postgresql_server import new_schema
from support.processes import Worker, until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.postgresql_server import PostgresServer

QUEUE = "jobs"
RESULTS = "result WHERE reply <> 'leveret.records'"
"""The rows of the table of results that are not records of jobs."""
TESTS = Path(__file__).resolve().parent.parent

_NOTE_CRASHES = """
CREATE TABLE crash (msg bigint);
CREATE FUNCTION note_crash() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO crash VALUES (NEW.msg);
  RETURN NULL;
END $$;
CREATE TRIGGER note_crash AFTER INSERT ON ready FOR EACH ROW WHEN (NEW.returns > 0) EXECUTE FUNCTION note_crash()
"""


def note(path: str, n: int, gate: str = "") -> int:
    """Append `n` to a file, and wait until the file `gate` exists."""
    with Path(path).open("a") as file:
        file.write(f"{n}\n")
    while gate and not Path(gate).exists():
        time.sleep(0.02)
    return n


def take_turn(path: str, n: int, gate: str) -> None:
    """Append `n` to a file, and wait while that has more lines than the file `gate` has bytes."""
    note(path, n)
    while Path(path).read_text().count("\n") > Path(gate).stat().st_size:
        time.sleep(0.02)


def nap() -> None:
    """Take long enough that a backlog lasts, without using the processor."""
    time.sleep(0.01)


def make_app(url: str | None = None, **options: Any) -> leveret.App:
    """Return an app with the tasks `note`, `once` (which must not crash), `in_order`, `nap` and `nap_in_order`."""
    made = leveret.App(url, name="site", **options)
    made.task(name="note", queue=QUEUE)(note)
    made.task(name="once", queue=QUEUE, max_crashes=1)(note)
    made.task(name="in_order", queue=QUEUE, ordered=True)(note)
    made.task(name="nap", queue=QUEUE, ignore_result=True)(nap)
    made.task(name="nap_in_order", queue=QUEUE, ignore_result=True, ordered=True, key=lambda: 0)(nap)
    return made


def make_limited_app(url: str | None = None) -> leveret.App:
    """Return an app that also has the task `alone`, of which one job runs at a time."""
    made = make_app(url)
    made.task(name="alone", queue=QUEUE, ignore_result=True, limit=leveret.at_most(1))(take_turn)
    return made


app = make_app()
scheduled = make_app()
scheduled.schedule("hourly", leveret.every(hours=1), scheduled.tasks["nap"].args())
limited = make_limited_app()


class Site:
    """Everything that it opens or starts ends with `stack`."""

    def __init__(self, server: PostgresServer, folder: Path, stack: contextlib.ExitStack) -> None:
        self.server = server
        self.schema = new_schema()
        self.file = str(folder / "runs")
        self.gate = folder / "gate"
        self._stack = stack
        self._connection: psycopg.Connection[Any] | None = None
        Path(self.file).touch()
        self.app = self.new_app()
        self.app.queues()  # creates the schema
        self.sql(_NOTE_CRASHES)

    def url(self, port: int | None = None) -> str:
        """The URL, or that through a proxy or a pooler on `port`."""
        return f"postgresql://app@127.0.0.1:{port or self.server.port}/app?schema={self.schema}"

    def new_app(self, port: int | None = None, **options: Any) -> leveret.App:
        """Return an app with a connection of its own."""
        return self._stack.enter_context(make_app(self.url(port), **options))

    def worker(self, *words: str, port: int | None = None, name: str = "app") -> Worker:
        """Start a worker's process with one child, and wait until it consumes."""
        words = ("--url", self.url(port), "--processes", "1", *words)
        environment = {**os.environ, "PYTHONPATH": str(TESTS)}
        return self._stack.enter_context(Worker(f"{__name__}:{name}", *words, environment=environment))

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        """Return a new connection that finds Leveret's tables."""
        connection = psycopg.connect(self.server.url, options=f"-c search_path={self.schema}", **options)
        self._stack.callback(connection.close)
        return connection

    def sql(self, statements: str, *values: object) -> list[tuple[Any, ...]]:
        """Run statements in a transaction of their own, and return the rows."""
        if self._connection is None or self._connection.closed:
            self._connection = self.connect(autocommit=True, prepare_threshold=None)
        cursor = self._connection.execute(statements, values or None)
        return cursor.fetchall() if cursor.description else []

    def disconnect(self) -> None:
        """Close the connection of `sql`, before the server ends it."""
        if self._connection is not None:
            self._connection.close()

    def count(self, rows: str) -> int:
        """Count the rows of a table; a WHERE clause may follow its name."""
        return int(self.sql(f"SELECT count(*) FROM {rows}")[0][0])  # noqa: S608 - the tests' own text

    def runs(self) -> list[int]:
        """Return the numbers of the jobs that have started, in that order."""
        return [int(line) for line in Path(self.file).read_text().split("\n")[:-1]]

    def check_each_ended_once(self, numbers: range) -> None:
        """Wait until no message is left. Each job, sent alone, must have one run and one result, and no crash."""
        until(lambda: self.count("body") == 0, "all jobs have ended")
        assert Counter(self.runs()) == Counter(numbers)
        counts = self.sql(f"SELECT count(*), count(DISTINCT id) FROM {RESULTS}")  # noqa: S608 - the tests' own text
        assert counts == [(len(numbers), len(numbers))]
        assert (self.count("crash"), self.count("dead")) == (0, 0)


@contextlib.contextmanager
def new_site(server: PostgresServer, folder: Path) -> Iterator[Site]:
    """Give a site, and end all that it has started."""
    with contextlib.ExitStack() as stack:
        site = Site(server, folder, stack)
        try:
            yield site
        finally:
            site.gate.touch()
