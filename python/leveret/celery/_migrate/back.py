"""Returns waiting jobs to Celery: each is published there, and then cancelled in Leveret."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.jobs.stored import messages
from leveret._admin.queues.listing import known_queues, maybe
from leveret._admin.queues.notes import notes_of
from leveret._admin.queues.workers import workers
from leveret._base.job_ids import made_at, shown_id
from leveret._base.queue_names import is_ordered, is_suspects, main_queue, suspects_queue
from leveret._jobs.states import FINISHED
from leveret._tasks.publishing import connection_of
from leveret._types.arguments import JobLine, arguments, parameters_of
from leveret.celery import _flows
from leveret.celery._migrate.brokers import BATCH, Waiting
from leveret.celery._migrate.origins import other_origin
from leveret.celery._migrate.publisher import Publisher, Returning
from leveret.celery._migrate.rabbitmq import Rabbit
from leveret.celery._packing import unpacked
from leveret.celery._sending import HEADER, Prepared
from leveret.celery._state import stored_id, uuid
from leveret.celery._values import arrived, for_each
from leveret.celery.result import REDELIVERED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret.celery._migrate.report import Report

_NOT_SINGLE = (
    "it is in a chain or chord, has a callback, is retried in another queue, or is not a task of -A; let Leveret run it"
)
_REFUSED = "Celery's queue has refused it; run the command again when the queue is below its max-length"
_ANY = parameters_of(lambda *_args, **_kwargs: None, "")


class _Line(JobLine):
    task: str = ""
    id: str | None = None
    id_since: int = 0
    retry_count: int = 0
    expires_at: int | None = None
    has_steps: bool = False


class _Stored(NamedTuple):
    """A message of Leveret's."""

    queue: str
    id: str
    data: bytes
    due: int
    reply: str
    is_running: bool = False
    waiting: Waiting | None = None
    """None if it is in a SQL database."""


def _time(milliseconds: int | None) -> str | None:
    return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat() if milliseconds else None


def _only_job(stored: _Stored, line: _Line) -> tuple[Prepared | None, bool]:
    """Return the job of a chain of one task without callbacks, if this line walks one, and whether it was started."""
    if line.task not in {_flows.WALK, _flows.WALK_PACKED}:
        return None, False
    chain = arguments(line, _ANY)[0][0]
    steps, is_branch = chain["chain"], _core.is_group_reply(stored.reply) and "begun" not in chain
    if is_branch or len(steps) != 1 or not _flows.is_plain(steps[0]):
        return None, False
    return steps[0].get("job"), line.has_steps or "begun" in chain


def _headers(task: str, job: str, stored: dict[str, Any], retries: int) -> dict[str, Any]:
    """Return Celery's headers for those of a job in Leveret."""
    headers = dict(stored)
    own = headers.pop(HEADER, {})
    job = own.get("id", job)
    headers |= {"lang": "py", "task": task, "id": job, "retries": retries, "root_id": own.get("root_id", job)}
    headers |= {name: own.get(name) for name in ("eta", "expires", "group_index", "ignore_result", "parent_id")}
    return headers | {"group": own.get("group_id"), "timelimit": [own.get("time_limit"), own.get("soft_time_limit")]}


