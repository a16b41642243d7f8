"""The dashboard's history: sums of what workers measured, in a SQLite file of its own.

Workers report totals since their start. The file has each worker's last report, so that a report that was missed, a
restart of the dashboard, and several dashboards on one file all count each job once. Sums are kept for each minute, for
each ten minutes and for each hour, so that an hour, a day and a week are read equally fast.
"""

from __future__ import annotations

import logging
import os
import sqlite3
import time
import zlib
from contextlib import contextmanager, suppress
from hashlib import blake2b
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.brokers import is_in_process
from leveret._admin.jobs.causes import VARIES, cause_of
from leveret._base.queue_names import is_notice
from leveret.dashboard.fork_lock import fork_lock
from leveret.dashboard.health import Recent

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Sequence
    from os import PathLike

    from leveret._admin.queues.workers import WorkerReport

BOUNDS = _core.measure_bounds()
"""The upper bounds of the classes in which workers count durations, in seconds; one more class has all above."""
ENDS = ("succeeded", "dead", "expired", "cancelled", "retried")

_log = logging.getLogger("leveret.dashboard")
_MINUTE = 60_000
_HOUR = 60 * _MINUTE
_DAY = 24 * _HOUR
_KEPT = {1: 2 * _DAY, 10: 8 * _DAY, 60: 31 * _DAY}
"""How long sums of so many minutes are kept."""
_LONGEST_GAP = _HOUR
"""Jobs of a longer time without a report are not counted: when they ran is not known."""
_MOST_WORKERS = 1000
"""Workers whose last report is kept for longer than a day."""
_MOST_ERRORS = 50
"""Causes noted for each hour. Texts with names in them would fill the disk."""
_OF_EACH_TASK = 5
"""Causes of a task that are noted even beyond those."""
_PATIENCE = 5.0
_VERSION = 1
_OTHER = "\n"
"""Stands for the failures of a task that are not counted under their cause. No cause has a line end."""

_CLASSES = tuple(f"c{number}" for number in range(len(BOUNDS) + 1))
_TASK_SUMS = (*ENDS, "seconds", *_CLASSES)
_QUEUE_SUMS = ("seconds", *_CLASSES)


class Span(NamedTuple):
    """A time that the overview shows."""

    length: int
    """Milliseconds."""
    width: int
    """Minutes of the sums that are read."""
    step: int
    """Milliseconds between two points of the chart."""


SPANS = {
    "hour": Span(_HOUR, 1, _MINUTE),
    "day": Span(_DAY, 10, 10 * _MINUTE),
    "week": Span(7 * _DAY, 60, _HOUR),
}


def _columns(names: Iterable[str]) -> str:
    return ", ".join(f"{name} {'REAL' if name == 'seconds' else 'INTEGER'} NOT NULL DEFAULT 0" for name in names)


# The SQL of this file must work with SQLite 3.34, which RHEL 9 has: no STRICT, and each ON CONFLICT names its columns.
_SCHEMA = f"""
CREATE TABLE name(id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
CREATE TABLE task(
  width INTEGER NOT NULL, time INTEGER NOT NULL, name INTEGER NOT NULL, {_columns(_TASK_SUMS)},
  PRIMARY KEY(width, time, name)) WITHOUT ROWID;
CREATE TABLE queue(
  width INTEGER NOT NULL, time INTEGER NOT NULL, name INTEGER NOT NULL, {_columns(_QUEUE_SUMS)},
  PRIMARY KEY(width, time, name)) WITHOUT ROWID;
CREATE TABLE look(
  width INTEGER NOT NULL, time INTEGER NOT NULL, looks INTEGER NOT NULL, waiting INTEGER NOT NULL,
  PRIMARY KEY(width, time)) WITHOUT ROWID;
CREATE TABLE failure(
  width INTEGER NOT NULL, time INTEGER NOT NULL, task INTEGER NOT NULL, kind TEXT NOT NULL, count INTEGER NOT NULL,
  last INTEGER NOT NULL, error TEXT NOT NULL, job TEXT NOT NULL, queue TEXT NOT NULL,
  PRIMARY KEY(width, time, task, kind)) WITHOUT ROWID;
CREATE TABLE worker(id TEXT PRIMARY KEY, reported INTEGER NOT NULL, measures BLOB NOT NULL) WITHOUT ROWID;
CREATE INDEX worker_by_report ON worker(reported);
PRAGMA user_version = {_VERSION};
"""
_CAUSES = """
CREATE TABLE IF NOT EXISTS cause(
  task INTEGER NOT NULL, kind TEXT NOT NULL, first INTEGER NOT NULL, PRIMARY KEY(task, kind)) WITHOUT ROWID
"""
"""Files of older dashboards lack this table. Their failures are samples, and their kinds are not causes."""
_ERASURE = "CREATE TABLE IF NOT EXISTS erasure(id INTEGER PRIMARY KEY, last TEXT NOT NULL)"
"""The last erasure at the broker that the file has followed."""


