"""Jobs as a broker has them: in a message, as a dead record, or as a result. Times are milliseconds since 1970."""

from __future__ import annotations

import base64
import json
import sys
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec

from leveret import _core
from leveret._admin.limits.lines import blockers
from leveret._base.job_ids import is_made, made_at
from leveret._jobs.steps_format import WOKEN

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

STATES = {"queued": "ready", "scheduled": "delayed", "parked": "parked", "running": "running", "dead": "dead"}
"""The states of jobs, each with the broker's name for it."""
NEVER = 253_402_300_799_000
"""The due time of a message that waits for a permit."""
NEWEST = "-"
"""The cursor that reads dead records newest first, if the broker numbers them."""
RECORDS = 2000
"""Dead records of a page."""


class Attempt(NamedTuple):
    """An attempt that failed."""

    time: str | None
    """In UTC, as RFC 3339 writes it."""
    worker: str | None
    error: str
    """Its first line, then the traceback if there is one."""


class Job(NamedTuple):
    """A job that waits, runs, is dead or has a record."""

    id: str
    task: str | None
    queue: str
    """The broker's queue, which may be a part of a main queue."""
    state: str
    """One of `STATES`, or the outcome of a job that a search has found by its record."""
    retry_count: int | None
    arguments: Any
    """An array, an object, or both in an array."""
    headers: dict[str, Any]
    due: int | None
    time: int | None
    """When it died or finished. Otherwise when it was sent."""
    errors: list[dict[str, Any]]
    """Its failed attempts as they are stored."""
    reason: str | None = None
    """Why it is dead."""
    error: str = ""
    """The error of which it died."""
    line: bytes = b""
    """As it is stored. A large job has only the start of its values, here and in `arguments`."""
    worker: str | None = None
    """The one that runs it, or on which it finished."""
    started: int | None = None
    """When its current or last attempt began."""
    finished: int | None = None
    message: str = ""
    """The one in which a list has found it."""
    waits_for: str = ""
    """If it is parked: `answer:NAME`, `children`, `sleep:NAME` or `limit:NAME`."""
    reply: str | None = None
    """Its reply address, if that was read with it."""

    @property
    def sent(self) -> int | None:
        """When it was sent, if its id or its line says that."""
        return _first_sent(self.id, self.line)

    @property
    def since(self) -> int:
        """When it was sent with a chosen id, or replayed. Otherwise 0."""
        return _time_in(self.line, "id_since")

    @property
    def steps_gate(self) -> str:
        """Where its steps are, if it has some."""
        first = _time_in(self.line, "first_since") if "first_since" in _fields(self.line) else self.since
        return _core.steps_gate(self.id, first if 0 < first < NEVER and not is_made(self.id) else 0)

    @property
    def is_cut(self) -> bool:
        """Whether it is a large job, of which only the start is here."""
        return b',"cut_from":' in self.line[-32:]

    @property
    def has_steps(self) -> bool:
        """Whether its line says that an earlier run has used steps."""
        return b',"has_steps":true' in self.line

    @property
    def shows_all_values(self) -> bool:
        """Whether `arguments` has all that its handler was given. It lacks a plain object, and replaced arguments."""
        fields = _fields(self.line)
        return "task" in fields and "new_arguments" not in fields and not self.is_cut

    @property
    def attempts(self) -> list[Attempt]:
        """Its failed attempts, oldest first."""
        return _attempts(self.errors)

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret jobs list --json` prints it."""
        fields = self._asdict()
        del fields["line"], fields["message"], fields["reply"]
        if self.state != "parked":
            del fields["waits_for"]
        if self.state in STATES:
            del fields["worker"], fields["started"], fields["finished"]
        if self.state != "dead":
            del fields["reason"], fields["error"]
        return fields


class DeadJob(NamedTuple):
    """A dead record: see `contracts/README.md`. Its job's line is parsed only on demand, which makes searches fast."""

    id: str
    task: str
    queue: str
    reason: str
    error: str
    written: dict[str, Any]
    """The whole record."""

    @classmethod
    def read(cls, text: str) -> DeadJob:
        """Parse a record."""
        record = json.loads(text)
        return cls(record["id"], record["task"], record["queue"], record["reason"], record["error"], record)

    @property
    def attempts(self) -> list[Attempt]:
        """Its failed attempts, oldest first."""
        return _attempts(self.written["attempts"])

    @property
    def time(self) -> int | None:
        """When it died; None if the record does not say it."""
        if "died" in self.written:
            return int(self.written["died"])
        attempts = self.written["attempts"]
        return round(datetime.fromisoformat(attempts[-1]["time"]).timestamp() * 1000) if attempts else None

    @property
    def body(self) -> bytes:
        """The job's line."""
        text: str | None = self.written.get("body")
        return base64.b64decode(self.written["body_base64"]) if text is None else text.encode()

    def shortened(self) -> DeadJob:
        """Return it with only the start of a large job's values."""
        line = _core.shortened_line(whole := self.body)
        return (
            self
            if len(line) == len(whole)
            else self._replace(written=self.written | {"body": line.decode(errors="replace")})
        )

    def job(self) -> Job:
        """Return it with what its line says."""
        line = self.written.get("body", "").encode()
        attempts = self.written["attempts"]
        job = job_of(line, "", self.queue, "dead")
        return job._replace(
            id=self.id,
            task=self.task,
            time=self.time,
            errors=attempts,
            headers=job.headers or _fields(self.written.get("headers", "{}")),  # those of a plain object's message
            reason=self.reason,
            error=self.error,
            worker=attempts[-1].get("worker") if attempts else None,
            finished=self.time,
            reply=str(self.written.get("reply") or ""),
        )

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret dead list --json` prints it."""
        return self.written


class Outcome(NamedTuple):
    """A job of which the broker has only the result, and perhaps a record."""

    id: str
    state: str
    result: Any = None
    """Only if it has succeeded."""
    reason: str = ""
    """Only if it is dead, like `error` and `attempt_count`."""
    error: str = ""
    attempt_count: int = 0
    recorded: Job | None = None
    """The job as its record has it."""

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret jobs show --json` prints it."""
        fields: dict[str, Any] = {"id": self.id, "state": self.state}
        if (job := self.recorded) is not None:
            times = {"sent": job.sent, "started": job.started, "finished": job.finished}
            shown = ("task", "queue", "retry_count", "arguments", "headers", "errors", "worker")
            fields |= {name: getattr(job, name) for name in shown} | times
        if self.state == "dead":
            return {**fields, "reason": self.reason, "error": self.error, "attempts": self.attempt_count}
        return {**fields, "result": self.result} if self.state == "succeeded" else fields