class Back:
    """Moves the jobs of an app's broker to a connection of kombu."""

    def __init__(self, app: Any, report: Report, celery: Any, likely: list[str], *, only: bool) -> None:
        """Check both sides. RabbitMQ's queues are `likely` to have these names, and perhaps `only` these are wanted."""
        self._app, self._report, self._likely, self._only = app, report, likely, only
        self._client = client = connection_of(app.leveret).client()
        report.check_stopped([each.name for each in workers(client) if any(map(self._is_wanted, each.queues))])
        self._publisher = Publisher(app.conf, report, celery, other_origin(client, celery), needs_reader=not only)
        self._added: list[tuple[_Stored, str, Returning]] = []
        """The jobs in the publisher's batch."""
        self._cancelled: dict[str, int] = {}
        """When jobs in RabbitMQ were cancelled, by their ids."""
        self._counted: set[tuple[str, int]] = set()
        """The jobs of a SQL database that have moved or stay. Each pass may show them again."""
        self._alone: set[str] = set()
        """The children that are the only task of their chain."""

    def _is_wanted(self, queue: str) -> bool:
        return not self._only or main_queue(queue) in self._likely

    def _parts(self) -> list[Any]:
        client = self._client
        parts = {each.name: each for each in known_queues(client, likely=self._likely)}
        if not client.abilities().lists_queues:  # a sender of ordered jobs creates no main queue
            others = {*filter(is_ordered, notes_of(client).existing()), *map(suspects_queue, map(main_queue, parts))}
            for name in sorted(others - parts.keys()):
                parts |= {each.name: each for each in maybe(client, name, is_read=True)}
        return [each for each in parts.values() if self._is_wanted(each.name)]

    def queues(self) -> set[str]:
        """Return the wanted queues that Leveret's broker has."""
        return {main_queue(each.name) for each in self._parts()}

    def run(self, own: Any) -> None:
        """Move all jobs. `own` is kombu's connection to Leveret's broker if that is RabbitMQ, and otherwise None."""
        parts, rabbit = self._parts(), None
        if own is not None:
            rabbit = Rabbit(own, self._report, [each.name for each in parts], lambda key: {key}, is_celerys=False)
            self._read_cancellations(rabbit)
        total = sum(each.ready + (each.delayed or 0) + (each.parked or 0) for each in parts)
        self._report.move_all(lambda: self._batches(rabbit), self._move, total, rabbit.close if rabbit else None)

    def _batches(self, rabbit: Rabbit | None) -> Iterator[list[_Stored]]:
        stored = self._in_store() if self._client.abilities().keeps_gates else iter(())
        while batch := list(islice(stored, BATCH)):
            yield batch
        for taken in rabbit.batches() if rabbit else ():
            yield [_of_rabbitmq(each) for each in taken if self._is_wanted(each.queue)]

    def _in_store(self) -> Iterator[_Stored]:
        parts = self._parts()
        for state in ("running", "parked", "scheduled", "queued"):  # the order in which jobs move
            for part in parts:
                for each in messages(self._client, part.name, state, page=BATCH, in_store=True):
                    due = each.due if state == "scheduled" else 0
                    yield _Stored(part.name, each.id, each.data, due, each.reply, state == "running")

    def _read_cancellations(self, rabbit: Rabbit) -> None:
        """Read them as a worker does: see "Control" in contracts/README.md. A new one marks the end of the stream."""
        self._client.cancel([last := f"migrate-{uuid()}/1"])
        for message in rabbit.stream("leveret.cancelled"):
            for line in message.body.splitlines():
                self._cancelled[json.loads(line).get("id")] = made_at(message.properties.get("message_id", ""))
            if last in self._cancelled:
                return

    def _unfinished(self, batch: list[_Stored]) -> Iterator[tuple[_Stored, str, _Line]]:
        """Yield the jobs of messages that would still run in Leveret, and that have not been counted."""
        jobs: list[tuple[_Stored, str, _Line]] = []
        for each in batch:
            for number, text in enumerate(each.data.splitlines(), 1):
                try:
                    line = msgspec.json.decode(text, type=_Line)
                except msgspec.DecodeError:  # from another program
                    line = _Line()
                jobs.append((each, line.id if line.task and line.id else f"{each.id}/{number}", line))
        ids, client = [job for _, job, _ in jobs], self._client
        states = client.job_states(ids, [each.id for each in batch]) if client.abilities().keeps_results else []
        finished = {job for job, state in zip(ids, states, strict=False) if state in FINISHED}
        for each, job, line in jobs:
            has_ended = job in finished or self._cancelled.get(job, -1) >= line.id_since or line.task == _flows.SKIP
            if not has_ended and (each.waiting or (job, line.id_since) not in self._counted):
                yield each, job, line

    def _move(self, batch: list[_Stored]) -> None:
        """Move the jobs of messages, and mark those as done of which no job is left."""
        can, ended = self._client.abilities(), list[str]()
        for each in batch:
            if each.waiting:
                each.waiting.is_done = not self._report.dry_run
        for each, job, line in self._unfinished(batch):
            try:
                if not self._hand_over(each, job, line):
                    continue
                ended.append(job)
                if can.keeps_results and not can.shows_waiting_jobs:  # RabbitMQ or its store may have a copy
                    self._cancelled[job] = _core.wall_clock()
            except (TypeError, ValueError) as error:
                self._stays(each, job, line.task, error)
            if not each.waiting:
                self._counted.add((job, line.id_since))
        refused = self._publish()
        if not self._report.dry_run:
            self._client.cancel([job for job in ended if job not in refused], messages=[each.id for each in batch])

    def _publish(self) -> set[str]:
        """Publish and count the jobs that were handed over. Return those that Celery's broker has refused."""
        places, refused = self._publisher.publish(), set[str]()
        for place, (each, job, found) in enumerate(self._added):
            if place not in places:
                self._report.count(found.queue, "moved")
                continue
            refused.add(job)
            self._cancelled.pop(job, None)
            self._stays(each, job, found.headers["task"], _REFUSED)
        self._added.clear()
        return refused

    def _stays(self, stored: _Stored, job: str, task: str, why: object) -> None:
        if stored.waiting:
            stored.waiting.is_done = False
        self._report.stays(main_queue(stored.queue), shown_id(job), task or None, why)

    def _hand_over(self, stored: _Stored, job: str, line: _Line) -> bool:
        """Add a job to the batch, and tell whether to cancel it now. Raises TypeError or ValueError if it must stay."""
        if stored.is_running or is_suspects(stored.queue):
            raise ValueError("it may have begun in a worker that was killed; let a Leveret worker finish it")
        only, is_started = _only_job(stored, line)
        if only and is_started:  # the child goes back by itself, and the next pass ends this job
            if (state := self._app.leveret.job(stored_id(only["id"])).state()) == "unknown":
                raise ValueError(_NOT_SINGLE)
            self._alone.add(stored_id(only["id"]))
            return state in FINISHED
        self._report.check_in_time()
        found = self._of_chain(only) if only else self._of_line(stored, shown_id(job), line)
        if (only or shown_id(job) in self._alone) and self._app.broker.cancelled([found.headers["id"]]):
            self._report.count(found.queue, "revoked")
        else:
            self._publisher.add(found)
            self._added.append((stored, job, found))
        return True

    def _of_line(self, stored: _Stored, job: str, line: _Line) -> Returning:
        is_awaited = _core.is_group_reply(stored.reply) and job not in self._alone
        if line.task not in self._app.tasks or line.has_steps or is_awaited:
            raise ValueError(_NOT_SINGLE)
        args, kwargs = for_each(arrived, *arguments(line, _ANY))
        kwargs.pop(REDELIVERED, None)
        headers = _headers(line.task, job, line.headers or {}, line.retry_count) | {"eta": _time(stored.due)}
        # A revoked job that came from Celery has expired here, while its header still has the sender's time.
        if line.expires_at and (not headers["expires"] or line.expires_at <= max(stored.due, _core.wall_clock())):
            headers["expires"] = _time(line.expires_at)
        queue = main_queue(stored.queue)
        level = next((each for each in ("high", "low") if _core.priority_queue(queue, each) in stored.queue), None)
        return Returning(queue, headers, args, kwargs, self._priority(line.headers or {}, level), stored.due)

    def _of_chain(self, packed: Prepared) -> Returning:
        if packed["task"] not in self._app.tasks:
            raise ValueError(_NOT_SINGLE)
        try:
            job = unpacked(packed)
        except Exception as error:  # noqa: BLE001 - from the application's classes
            raise ValueError(f"its arguments cannot be read ({type(error).__name__}); let Leveret run it") from None
        options = job["options"]
        headers = _headers(job["task"], job["id"], options["headers"], options.get("retry_count", 0))
        due = int(datetime.fromisoformat(headers["eta"]).timestamp() * 1000) if headers["eta"] else 0
        priority = self._priority(options["headers"], options.get("priority"))
        return Returning(options["queue"], headers, job["args"], job["kwargs"], priority, due)

    def _priority(self, headers: dict[str, Any], level: str | None) -> int:
        """Return the number with which a job was sent, or else the first one that means its priority."""
        given = headers.get(HEADER, {}).get("priority")
        numbers = [number for number, name in self._app.conf.leveret_priorities.items() if name == level]
        return given if type(given) is int else numbers[0] if numbers and level != "normal" else 0


def _of_rabbitmq(each: Waiting) -> _Stored:
    message = each.message
    due, about = int(message.headers.get("x-leveret-due", 0)), message.properties
    reply = about.get("reply_to", "")
    return _Stored(each.queue, about.get("message_id") or uuid(), message.body, due, reply, waiting=each)
