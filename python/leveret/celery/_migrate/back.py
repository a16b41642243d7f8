"""Returns waiting jobs to Celery: each is published there, and then cancelled in Leveret."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from importlib import import_module
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.jobs import messages
from leveret._admin.names import is_suspects, main_queue
from leveret._admin.queues import known_queues
from leveret._admin.workers import workers
from leveret._base.job_ids import made_at, shown_id
from leveret._jobs.states import FINISHED
from leveret._tasks.publishing import connection_of
from leveret._types.arguments import JobLine, arguments, parameters_of
from leveret.celery import _flows
from leveret.celery._migrate.brokers import BATCH, Rabbit, check_redis_prefix, state_of
from leveret.celery._sending import HEADER
from leveret.celery._state import uuid
from leveret.celery._values import arrived, for_each
from leveret.celery.result import REDELIVERED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret.celery._migrate.report import Report

_FIRST_DELAY, _DELAYED_DELIVERY, _LONGEST_DELAY = "celery_delayed_27", "celery_delayed_delivery", 2**28 - 1
"""Where Celery's delayed delivery begins and ends, and its most seconds."""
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


def _time(milliseconds: int | None) -> str | None:
    return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat() if milliseconds else None


class Back:
    """Moves the jobs of an app's broker to a connection of kombu."""

    def __init__(self, app: Any, report: Report, celery: Any, likely: list[str], *, only: bool) -> None:
        """Find the queues. Those of RabbitMQ are `likely` to have these names, and perhaps `only` these are wanted."""
        self._app, self._report, self._celery = app, report, celery
        self._client = client = connection_of(app.leveret).client()
        self._only = likely if only else None
        self._parts = [each for each in known_queues(client, likely=likely) if self._is_wanted(each.name)]
        report.check_stopped([each.name for each in workers(client) if any(map(self._is_wanted, each.queues))])
        self._kombu = import_module("kombu")
        self._producer = self._kombu.Producer(celery.channel())
        self._is_amqp = celery.transport.driver_type == "amqp"
        if self._is_amqp:
            self._producer.channel.tx_select()  # one wait for a batch, where kombu would confirm each message
        else:
            report.notes += check_redis_prefix(celery)
        # A worker of a quorum queue that holds jobs with an ETA takes no others.
        self._delays_natively = self._is_amqp and state_of(celery, _FIRST_DELAY) is not None
        self._declared: set[str] = set()
        self._cancelled: dict[str, int] = {}
        """When jobs in RabbitMQ were cancelled, by their ids."""

    def _is_wanted(self, queue: str) -> bool:
        return self._only is None or main_queue(queue) in self._only

    def run(self, own: Any) -> None:
        """Move all jobs. `own` is kombu's connection to Leveret's broker if that is RabbitMQ, and otherwise None."""
        total = sum(each.ready + (each.delayed or 0) + (each.parked or 0) for each in self._parts)
        stored = self._in_store() if self._client.abilities().keeps_gates else iter(())
        for batch in self._report.over(iter(lambda: list(islice(stored, BATCH)), list[_Stored]()), total):
            self._move([*{(each.id, each.data): each for each in batch}.values()])  # one that became due is read twice
        if own is None:
            return
        rabbit = Rabbit(own, self._app.conf, [each.name for each in self._parts], "leveret.delay.32ms.v2.")
        self._read_cancellations(rabbit)
        for taken in self._report.over(rabbit.batches(), rabbit.total()):
            wanted = [each for each in taken if self._is_wanted(each.queue)]
            for each, is_done in zip(wanted, self._move([*map(_of_rabbitmq, wanted)]), strict=True):
                each.is_done = is_done

    def _in_store(self) -> Iterator[_Stored]:
        for state in ("running", "parked", "scheduled", "queued"):  # the order in which jobs move
            for part in self._parts:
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

    def _move(self, batch: list[_Stored]) -> list[bool]:
        """Move the jobs of messages. Tell for each message whether none of its jobs is left."""
        done, client = [not self._report.dry_run] * len(batch), self._client
        jobs: list[tuple[int, str, _Line]] = []
        for place, each in enumerate(batch):
            for number, text in enumerate(each.data.splitlines(), 1):
                try:
                    line = msgspec.json.decode(text, type=_Line)
                except msgspec.DecodeError:  # from another program
                    line = _Line()
                jobs.append((place, line.id if line.task and line.id else f"{each.id}/{number}", line))
        seen_in = [each.id for each in batch]
        states = client.job_states([job for _, job, _ in jobs], seen_in) if client.abilities().keeps_results else []
        finished = {job for (_, job, _), state in zip(jobs, states, strict=False) if state in FINISHED}
        moved: list[str] = []
        for place, job, line in jobs:
            queue = main_queue(batch[place].queue)
            if job in finished or self._cancelled.get(job, -1) >= line.id_since or line.task == _flows.SKIP:
                continue
            try:
                self._publish(batch[place], shown_id(job), line)
                moved.append(job)
                if states and not client.abilities().shows_waiting_jobs:  # RabbitMQ or its store may have a copy
                    self._cancelled[job] = _core.wall_clock()
                self._report.count(queue, "moved")
            except (TypeError, ValueError) as error:
                done[place] = False
                self._report.stays(queue, shown_id(job), line.task or None, error)
        if not self._report.dry_run:
            if self._is_amqp:
                self._producer.channel.tx_commit()
            client.cancel(moved, messages=seen_in)
        return done

    def _publish(self, stored: _Stored, job: str, line: _Line) -> None:
        """Publish a job in Celery's protocol 2. Raises TypeError or ValueError if it must stay."""
        headers, queue = dict(line.headers or {}), main_queue(stored.queue)
        own = headers.pop(HEADER, {})
        if stored.is_running or is_suspects(stored.queue):
            raise ValueError("it may have begun in a worker that was killed; let a Leveret worker finish it")
        if line.task not in self._app.tasks or line.has_steps or stored.reply.startswith("gate:"):
            raise ValueError("it is in a chain or chord, has a callback, or is not a task of -A; let Leveret run it")
        args, kwargs = for_each(arrived, *arguments(line, _ANY))
        kwargs.pop(REDELIVERED, None)
        try:
            body = import_module("kombu.utils.json").dumps([args, kwargs, {}])
        except TypeError as error:
            raise TypeError(f"Celery cannot send its arguments ({error}); let a Leveret worker finish it") from None
        job = own.get("id", job)
        headers |= {"lang": "py", "task": line.task, "id": job, "retries": line.retry_count, "eta": _time(stored.due)}
        headers |= {"expires": own.get("expires") or _time(line.expires_at), "group": own.get("group_id")}
        headers |= {name: own.get(name) for name in ("group_index", "ignore_result", "parent_id")}
        headers |= {
            "root_id": own.get("root_id", job),
            "timelimit": [own.get("time_limit"), own.get("soft_time_limit")],
        }
        if self._report.dry_run:
            return
        self._declare(queue)
        about = {"content_type": "application/json", "content_encoding": "utf-8", "delivery_mode": 2}
        priority = self._priority(stored.queue, own.get("priority"))
        key, delay = queue, min((stored.due - _core.wall_clock()) // 1000, _LONGEST_DELAY)
        if self._delays_natively and delay > 0:
            about["exchange"] = _FIRST_DELAY
            key = import_module("kombu.transport.native_delayed_delivery").calculate_routing_key(delay, queue)
        self._producer.publish(body, key, priority=priority, headers=headers, correlation_id=job, **about)

    def _priority(self, part: str, given: Any) -> int:
        """Return the number with which a job was sent, or else the first one that means its priority."""
        level = next(
            (each for each in ("high", "low") if _core.priority_queue(main_queue(part), each) in part), "normal"
        )
        numbers = [number for number, name in self._app.conf.leveret_priorities.items() if name == level]
        return given if type(given) is int else numbers[0] if numbers and level != "normal" else 0

    def _declare(self, name: str) -> None:
        """Create a queue as the app's Celery workers would. One that exists stays as it is, whatever its type."""
        if name in self._declared:
            return
        conf, kombu = self._app.conf, self._kombu
        self._declared.add(name)
        if not (self._is_amqp and state_of(self._celery, name)):
            kind = {"x-queue-type": "quorum"} if conf.get("task_default_queue_type") == "quorum" else {}
            given = next((each for each in conf.task_queues or () if getattr(each, "name", "") == name), None)
            queue = (given or kombu.Queue(name, kombu.Exchange(name), name, queue_arguments=kind))(
                self._producer.channel
            )
            queue.max_priority = queue.max_priority or conf.task_queue_max_priority
            queue.declare()
        if self._delays_natively:
            self._producer.channel.queue_bind(name, _DELAYED_DELIVERY, f"#.{name}")


def _of_rabbitmq(each: Any) -> _Stored:
    message = each.message
    due, about = int(message.headers.get("x-leveret-due", 0)), message.properties
    return _Stored(each.queue, about.get("message_id") or uuid(), message.body, due, about.get("reply_to", ""))