class Message(msgspec.Struct, frozen=True):
    """A message that waits or runs: `browsed_message` in `src/transports/parts/message_index.hpp`."""

    id: str
    cursor: str
    data: bytes
    jobs: int
    due: int
    headers: dict[str, str]
    jobs_before: int | None
    more_before: bool
    holder: int
    holder_name: str
    holder_gone: bool
    queue: str
    gate: str
    """Where it is parked: see `src/gates/names.hpp`."""
    gate_key: str
    """The first key of the entries for which it waits there."""
    reply: str = ""
    cost: int = 1
    """How many permits it waits for."""
    cost_before: int = 0
    blocker: str = ""
    """If its gate is a line: the gate of the limit that holds that line up."""

    @property
    def waits_for(self) -> str:
        """What its job waits for, as `Job` has it."""
        if not self.gate:
            return ""
        kind = _core.kind_of_gate(self.gate)
        if kind is _core.GateKind.TOLD:
            return "answer:" + self.gate_key.partition("\n")[0]
        if kind in {_core.GateKind.LIMIT, _core.GateKind.TURN}:
            return "limit:" + _core.read_limit_name(self.blocker or self.gate).name
        if self.gate_key.startswith(WOKEN):
            return "sleep:" + self.gate_key.removeprefix(WOKEN)
        return "children" if kind is _core.GateKind.ENDS else "sleep"

    def read(self, queue: str, state: str) -> Iterator[tuple[int, Job]]:
        """Yield its jobs with the numbers of their lines."""
        for number, line in enumerate(self.data.split(b"\n"), 1):
            if line.strip():
                job = job_of(line, f"{self.id}/{number}", queue, state)
                due = self.due if 0 < self.due < NEVER else None
                time = job.time or sent(self.id)
                yield (
                    number,
                    job._replace(due=due, time=time, message=self.id, waits_for=self.waits_for, reply=self.reply),
                )


