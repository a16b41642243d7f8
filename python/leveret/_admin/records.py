"""The records that workers keep of jobs besides their results. `contracts/README.md` describes their format."""

from __future__ import annotations

import logging
import re
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret._admin.jobs import job_of, sent
from leveret._base.clock import now
from leveret._base.job_ids import split_id
from leveret._jobs.result_chunks import ChunkReader
from leveret._tasks.publishing import connection_of

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from leveret._admin.jobs import Job
    from leveret._jobs.result_chunks import Row
    from leveret._tasks.current_job import CurrentJob
    from leveret._tasks.publishing import Connected

__all__ = ["EndedJob", "Recorded", "ended_jobs", "last_sent_in", "note_start", "read_records", "record_id"]

_log = logging.getLogger("leveret.worker")
_READER = ChunkReader(Any)


class _Head(msgspec.Struct, omit_defaults=True):
    """The first line of a record."""

    time: int
    queue: str
    worker: str | None = None
    ended: list[tuple[int, int, int]] = []
    """The first line, the number of lines, and when their last attempts began."""
    message: str = ""
    """The one in which its jobs continue."""
    due: int = 0
    running: bool = False


class Recorded(NamedTuple):
    """What the records say of a job."""

    job: Job | None
    """As the last one has it. It has `finished` if it has ended, and only its result tells how."""
    time: int
    """Of that record."""
    messages: list[tuple[str, str]]
    """The queues and ids of the messages to which it may have moved, the newest first."""


class EndedJob(NamedTuple):
    """A finished job whose line is not parsed yet."""

    number: int
    """Of its line in its first message."""
    state: str
    line: bytes
    record: bytes
    """The one that has its line."""
    head: _Head
    """Of the record that has its end."""
    started: int

    def job(self, message: str) -> Job:
        """Parse it. `message` is its first one."""
        head = self.head
        job = job_of(self.line, f"{message}/{self.number}", head.queue, self.state)
        return job._replace(time=head.time, worker=head.worker, started=self.started or None, finished=head.time)


class _Line(msgspec.Struct):
    id: str = ""
    id_since: int = 0


_HEAD = msgspec.json.Decoder(_Head)
_LINE = msgspec.json.Decoder(_Line)


def record_id(message: str) -> str:
    """Return the id with which `fetch_results` finds the records of a message's jobs."""
    return f"record\t{message}"


def read_records(id_: str, records: Iterable[tuple[str, int, int, bytes]], since: int) -> Recorded:
    """Read the records of a job's first message, oldest first.

    Args:
        id_: The job's id, `<message>/<line>`.
        records: As `fetch_results` returns them.
        since: When the job was last sent with a chosen id, or replayed. Earlier jobs with its id are left out.
    """
    number = split_id(id_)[1]
    stored: Job | None = None
    job, time = None, 0
    messages: list[tuple[str, str]] = []
    for _, first, last, data in records:
        text, _, lines = data.partition(b"\n")
        head = msgspec.json.decode(text, type=_Head)
        found = _job_in(lines, head, id_, number) if first <= number <= last or head.ended else None
        if found is not None:
            if found.since < since:
                continue
            stored = found
        if not first <= number <= last:
            continue
        if head.message:
            messages.append((head.queue, head.message))
        if stored is not None and (later := _after(head, stored, number, has_line=found is not None)) is not None:
            job, time = later, head.time
    return Recorded(job, time, messages[::-1])


def last_sent_in(results: list[bytes], number: int) -> str:
    """Return the message in which a job was last sent with a chosen id, or replayed. Empty if there is none."""
    note = re.compile(rb'\{"line":%d,"count":0,"state":"replayed","message":"([^"]*)"' % number)
    return next((found[1].decode() for chunk in reversed(results) if (found := note.match(chunk))), "")


def ended_jobs(message: str, records: list[bytes], results: list[bytes], states: Container[str]) -> list[EndedJob]:
    """Return all jobs of a first message that have ended in one of the states. This reads each record once.

    Args:
        message: Its id.
        records: Its records, oldest first.
        results: Its results, oldest first.
        states: The outcomes.
    """
    outcomes: dict[int, Row[Any]] = {}
    for chunk in results:
        _READER.read(chunk, sys.maxsize, outcomes, replays=True)
    since = sent(last_sent_in(results, 1)) or 0  # a job with a chosen id is alone in its message
    lines: dict[int, tuple[bytes, bytes]] = {}
    ended: dict[int, EndedJob] = {}
    for data in records:
        text, _, rest = data.partition(b"\n")
        head = _HEAD.decode(text)
        for place, line in enumerate(rest.split(b"\n") if head.ended else (), 1):
            number, its_since = _identify(line, message, place)
            if line and (number != 1 or its_since >= since):
                lines[number] = line, data
        for first, count, started in head.ended:
            for number in range(first, first + count):
                if number in lines and number in outcomes and (state := outcomes[number].state) in states:
                    ended[number] = EndedJob(number, state, *lines[number], head, started)
    return list(ended.values())


def _identify(line: bytes, message: str, place: int) -> tuple[int, int]:
    """Return the number of a job's line in its first message, and its `id_since`."""
    if b'"id' in line:
        with suppress(ValueError, msgspec.DecodeError):  # another program may have sent anything
            fields = _LINE.decode(line)
            first, _, number = fields.id.rpartition("/")
            return int(number) if first == message else place, fields.id_since
    return place, 0


def _job_in(lines: bytes, head: _Head, id_: str, number: int) -> Job | None:
    """Return the job if one of a record's lines is its own. A line without an id belongs to its position."""
    if head.running:
        return job_of(lines, id_, head.queue, "running")
    message, end = id_.rpartition("/")[0], b'/%d"' % number
    for place, line in enumerate(lines.split(b"\n"), 1):
        if line and (place == number or end in line):
            job = job_of(line, f"{message}/{place}", head.queue, "running")
            if job.id == id_:
                return job
    return None


def _after(head: _Head, job: Job, number: int, *, has_line: bool) -> Job | None:
    """Return the job as a record leaves it. None if the record is about other jobs."""
    for first, count, started in head.ended:
        if first <= number < first + count:
            return job._replace(worker=head.worker, started=started or None, finished=head.time)
    if head.running:
        return job._replace(worker=head.worker, started=head.time)
    if head.message and has_line:
        return job._replace(state="scheduled", due=head.due) if head.due > now() else job._replace(state="queued")
    return None


def note_start(app: Connected, job: CurrentJob) -> str:
    """Record that a handler of the app has begun a job, so that `find_job` has all of it while it runs.

    This waits for one write to the store. If that fails, it logs a warning. Any thread may call it.

    Returns:
        The worker's name, also if records are not kept. Empty if the attempt is over.
    """
    running = job._probe.to_record()  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for applications
    id_, line, worker = running or ("", b"", "")
    if not line:
        return worker
    connection = connection_of(app)
    head = msgspec.json.encode(_Head(now(), job.queue, worker, running=True))
    try:
        client = (connection.of_worker or connection).client()
        if client.capabilities()["records"]:
            client.keep_record(*split_id(id_), b"%b\n%b" % (head, line))
    except Exception as error:  # noqa: BLE001 - the job can run without its record
        _log.warning("cannot record the start of a job, so it may be shown as waiting: %s", error)
    return worker
