"""Reads the records of finished jobs, newest first, in pages: see `src/transports/parts/result_store.hpp`."""

from __future__ import annotations

import json
import re
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.jobs.calls import part_of
from leveret._admin.jobs.stored import Job, job_of, sent
from leveret._base.clock import now
from leveret._base.job_ids import is_made, made_at
from leveret._base.queue_names import main_queue
from leveret._jobs.last_start import last_start
from leveret._jobs.result_chunks import ChunkReader, Row
from leveret._jobs.states import FINAL, UNSEEN

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from leveret._admin.jobs.job_filter import Filter
    from leveret._core import Client, JobView

_AT_ONCE = 100
"""Messages whose results are fetched together."""
_CAPPED = re.compile(rb',"capped":true,"cut_from":[0-9]+}$', re.MULTILINE)
_SENT_IN = re.compile(rb'\{"line":1,"count":0,"state":"replayed","message":"([^"]+)"')
_NUMBERED = re.compile(r"(?:[0-9]{1,18}(?:\.[0-9]{1,18})?)?")


class Record(NamedTuple):
    """A record with the lines of jobs."""

    message: str
    """The first message of these jobs."""
    cursor: str
    """With this one, `record_pages` starts here."""
    data: bytes | None
    """None stands for all records of the message."""


class EndedJob(NamedTuple):
    """A finished job whose line is not parsed yet."""

    number: int
    """Of its line in its first message."""
    view: JobView

    def job(self) -> Job:
        """Parse it."""
        view = self.view
        job = job_of(view.line, view.id, view.queue, view.state)._replace(time=view.finished, finished=view.finished)
        started = view.started or last_start(view.id, view.state, view.line)
        return job._replace(worker=view.worker or None, started=started)


def record_pages(client: Client, part: str, cursor: str) -> Iterator[tuple[list[Record], str | None]]:
    """Yield pages of records, each with the cursor of the next one, or None. An empty cursor means the newest record.

    Records without `part` may be left out. It has lower-case ASCII letters, digits and `.@-`.

    Raises:
        ValueError: If no page can have given the cursor.
    """
    if not client.sorts_records():
        yield from _sorted_pages(client, cursor)
        return
    if not _NUMBERED.fullmatch(cursor):
        raise ValueError(f'cannot go on after "{cursor}": pass what an earlier page gave as `next`')
    after: str | None = cursor
    while after is not None:
        records, after = client.read_records(part, after)
        yield [Record(*each) for each in records], after


def _sorted_pages(client: Client, cursor: str) -> Iterator[tuple[list[Record], str | None]]:
    """Yield the pages of Redis, which has no order: by when the messages were sent, and chosen ids last."""
    found: set[str] = set()
    after: str | None = ""
    while after is not None:
        records, after = client.read_records("", after)
        found.update(message for message, _, _ in records)
    first = _order(cursor)
    messages = sorted((each for each in found if not cursor or _order(each) <= first), key=_order, reverse=True)
    for start in range(0, len(messages), _AT_ONCE):
        end = start + _AT_ONCE
        yield [Record(each, each, None) for each in messages[start:end]], messages[end] if end < len(messages) else None


def _order(message: str) -> tuple[int, str]:
    return sent(message) or 0, message


def jobs_of(client: Client, records: list[Record], states: Container[str]) -> Iterator[tuple[Record, list[EndedJob]]]:
    """Yield each record of a page with the jobs in `states` whose last lines it has, the last to finish first."""
    for start in range(0, len(records), _AT_ONCE):
        some = records[start : start + _AT_ONCE]
        whole = {each.message: each.data is None for each in some}
        ended: dict[tuple[str, bytes | None], list[EndedJob]] = {}
        for message, number, data, view in client.recorded_jobs(list(whole)):
            if view.state in states:
                ended.setdefault((message, None if whole[message] else data), []).append(EndedJob(number, view))
        for record in some:
            own = ended.pop((record.message, record.data), [])
            yield record, sorted(own, key=lambda job: (job.view.finished, job.number), reverse=True)


