"""Turns Celery's messages into the jobs that `apply_async` would have sent, and stores them."""

from __future__ import annotations

import hashlib
import re
import select
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import NAMESPACE_OID, uuid5

from leveret import _core
from leveret._base.job_ids import Label, split_id
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret.celery import _flows
from leveret.celery._migrate.formats import DECODED, FORMATS
from leveret.celery._moved_jobs import MOVED_AT, MOVED_FROM, marker_of, outdate_copies, read_marker
from leveret.celery._packing import queues
from leveret.celery._sending import HEADER, Prepared, call_of, translated
from leveret.celery._state import stored_id
from leveret.celery._trees import as_list, named, tree
from leveret.celery._values import encoded
from leveret.errors import Unsupported

if TYPE_CHECKING:
    from leveret._options.settings import OneSend
    from leveret.celery._migrate.brokers import Waiting
    from leveret.celery._migrate.open_batches import OpenBatches
    from leveret.celery._migrate.report import Report

_AS_OPTIONS = ("group_index", "ignore_result", "parent_id", "retries", "root_id")
_NOT_OF_APP = re.compile(
    "argsrepr|compression|eta|expires|group|group_index|id|ignore_result|kwargsrepr|lang|meth|origin|parent_id|"
    "redelivered|replaced_task_nesting|retries|root_id|shadow|stamped_headers|stamps|task|(soft_)?time_?limit|"
    "x-(death|(first|last)-death-.*|(acquired|delivery)-count|leveret-copied-by)"
)
"""The headers of Celery, of RabbitMQ and of this command."""
_UUID = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")
_EXPIRED = {"countdown": 1, "expires": 0}
"""The options of a job that ends as REVOKED without running. The delay outlasts the shortest expiry."""
_ID_TAKEN = "another job has its id or key; migrate again when that has finished"
_IN_CHORD = "it is part of a chord that has begun, which only Celery can finish; let a Celery worker run it"


class _Job(NamedTuple):
    id: str
    task: str
    send: OneSend
    alone: Prepared | None
    """None if other tasks follow it."""


def _decoded(message: Any) -> tuple[dict[str, Any], Any, Any, dict[str, Any]]:
    """Return the fields of a message in protocol 1 or 2, its arguments, and the signatures that follow it."""
    if message is None:
        raise ValueError("it is not a message of Celery; delete it")
    if message.content_type not in DECODED:
        raise ValueError(f"its format {message.content_type} is never decoded; let a Celery worker run it")
    message.accept = DECODED
    try:
        body = message.decode()
        if hasattr(body, "keys"):
            fields = {"group": body.get("taskset"), **body, **message.headers}
            body = fields.get("args"), fields.get("kwargs"), fields
        else:
            fields = message.headers
        args, kwargs, following = body
        fields = {**fields, "task": fields["task"], "id": str(fields["id"])}
        return fields, list(args or ()), dict(kwargs or {}), dict(following or {})
    except Exception as error:  # noqa: BLE001 - from any decoder, whose text may repeat an argument
        remedy = (
            "if it is a job, install the packages for its format and compression, and register its types in the app"
        )
        raise ValueError(f"its body cannot be read ({type(error).__name__}); {remedy}") from None


def _fingerprint(message: Any) -> str:
    """Return what tells a message from a retry or another send with its id. On Redis, each has a random tag."""
    marks = [message.properties.get(name) for name in ("delivery_tag", "reply_to")]
    marks += [message.headers.get(name) for name in ("task", "retries", "eta", "origin")]
    return hashlib.sha256(repr((marks, message.body)).encode()).hexdigest()[:16]


def _may_have_been_read(message: Any) -> bool:
    return "delivery_tag" in message.properties or bool(message.delivery_info.get("redelivered"))


def _ids(batch: list[Waiting]) -> dict[int, str]:
    found: dict[int, str] = {}
    for place, each in enumerate(batch):
        with suppress(ValueError):
            found[place] = _decoded(each.message)[0]["id"]
    return found


def _has_passed(moment: Any) -> bool:
    found = datetime.fromisoformat(str(moment))
    return found.replace(tzinfo=found.tzinfo or UTC).timestamp() <= time.time()