def for_people(value: bytes) -> bytes:
    """Return a value's JSON, and of a large one only the start and the size."""
    return _core.shortened_value(value).encode() if len(value) > 1 << 20 else value


def job_of(line: bytes, id_: str, queue: str, state: str) -> Job:
    """Parse a job's line. `id_` counts unless the line has one."""
    line = _core.shortened_line(line)
    fields = _fields(line)
    id_ = str(fields["id"]) if "task" in fields and "id" in fields else id_
    return Job(
        id=id_,
        task=fields.get("task"),
        queue=queue,
        state=state,
        retry_count=fields.get("retry_count"),
        arguments=_arguments(fields),
        headers=fields.get("headers") or {},
        due=None,
        time=_first_sent(id_, line),
        errors=fields.get("errors", []),
        line=line,
    )


def read_messages(client: Client, entries: object) -> list[Message]:
    """Convert a list of the core's messages."""
    found = msgspec.convert(entries, list[Message])
    by_line = blockers(client, {each.gate for each in found})
    return [
        msgspec.structs.replace(each, blocker=by_line[each.gate]) if each.gate in by_line else each for each in found
    ]


def browse(client: Client, queue: str, state: str, limit: int, id_: str = "") -> list[Message]:
    """Return the first messages of a queue in a state. `id_` selects by a message's id, or a job's id in a line."""
    return read_messages(client, client.browse(queue, STATES[state], id_, "", limit)[0])


def messages(  # noqa: PLR0913 - those of Client.browse
    client: Client, queue: str, state: str, cursor: str = "", page: int = 100, *, in_store: bool = False
) -> Iterator[Message]:
    """Yield the messages of a queue in a state, page by page. `in_store`: those in RabbitMQ's SQL store are enough."""
    more = True
    while more:
        entries, more = client.browse(queue, STATES[state], "", cursor, page, in_store=in_store)
        if not entries:
            return
        yield from read_messages(client, entries)
        cursor = entries[-1]["cursor"]


def page_for_all(client: Client) -> int:
    """Return the size of pages for reading all dead records of a queue. RabbitMQ reads it from its start for each."""
    return RECORDS if client.abilities().numbers_dead_jobs else sys.maxsize


def records(client: Client, queue: str, cursor: str = "", page: int = RECORDS) -> Iterator[tuple[str, str]]:
    """Yield the dead records of a queue after a cursor, page by page, each with its own cursor.

    The oldest come first, except after `NEWEST` and the cursors that follow it.
    """
    more = True
    while more:
        entries, more = client.dead(queue, cursor, page)
        if not entries:
            return
        yield from entries
        cursor = entries[-1][0]


def sent(id_: str) -> int | None:
    """Return when a job was sent, by the time in its id; None if another program or the application chose that."""
    return made_at(id_) if is_made(id_) else None


def _first_sent(id_: str, line: bytes) -> int | None:
    time = sent(id_) or _time_in(line, "first_since") or _time_in(line, "id_since")
    return time if 0 < time < NEVER else None  # another program may have written any number


def _attempts(errors: list[dict[str, Any]]) -> list[Attempt]:
    return [Attempt(each.get("time"), each.get("worker"), str(each.get("error") or "")) for each in errors or ()]


def _fields(line: str | bytes) -> dict[str, Any]:
    """Return a job's fields. They are empty if the line is not an object."""
    try:
        found: Any = json.loads(line)
    except ValueError:
        return {}
    return cast("dict[str, Any]", found) if isinstance(found, dict) else {}


def _time_in(line: bytes, name: str) -> int:
    time = _fields(line).get(name) if name.encode() in line else 0
    return time if type(time) is int else 0


def _arguments(fields: dict[str, Any]) -> Any:
    args: Any = fields.get("args") or []
    kwargs: Any = fields.get("kwargs") or {}
    if args and kwargs:
        return [*args, kwargs]
    return kwargs or args