def percentile(classes: Sequence[int], share: float) -> float | None:
    """Return the seconds that a share of durations stays below, as Prometheus estimates it; None if there are none."""
    total = sum(classes)
    if total == 0:
        return None
    rank = share * total
    below = 0
    for number, count in enumerate(classes[: len(BOUNDS)]):
        if count and below + count >= rank:
            low = BOUNDS[number - 1] if number else 0.0
            return round(low + (BOUNDS[number] - low) * (rank - below) / count, 6)
        below += count
    return BOUNDS[-1]


def _percentiles(classes: Sequence[int]) -> dict[str, float | None]:
    return {"p50": percentile(classes, 0.5), "p95": percentile(classes, 0.95), "p99": percentile(classes, 0.99)}


def open_history(path: str | PathLike[str] | None, url: str) -> History:
    """Open the history at a path; by default, the broker's own file in the user's state directory.

    Without such a directory, and for brokers that end with the program, the history is in memory.

    Raises:
        ValueError: If a path was given that cannot be used.
    """
    if path is not None:
        return History(Path(path))
    if is_in_process(url):
        return History(None)
    try:
        folder = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state") / "leveret"
        _remove_old(folder)
        return History(folder / f"dashboard-{blake2b(url.encode(), digest_size=6).hexdigest()}.db")
    except (ValueError, RuntimeError) as error:  # there may be no home
        _log.warning("the history ends with the dashboard: %s", error)
        return History(None)


def _remove_old(folder: Path) -> None:
    """Remove the history files that have been unused for so long that all their data has expired."""
    for file in folder.glob("dashboard-*.db*"):
        with suppress(OSError):
            if time.time() - file.stat().st_mtime > max(_KEPT.values()) / 1000:
                file.unlink()


@contextmanager
def _closed_on_error(db: sqlite3.Connection) -> Generator[None]:
    try:
        yield
    except BaseException:
        db.close()
        raise