class Forward:
    """Stores Celery's messages at the broker of an app."""

    def __init__(
        self, app: Any, report: Report, revoked: set[str], batches: OpenBatches | None, *, moves_held: bool
    ) -> None:
        """`moves_held`: no worker of Celery can be running the jobs that it has taken."""
        self._batches, self._moves_held = batches, moves_held
        self._app, self._report, self._revoked = app, report, revoked
        self._client = connection_of(app.leveret).client()
        self._answers = _core.SentQueue()
        self._answered = select.poll()
        self._answered.register(self._answers, select.POLLIN)

    @property
    def _moved_at(self) -> int:
        return self._batches.began if self._batches else 0

    def _task(self, name: str) -> Any:
        if name not in self._app.tasks:
            raise ValueError(f'the app has no task "{name}"; give -A the app that has it, or leave it to Celery')
        return self._app.tasks[name]

    def _signature(self, given: Any, *, in_chord: bool = False) -> dict[str, Any]:
        """Return a signature that has not been sent yet, without what Celery has added to it. Raises as its send."""
        options, kwargs = dict[str, Any](given.get("options") or ()), dict[str, Any](given.get("kwargs") or ())
        if options.pop("chord", None) and not in_chord:
            raise ValueError(_IN_CHORD)
        for name in ("reply_to", "parent_id", "chord_size", *(options.pop("stamped_headers", None) or ())):
            options.pop(name, None)
        if options.get("serializer") in FORMATS:
            del options["serializer"]
        links = {name: [*map(self._signature, as_list(options.pop(name, None)))] for name in ("link", "link_error")}
        if (kind := given.get("subtask_type")) is None:
            options |= _EXPIRED if options.get("task_id") in self._revoked else {}
            translated(self._app, self._task(given["task"]).name, options)
        else:
            members = "header" if kind == "chord" else "tasks"
            in_header = in_chord or kind == "chord"
            kwargs[members] = [self._signature(each, in_chord=in_header) for each in as_list(kwargs[members])]
            options = {name: value for name, value in options.items() if name != "task_id" or kind == "group"}
            if kind == "chord":
                kwargs["body"] = self._signature(kwargs["body"], in_chord=in_chord)
        return {**given, "kwargs": kwargs, "options": options | links}

    def _options(self, each: Waiting, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the options of `apply_async` for a message."""
        conf, task = self._app.conf, self._task(fields["task"])
        options = {name: fields.get(name) for name in (*_AS_OPTIONS, "eta", "expires")}
        options |= dict.fromkeys(("queue", "exchange", "routing_key"), each.queue)  # whatever the routes say today
        options["time_limit"], options["soft_time_limit"] = fields.get("timelimit") or (None, None)
        options["group_id"] = fields.get("group")
        options["headers"] = {name: it for name, it in each.message.headers.items() if not _NOT_OF_APP.fullmatch(name)}
        if (priority := each.message.properties.get("priority")) or priority in conf.leveret_priorities:
            options["priority"] = priority  # kombu writes 0 if there is none
        if fields["id"] in self._revoked or (options["expires"] and _has_passed(options["expires"])):
            return options | _EXPIRED
        if not options["expires"] and (task.expires or conf.task_default_expires):
            options["expires"] = "9999-01-01T00:00:00"
        return options

    def _check_free(self, each: Waiting, eta: Any) -> None:
        """Raise ValueError if a job's queue is unknown, or if a worker of Celery may be running it."""
        self._report.check_in_time()
        if each.unrouted is not None:
            raise ValueError(
                "its routing key does not lead to exactly one known queue; add "
                f'kombu.Queue(NAME, routing_key="{each.unrouted}") to the app\'s task_queues'
            )
        if each.is_held and not self._moves_held and (not eta or _has_passed(eta)):
            raise ValueError(
                "a Celery worker has taken it, and may be running it; when all have exited, run the command again "
                "with --workers-exited"
            )

    def _job(self, each: Waiting) -> _Job:
        """Return the job for a message. This calls neither `apply_async` nor signals: the sender has done that."""
        app, (fields, args, kwargs, following) = self._app, _decoded(each.message)
        task, job_id = fields["task"], fields["id"]
        self._check_free(each, fields.get("eta"))
        if following.get("chord") or task == "celery.chord_unlock":
            raise ValueError(_IN_CHORD)
        job: Prepared = {"task": task, "id": job_id, "args": args, "kwargs": kwargs}
        job |= {"options": translated(app, task, self._options(each, fields), job), "made": time.time()}
        own = job["options"]["headers"][HEADER]
        own |= {name: str(fields[name]) for name in ("eta", "expires") if fields.get(name)}
        own |= {"id": job_id} if stored_id(job_id) != job_id else {}
        own |= {MOVED_FROM: _fingerprint(each.message), MOVED_AT: self._moved_at}
        if is_alone := not any(map(following.get, ("callbacks", "errbacks", "chain"))):
            call: Any = call_of(app, job)
            sender = call.sender
        else:
            call = self._walker(job, following)
            sender = call.sender.options(id=Label(f"migrated-{uuid5(NAMESPACE_OID, job_id).hex}"), ignore_result=True)
        send = spec_of(sender).prepared(call.positional, call.keywords)
        return _Job(job_id, task, send, job if is_alone else None)

    def _walker(self, job: Prepared, following: dict[str, Any]) -> Any:
        """Return the job that walks a job with its callbacks and the rest of its chain."""
        app, own = self._app, job["options"]["headers"][HEADER]
        app.broker.check_steps()
        options = {"task_id": job["id"], "link": following.get("callbacks"), "link_error": following.get("errbacks")}
        steps = [{"task": job["task"], "options": options}, *reversed(following.get("chain") or ())]
        chain = named(tree({"subtask_type": "chain", "kwargs": {"tasks": [*map(self._signature, steps)]}}))
        chain["chain"][0]["job"] = job
        _flows.prepare(app, chain, (), {})
        chain |= {"moves": True} if len(set(queues(app, chain))) > 1 else {}
        chain["migrated"] = [marker_of(job["id"], own[MOVED_FROM]), own[MOVED_AT]]
        return _flows.walking(app, chain, own.get("root_id", job["id"]), own.get("parent_id"))

    def _is_there(self, job: _Job) -> bool:
        """Tell whether the unfinished job that has this one's id or key is a copy of it, as after a kill."""
        stored = job.send.envelope.chosen_id
        info = self._app.leveret.find_job(stored)
        if not (job.alone and info and info.task):  # RabbitMQ does not show it; but nobody gives two jobs one random id
            return bool(_UUID.fullmatch(job.id) and self._client.is_id_held(stored))
        sent = job.task, job.alone["options"]["headers"][HEADER].get("eta"), job.send.args, job.send.kwargs
        return encoded(sent) == encoded((info.task, info.headers.get(HEADER, {}).get("eta"), info.args, info.kwargs))

    def _stays(self, each: Waiting, why: object) -> None:
        headers: dict[str, Any] = getattr(each.message, "headers", {})
        job = headers.get("id") or getattr(each.message, "properties", {}).get("correlation_id")
        self._report.stays(each.queue, job and str(job), str(headers.get("task") or "") or None, why)

    def _add_revoked(self, ids: dict[int, str]) -> None:
        """Learn which jobs the new release has revoked while they were still in Celery's broker."""
        given = {stored_id(job): job for job in ids.values() if self._client.abilities().keeps_gates}
        self._revoked |= {given[stored] for stored in self._app.broker.cancelled([*given])}

    def _moved_before(self, batch: list[Waiting], ids: dict[int, str]) -> set[int]:
        """Return the places of the messages whose jobs have a record. Only that shows a job that had no attempt."""
        stored = {place: stored_id(job) for place, job in ids.items() if _may_have_been_read(batch[place].message)}
        if not (stored and self._client.abilities().keeps_results):
            return set()
        states = self._client.job_states(["{}/{}".format(*split_id(job)) for job in stored.values()])
        return {
            place
            for (place, job), state in zip(stored.items(), states, strict=True)
            if state not in {"unknown", "cancelled"}  # one that has gone back is cancelled
            and (info := self._app.leveret.find_job(job))
            and info.headers.get(HEADER, {}).get(MOVED_FROM) == _fingerprint(batch[place].message)
        }

    def _open(self, batch: list[Waiting], ids: dict[int, str]) -> dict[int, str]:
        """Store that a batch is moving. Return the markers of its jobs that a killed run may have sent, by place."""
        if self._batches is None or not ids:
            return {}
        markers = {place: marker_of(job, _fingerprint(batch[place].message)) for place, job in ids.items()}
        self._batches.begin([*markers.values()])
        return {place: marker for place, marker in markers.items() if marker in self._batches.of_earlier_runs}

    def _was_sent(self, job: _Job, marker: str | None, *, has_record: bool) -> bool:
        """Tell whether a killed run has stored a job. If that is unknown, outdate its copy, and return False.

        `marker` is None unless the job was in that run's batch. Raises ValueError if only the job's begin would tell.
        """
        if marker is None:
            return has_record
        client, stored = self._client, job.send.envelope.chosen_id
        is_reserved = client.is_id_only_reserved(stored)
        is_held = not is_reserved and client.is_id_held(stored)  # before the marker: the job may finish meanwhile
        marked = read_marker(client, marker)
        # The record of an outdated copy does not count.
        if marked.has_begun or (has_record and not marked.valid_from) or (is_held and self._is_there(job)):
            return True
        if is_held and job.id not in self._revoked:
            raise ValueError(_ID_TAKEN)
        return bool(is_reserved or marked.valid_from) and not outdate_copies(client, marker, self._moved_at)

    def move(self, batch: list[Waiting]) -> None:
        """Store the jobs of messages, and mark those as done. Raises if the broker fails."""
        self._add_revoked(ids := _ids(batch))
        moved, doubtful = self._moved_before(batch, ids), self._open(batch, ids)
        sent: dict[int, _Job] = {}
        for place, each in enumerate(batch):
            try:
                job = self._job(each)
                if self._report.dry_run:
                    job.send.line()
                    self._count(each, job)
                elif self._was_sent(job, doubtful.get(place), has_record=place in moved):
                    each.is_done = True
                    self._count(each, job)
                else:
                    self._client.send_soon(*job.send, self._answers, place)
                    sent[place] = job
            except _flows.PASSING:
                raise
            except (AttributeError, LookupError, RecursionError, TypeError, Unsupported, ValueError) as error:
                self._stays(each, error)
        while sent:
            self._answered.poll()
            for place, _, line, _, refused in self._answers.take():
                each, job = batch[place], sent.pop(place)
                if isinstance(refused, _flows.PASSING):
                    raise refused
                if refused is not None or (line < 0 and job.id not in self._revoked and not self._is_there(job)):
                    self._stays(each, refused or _ID_TAKEN)
                else:
                    each.is_done = True
                    self._count(each, job)

    def _count(self, each: Waiting, job: _Job) -> None:
        self._report.count(each.queue, "revoked" if job.id in self._revoked else "moved")