def capped_jobs(client: Client, meant: Filter) -> Iterator[Job]:
    """Yield the jobs with a result whose arguments the cap has dropped, if they fit the filter but for `contains`."""
    queues = set(map(main_queue, meant.queues))
    states = set(FINAL) & set(meant.states or FINAL)
    rest = meant._replace(contains="")
    for page, _ in record_pages(client, "capped", ""):
        for _, ended in jobs_of(client, [each for each in page if _CAPPED.search(each.data or b"")], states):
            jobs = (each.job() for each in ended if _CAPPED.search(each.view.line))
            yield from (job for job in jobs if rest.fits(job) and (not queues or main_queue(job.queue) in queues))


def jobs_without_record(client: Client) -> Iterator[tuple[str, int]]:
    """Yield the ids of the succeeded jobs of which only the result is stored. Raises Unsupported without SQL.

    Each comes with the latest `since` that it can have, so that an action spares a later job with the same id.
    """
    reader, seen = ChunkReader(msgspec.Raw), set[str]()
    after: str | None = ""
    while after is not None:
        page, after = client.find_without_record(after)
        messages = [*set(page) - seen]
        seen.update(messages)
        for start in range(0, len(messages), _AT_ONCE):
            ends: dict[str, dict[int, Row[Any]]] = {each: {} for each in messages[start : start + _AT_ONCE]}
            since = {each: 0 if is_made(each) else now() for each in ends}
            for message, _, _, data in client.fetch_results([*ends]):
                if since[message] and (note := _SENT_IN.match(data)):  # the sender's clock may be ahead
                    since[message] = max(since[message], made_at(note[1].decode()))
                reader.read(data, sys.maxsize, ends[message], replays=True)
            for message, number, _, _ in client.recorded_jobs([*ends]):
                ends[message].pop(number, None)
            for message, rows in ends.items():
                yield from (
                    (f"{message}/{line}", since[message]) for line, row in rows.items() if row.state == "succeeded"
                )


def steps_without_record(client: Client) -> Iterator[tuple[str, int, str]]:
    """Yield id, `since` and state of the finished jobs that have steps but no record. They may lack a result too."""
    prefix, after = _core.gates_of_kind(_core.GateKind.STEPS), ""
    while gates := client.read_gates(prefix=prefix, after=after, limit=_AT_ONCE):
        after = gates[-1].name
        latest = {gate.job: gate for gate in gates if gate.job.rpartition("/")[2].isdecimal()}
        for message, number, _, _ in client.recorded_jobs([*{job.rpartition("/")[0] for job in latest}]):
            latest.pop(f"{message}/{number}", None)
        began = now()
        for gate, state in zip(latest.values(), client.job_states([*latest]), strict=True):
            since = 0 if is_made(gate.job) else max(began, _core.first_since_of_gate(gate.name))
            if state in FINAL or (state in UNSEEN and gate.sealed):
                yield gate.job, since, state if state in FINAL else "succeeded"


def recorded_jobs(client: Client, meant: Filter) -> Iterator[Job]:
    """Yield every line of a record that fits the filter, whatever has become of its job. They have no state.

    Lists lack some of them: earlier jobs with an id that was used again, and jobs whose result or last record is gone.
    """
    queues = set(map(main_queue, meant.queues))
    for page, _ in record_pages(client, part_of(meant.contains), ""):
        records = [(each.message, each.data) for each in page if each.data is not None]
        if names := {f"record\t{each.message}": each.message for each in page if each.data is None}:
            records += [(names[name], data) for name, _, _, data in client.fetch_results([*names])]
        for message, data in records:
            first, _, lines = data.partition(b"\n")
            head: dict[str, Any] = json.loads(first) if lines and meant.may_fit_lines(lines) else {}
            if not head or head.get("running") or (queues and main_queue(head["queue"]) not in queues):
                continue
            for number, line in enumerate(lines.split(b"\n"), 1):
                job = job_of(line, f"{message}/{number}", head["queue"], "") if meant.may_fit_lines(line) else None
                if line and job is not None and meant.fits(job):
                    yield job