class History:
    """The file. Any thread may use it."""

    def __init__(self, path: Path | None) -> None:
        """Open the file, and create it if necessary. Without a path, everything stays in memory.

        Raises:
            ValueError: If it cannot be opened, or is another program's.
        """
        self._path = path
        self._process = os.getpid()
        self._of_parent: sqlite3.Connection | None = None
        self._trimmed = 0
        try:
            if path is not None:
                path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._db = self._open()
            with fork_lock(), _closed_on_error(self._db), self._transaction():
                version = self._db.execute("PRAGMA user_version").fetchone()[0]
                tables = self._db.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
                if version == 0 and tables == 0:
                    for statement in _SCHEMA.split(";\n"):
                        self._db.execute(statement)
                elif version != _VERSION:
                    raise ValueError(f"cannot keep the history in {path}: it is a file of another program or version")
                self._db.execute(_CAUSES)
                self._db.execute(_ERASURE)
        except (OSError, sqlite3.Error) as error:
            raise ValueError(f"cannot keep the history in {path}: {error}; name another file by --history") from None

    def _open(self) -> sqlite3.Connection:
        file = self._path or ":memory:"
        with fork_lock():
            db = sqlite3.connect(file, timeout=_PATIENCE, isolation_level=None, check_same_thread=False)
            with _closed_on_error(db):
                db.execute("PRAGMA journal_mode = WAL")
                db.execute("PRAGMA synchronous = NORMAL")
                db.execute("PRAGMA secure_delete = ON")
        return db

    def notice_fork(self) -> None:
        """Open the file again in a child process. SQLite must not use, or close, a connection of its parent."""
        if self._process != os.getpid():
            self._process = os.getpid()
            self._of_parent, self._db = self._db, self._open()

    @contextmanager
    def _transaction(self) -> Generator[None]:
        self._db.execute("BEGIN IMMEDIATE")
        with self._db:  # commits, or rolls back
            yield

    def close(self) -> None:
        """Close the file."""
        with fork_lock():
            self._db.close()

    # ---- writing ----

    def add(self, workers: Iterable[WorkerReport], waiting: int, now: int) -> None:
        """Note what workers have done since their last reports, and how many jobs wait. `now` is in ms since 1970."""
        with fork_lock(), self._transaction():
            for worker in workers:
                if worker.measures:
                    self._add_worker(worker, now)
            for width in _KEPT:
                self._db.execute(
                    "INSERT INTO look VALUES(?1, ?2, 1, ?3) ON CONFLICT(width, time)"
                    " DO UPDATE SET looks = looks + 1, waiting = waiting + ?3",
                    (width, _slot(now, width), waiting),
                )
            if now - self._trimmed > _HOUR:
                self._trim(now)

    def _add_worker(self, worker: WorkerReport, now: int) -> None:
        measures = worker.measures
        found = self._db.execute("SELECT reported, measures FROM worker WHERE id = ?", (worker.key,)).fetchone()
        since, before = worker.started, _NOTHING
        if found is not None:
            since, before = found[0], msgspec.json.decode(zlib.decompress(found[1]))
        if worker.reported <= since and found is not None:
            return
        if worker.reported - since <= _LONGEST_GAP:
            times = _times(since, min(worker.reported, now))  # its clock may be ahead
            other: dict[str, int] = {}
            for name, task in _of_users(measures["tasks"]):
                old = before["tasks"].get(name)
                changes = _difference(_task_sums(task), _task_sums(old) if old else None)
                self._add_sums("task", name, _TASK_SUMS, changes, times)
                other[name] = int(changes[ENDS.index("dead")] + changes[ENDS.index("retried")])
            for name, queue in _of_users(measures["queues"]):
                old = before["queues"].get(name)
                changes = _difference(_queue_sums(queue), _queue_sums(old) if old else None)
                self._add_sums("queue", name, _QUEUE_SUMS, changes, times)
            for failed in _new_failures(measures, before):
                counted = self._add_failures(failed, _times(max(since, failed["first"]), min(failed["time"], now)))
                other[failed["task"]] = other.get(failed["task"], 0) - counted
            rest = {"cause": _OTHER, "first": since, "time": worker.reported, "error": "other", "job": "", "queue": ""}
            for name, count in other.items():
                if count > 0:
                    self._add_failures({"task": name, "count": count, **rest}, times)
        self._db.execute(
            "INSERT OR REPLACE INTO worker VALUES(?, ?, ?)", (worker.key, worker.reported, _kept(measures))
        )

    def _name(self, name: str) -> int:
        """Return the number of a task or a queue."""
        self._db.execute("INSERT OR IGNORE INTO name(name) VALUES(?)", (name,))
        found: int = self._db.execute("SELECT id FROM name WHERE name = ?", (name,)).fetchone()[0]
        return found

    def _add_sums(self, table: str, name: str, columns: Sequence[str], changes: list[float], times: list[int]) -> None:
        if not any(changes):
            return
        number = self._name(name)
        for width in _KEPT:
            for time_, part in _spread(changes, times, width):
                self._db.execute(
                    f"INSERT INTO {table}(width, time, name, {', '.join(columns)}) VALUES({_marks(len(columns) + 3)})"
                    " ON CONFLICT(width, time, name)"
                    f" DO UPDATE SET {', '.join(f'{each} = {each} + excluded.{each}' for each in columns)}",
                    (width, time_, number, *part),
                )

    def _add_failures(self, failed: dict[str, Any], times: list[int]) -> int:
        """Note failures of one cause. Return their number, or 0 if the last hour has no room for the cause."""
        task, kind = self._name(failed["task"]), failed["cause"]
        # An hour has all causes of its minutes.
        here, hour = "FROM failure WHERE width = 60 AND time = ?", _slot(times[-1], 60)
        kinds = self._db.execute(f"SELECT kind {here} AND task = ?", (hour, task)).fetchall()
        is_further = len(kinds) >= _OF_EACH_TASK and kind != _OTHER and (kind,) not in kinds
        if is_further and self._db.execute(f"SELECT count(*) {here}", (hour,)).fetchone()[0] >= _MOST_ERRORS:
            return 0
        self._db.execute(
            "INSERT INTO cause VALUES(?, ?, ?) ON CONFLICT(task, kind)"
            " DO UPDATE SET first = min(first, excluded.first)",
            (task, kind, failed["first"]),
        )
        self._db.executemany(
            "INSERT INTO failure VALUES(?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT(width, time, task, kind)"
            " DO UPDATE SET count = count + excluded.count, last = max(last, excluded.last), error = excluded.error,"
            " job = excluded.job, queue = excluded.queue",
            [
                (width, slot, task, kind, count, failed["time"], failed["error"], failed["job"], failed["queue"])
                for width in _KEPT
                for slot, (count,) in _spread([failed["count"]], times, width)
                if count
            ],
        )
        return int(failed["count"])

    def _trim(self, now: int) -> None:
        """Delete what is too old."""
        for table in ("task", "queue", "look", "failure"):
            for width, kept in _KEPT.items():
                self._db.execute(f"DELETE FROM {table} WHERE width = ? AND time < ?", (width, now - kept))  # noqa: S608
        self._db.execute(
            "DELETE FROM cause WHERE (task, kind) NOT IN (SELECT task, kind FROM failure WHERE width = 60)"
        )
        self._db.execute(
            "DELETE FROM worker WHERE reported < ?"
            " AND id NOT IN (SELECT id FROM worker ORDER BY reported DESC LIMIT ?)",
            (now - _DAY, _MOST_WORKERS),
        )
        # A report is compared only with one that follows soon, and its causes may be of erased jobs.
        self._db.execute("UPDATE worker SET measures = ? WHERE reported < ?", (_kept(_NOTHING), now - 2 * _LONGEST_GAP))
        self._trimmed = now

    def erase(self, jobs: Iterable[str]) -> None:
        """Remove the ids and errors of jobs. A cause stays only if a job that is not among them has it too."""
        with fork_lock():
            with self._transaction():
                self._db.execute("CREATE TEMP TABLE IF NOT EXISTS erased(job TEXT PRIMARY KEY)")
                self._db.executemany("INSERT OR IGNORE INTO erased VALUES(?)", ((job,) for job in jobs))
                for statement in _ERASING:
                    self._db.execute(statement, {"other": _OTHER})
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    def note_erasure(self, last: str) -> None:
        """Note that the file has followed an erasure at the broker."""
        with fork_lock():
            self._db.execute("INSERT OR REPLACE INTO erasure VALUES(1, ?)", (last,))

    # ---- reading ----

    def _read(self, query: str, *values: Any) -> list[Any]:
        with fork_lock():
            return self._db.execute(query, values).fetchall()

    def last_erasure(self) -> str:
        """Return what `note_erasure` was given last."""
        return next((last for (last,) in self._read("SELECT last FROM erasure")), "")

    def failed_jobs(self) -> list[str]:
        """Return the ids of the jobs whose errors are in the file."""
        return [job for (job,) in self._read("SELECT DISTINCT job FROM failure WHERE job != ''")]

    def since(self) -> int | None:
        """Return when the history begins; None if it is empty."""
        firsts: dict[int, int] = dict(self._read("SELECT width, min(time) FROM look GROUP BY width"))
        begin = min(firsts.values(), default=None)
        # The finest sums know the minute, until they are deleted.
        return next(
            (firsts[width] for width in sorted(firsts) if begin is not None and firsts[width] - begin < _HOUR), None
        )

    def tasks(self, span: Span, now: int) -> list[dict[str, Any]]:
        """Return what became of each task's jobs, by name, and how long attempts ran."""
        sums = ", ".join(f"sum({name})" for name in _TASK_SUMS)
        rows = self._read(
            f"SELECT name.name, {sums} FROM task JOIN name ON name.id = task.name"  # noqa: S608 - our own names
            " WHERE width = ? AND time > ? GROUP BY task.name ORDER BY name.name",
            span.width,
            now - span.length,
        )
        ends = len(ENDS) + 1
        return [
            {"task": row[0], **dict(zip(ENDS, row[1:ends], strict=True)), "run": _percentiles(row[ends + 1 :])}
            for row in rows
        ]

    def waits(self, span: Span, now: int) -> list[dict[str, Any]]:
        """Return how long jobs waited in each queue, by name."""
        rows = self._read(
            f"SELECT name.name, {', '.join(f'sum({each})' for each in _CLASSES)} FROM queue"  # noqa: S608
            " JOIN name ON name.id = queue.name WHERE width = ? AND time > ? GROUP BY queue.name ORDER BY name.name",
            span.width,
            now - span.length,
        )
        return [{"queue": row[0], **_percentiles(row[1:])} for row in rows]

    def failures(self, span: Span, now: int) -> list[dict[str, Any]]:
        """Return the failures by task and cause, the most frequent first.

        A task's failures that were not counted under their cause are one row, which is `other`. The counts of its
        causes are then `at_least`. `first` is the first failure in the whole history.
        """
        rows = self._read(
            "SELECT name.name, kind, sum(count), first, max(last), error, job, queue FROM failure"
            " JOIN name ON name.id = failure.task LEFT JOIN cause USING(task, kind)"
            " WHERE width = ? AND time > ? GROUP BY failure.task, kind",
            span.width,
            now - span.length,
        )
        with_others = {task for task, kind, *_ in rows if kind == _OTHER}
        found: list[dict[str, Any]] = [
            {
                "task": task,
                "error": error,
                "cause": None if kind == _OTHER or first is None else kind,
                "other": kind == _OTHER,
                "search": "" if kind == _OTHER else cause_of(error).partition(VARIES)[0],
                "count": count,
                "at_least": kind != _OTHER and (first is None or task in with_others),
                "first": first,
                "last": last,
                "job": job,
                "queue": queue,
            }
            for task, kind, count, first, last, error, job, queue in rows
        ]
        return sorted(found, key=lambda each: (-each["count"], -each["last"]))

    def recent(self, now: int) -> list[Recent]:
        """Return how many attempts of each task failed lately. A run that ends with a wait is an attempt too."""
        lately, failed, ends = now - 10 * _MINUTE, "dead + retried", "succeeded + dead + retried"
        attempts = f"max({ends}, {' + '.join(_CLASSES)})"  # a call of a batch task is one run of many attempts
        rows = self._read(
            f"SELECT name.name, total({attempts}) FILTER (WHERE time > ?1), total({failed}) FILTER (WHERE time > ?1),"  # noqa: S608
            f" total({attempts}) FILTER (WHERE time <= ?1), total({failed}) FILTER (WHERE time <= ?1),"
            f" total({attempts}) - total({ends})"
            " FROM task JOIN name ON name.id = task.name WHERE width = 1 AND time > ?2 GROUP BY task.name",
            lately,
            now - _HOUR,
        )
        return [Recent(name, *map(int, counts)) for name, *counts in rows]

    def chart(self, span: Span, now: int) -> dict[str, list[Any]]:
        """Return jobs a second, and how many waited. Both are None for times at which no dashboard ran."""
        first = _begin(now - span.length, span.step) + span.step
        times = list(range(first, now + 1, span.step))
        ended = {
            time_: counts
            for time_, *counts in self._read(
                "SELECT time / ?1 * ?1, sum(succeeded), sum(dead), sum(retried) FROM task"
                " WHERE width = ?2 AND time >= ?3 GROUP BY 1",
                span.step,
                span.width,
                first,
            )
        }
        looks = dict(
            self._read(
                "SELECT time / ?1 * ?1, sum(waiting) * 1.0 / sum(looks) FROM look WHERE width = ?2 AND time >= ?3"
                " GROUP BY 1",
                span.step,
                span.width,
                first,
            )
        )
        chart: dict[str, list[Any]] = {"times": times, "succeeded": [], "dead": [], "retried": [], "waiting": []}
        for time_ in times:
            seconds = max(1.0, min(span.step, now - time_) / 1000)
            counts = ended.get(time_) or ([0, 0, 0] if time_ in looks else [None] * 3)
            for name, count in zip(("succeeded", "dead", "retried"), counts, strict=True):
                chart[name].append(None if count is None else round(count / seconds, 3))
            chart["waiting"].append(None if time_ not in looks else round(looks[time_], 1))
        return chart


_NOTHING: dict[str, Any] = {"tasks": {}, "queues": {}, "failures": []}
_ALONE = "FROM failure WHERE kind != :other AND (task, kind) NOT IN (SELECT task, kind FROM failure WHERE job != '')"
_ERASING = (
    "UPDATE failure SET job = '', error = kind WHERE job IN erased",
    (
        f"INSERT INTO failure SELECT width, time, task, :other, count, last, 'other', '', '' {_ALONE}"
        " ON CONFLICT(width, time, task, kind)"
        " DO UPDATE SET count = count + excluded.count, last = max(last, excluded.last)"
    ),
    f"DELETE {_ALONE}",
    "DELETE FROM cause WHERE (task, kind) NOT IN (SELECT task, kind FROM failure)",
    "DELETE FROM erased",
)


def _kept(measures: dict[str, Any]) -> bytes:
    """Return what is kept of a report to compare the next one with. That needs no errors."""
    lists = {
        name: [each | {"error": ""} for each in measures[name]] for name in ("failures", "causes") if name in measures
    }
    return zlib.compress(msgspec.json.encode(measures | lists), 1)


def _new_failures(measures: dict[str, Any], before: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the causes of a worker's failures since its last report, with their counts, most frequent first."""
    if "causes" not in measures:  # an older worker reports only its last ten failures
        seen = {(each["job"], each["time"]) for each in before["failures"]}
        new = [each for each in measures["failures"] if (each["job"], each["time"]) not in seen]
        return [each | {"cause": cause_of(each["error"]), "count": 1, "first": each["time"]} for each in new]
    # A cause that has made room for another one begins at 0 if it comes again, with a new `first`.
    key = itemgetter("task", "cause", "first")
    old = {key(each): each["count"] for each in before.get("causes", ())}
    found = [each | {"count": each["count"] - old.get(key(each), 0)} for each in measures["causes"]]
    return sorted((each for each in found if each["count"] > 0), key=itemgetter("count"), reverse=True)


def _of_users(sums: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Return the sums of tasks or queues by name, without those that carry notices of finished jobs."""
    return [(name, each) for name, each in sums.items() if not is_notice(name)]


def _task_sums(task: dict[str, Any]) -> list[float]:
    return [*(task[end] for end in ENDS), task["run_seconds"], *task["run"]]


def _queue_sums(queue: dict[str, Any]) -> list[float]:
    return [queue["wait_seconds"], *queue["wait"]]


def _difference(new: list[float], old: list[float] | None) -> list[float]:
    return new if old is None else [max(0, a - b) for a, b in zip(new, old, strict=True)]


def _marks(count: int) -> str:
    return ", ".join("?" * count)


def _begin(time_: int, step: int) -> int:
    return time_ // step * step


def _slot(time_: int, width: int) -> int:
    return _begin(time_, width * _MINUTE)


def _times(since: int, until: int) -> list[int]:
    """Return the minutes over which what was done between two reports is spread: mostly the last one alone."""
    if until - since <= _MINUTE:
        return [_slot(until, 1)]
    return list(range(_slot(since, 1), until, _MINUTE))


def _spread(changes: list[float], times: list[int], width: int) -> Iterable[tuple[int, list[float]]]:
    """Divide sums among times. Whole numbers stay whole, and add up to what was there."""
    slots = sorted({_slot(each, width) for each in times})
    for number, slot in enumerate(slots, 1):
        part = [
            each / len(slots)
            if isinstance(each, float)
            else each * number // len(slots) - each * (number - 1) // len(slots)
            for each in changes
        ]
        yield slot, part


def now_ms() -> int:
    """Return the time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000
