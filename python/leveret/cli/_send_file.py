"""`leveret send --from`: sends each job of a file as `leveret send` sends one."""

from __future__ import annotations

import select
from collections import Counter
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import click
import msgspec

from leveret import _core
from leveret._admin.queues.default_queue import DEFAULT_QUEUE
from leveret._base.config import lookup
from leveret._base.errors import Error
from leveret._base.queue_names import is_ordered, main_queue
from leveret._options.settings import Settings
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import sender_of
from leveret._tasks.spec import spec_of
from leveret.cli import _common
from leveret.cli._destination import queues_of
from leveret.cli._job_file import JobFile

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from leveret._tasks.sender import Sender
    from leveret.app import App

_ON_THEIR_WAY = 256
"""Messages without an answer."""


class _Named(msgspec.Struct):
    task: str = ""
    """Empty in an object of another program."""


_NAMES = msgspec.json.Decoder(_Named)
_MEMBERS = msgspec.json.Decoder(dict[str, msgspec.Raw])


class _Message(NamedTuple):
    envelope: _core.Envelope
    line: int
    """The number of its first job's line."""
    jobs: list[bytes]


class _Sent:
    """What the broker has stored."""

    def __init__(self) -> None:
        self.jobs: Counter[str] = Counter()
        """By queue, without those that were there already."""
        self.messages = 0

    def add(self, queue: str, jobs: int) -> None:
        self.jobs[queue] += jobs
        self.messages += jobs > 0


def send_file(app: App, source: str, options: Mapping[str, Any], *, as_json: bool) -> None:
    """Check all jobs of a file, then send them, and print how many went where."""
    plain = Settings(DEFAULT_QUEUE).changed(**options)
    with closing(JobFile(source)) as file:
        tasks = _Tasks(app, options)
        total = tasks.check(file)
        client = connection_of(app).client()
        queues = tasks.find_queues(client) or {plain.queue}
        if tasks.senders or len(queues) > 1:
            sent = _send_messages(client, _packed(tasks.prepared(file), lookup("batch_bytes").value))
        else:
            sent = _send_blocks(client, file, plain.changed(queue=min(queues), shards=plain.shards).envelope(), total)
    count, names = sent.jobs.total(), sorted(sent.jobs)
    if as_json:
        queue = names[0] if len(names) == 1 else None
        _common.emit({"url": app.url, "queue": queue, "jobs": count, "messages": sent.messages, "queues": sent.jobs})
    else:
        there = f"; {total - count:,} {'was' if total - count == 1 else 'were'} there already" if total > count else ""
        print(f"sent {count:,} job{'s' if count != 1 else ''} to {', '.join(names)} at {client.where()}{there}")


class _Tasks:
    """The tasks of a file, and how their jobs are sent."""

    def __init__(self, app: App, options: Mapping[str, Any]) -> None:
        self._app, self._options = app, options
        self.senders: dict[str, Sender[..., Any]] = {}
        """Of the tasks that the app has. If it has middleware, of all tasks."""
        self._others: dict[str, Settings] = {}
        """Of the tasks that the app does not have."""

    def check(self, file: JobFile) -> int:
        """Raise ValueError for the first job that cannot be sent. Return the number of jobs."""
        total, known = 0, self._app.load()
        with_middleware = bool(connection_of(self._app).middleware)
        for block in file.blocks():
            total += len(block.numbers)
            tasks = [each.task for each in _NAMES.decode_lines(block.lines)]
            for task in dict.fromkeys(tasks):
                if task not in known:
                    self._others.setdefault(task, Settings(DEFAULT_QUEUE))
                if task not in self.senders and (task in known or (task and with_middleware)):
                    self.senders[task] = sender_of(self._app, task).options(**self._options)
            jobs = zip(block.numbers, tasks, block.lines.split(b"\n"), strict=False) if self.senders else ()
            for number, task, line in jobs:
                try:
                    if task in self.senders:
                        job = _Job.of(self.senders[task], line)
                        job.sender.check(*job.args, **job.kwargs)
                except (TypeError, ValueError) as error:
                    raise file.refusal(number, error) from None
        return total

    def find_queues(self, client: _core.Client) -> set[str]:
        """Choose the queues of the tasks that the app does not have, and return them."""
        given = self._options["queue"]
        names = [task for task in self._others if task]
        reported = queues_of(client, names) if names and not given else {}
        for task in self._others:
            options: dict[str, Any] = {**self._options, "queue": given or reported.get(task, DEFAULT_QUEUE)}
            self._others[task] = Settings(DEFAULT_QUEUE).changed(**options)
            if task in self.senders:
                self.senders[task] = sender_of(self._app, task).options(**options)
        return {settings.queue for settings in self._others.values()}

    def prepared(self, file: JobFile) -> Iterator[_Message]:
        """Give each job as a message of its own. This runs middleware."""
        for block in file.blocks():
            for number, line in zip(block.numbers, block.lines.split(b"\n"), strict=False):
                task = _NAMES.decode(line).task
                if task in self.senders:
                    try:
                        envelope, written = _Job.of(self.senders[task], line).prepared()
                    except Exception as error:
                        raise _Stopped(number, error) from error
                else:
                    envelope, written = self._others[task].envelope(), line
                yield _Message(envelope, number, [written + b"\n"])


class _Stopped(Exception):  # noqa: N818 - it says where, and carries the error
    """A job could not be sent, though the file was checked."""

    def __init__(self, line: int, error: Exception) -> None:
        super().__init__(str(error))
        self.line = line


class _Job(NamedTuple):
    """A line, as a call of its task."""

    sender: Sender[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    members: dict[str, msgspec.Raw]
    """The rest of the line, which wins over the task's settings."""

    @classmethod
    def of(cls, sender: Sender[..., Any], line: bytes) -> _Job:
        members = {name: value for name, value in _MEMBERS.decode(line).items() if bytes(value) != b"null"}
        del members["task"]
        if bytes(members.get("retry_count", b"")) == b"0":
            del members["retry_count"]
        args, kwargs = (
            msgspec.json.decode(members.pop(name, none)) for name, none in (("args", b"[]"), ("kwargs", b"{}"))
        )
        if "max_retries" in members:
            members.setdefault("retries_of_task", msgspec.Raw(b"false"))
        if "headers" in members:
            sender = sender.options(headers=msgspec.json.decode(members.pop("headers")))
        if "id" in members and b"/" not in bytes(members["id"]):  # with a slash it is copied from an earlier job
            sender = sender.options(id=msgspec.json.decode(members.pop("id")))
        return cls(sender, tuple(args), kwargs, members)

    def prepared(self) -> tuple[_core.Envelope, bytes]:
        one = spec_of(self.sender).prepared(self.args, self.kwargs)
        line = one.line().rstrip(b"\n")
        if self.members:
            line = msgspec.json.encode(_MEMBERS.decode(line) | self.members)
        return one.envelope, line


def _packed(singles: Iterable[_Message], most_bytes: int) -> Iterator[_Message]:
    """Join messages that follow each other and can be one."""
    message: _Message | None = None
    size = 0
    try:
        for single in singles:
            size += len(single.jobs[0])
            if message and message.envelope.can_share_message(single.envelope) and size <= most_bytes:
                message.jobs.extend(single.jobs)
                continue
            if message:
                yield message
            message, size = single, len(single.jobs[0])
    except _Stopped:
        if message:
            yield message
        raise
    if message:
        yield message


def _send_messages(client: _core.Client, messages: Iterable[_Message]) -> _Sent:
    """Send messages without waiting for each. Raises ClickException, which says what was sent."""
    answers = _core.SentQueue()
    answered = select.poll()
    answered.register(answers, select.POLLIN)
    sent = _Sent()
    waiting: dict[int, _Message] = {}
    stored: list[tuple[int, int]] = []
    failures: list[_Stopped] = []

    def take(most: int) -> None:
        while len(waiting) > most:
            answered.poll()
            for line, _id, _number, jobs, error in answers.take():
                message = waiting.pop(line)
                if error is None:
                    queue = message.envelope.queue
                    sent.add(main_queue(queue) if is_ordered(queue) else queue, jobs and len(message.jobs))
                    stored.append((line, len(message.jobs)))
                else:
                    failures.append(_Stopped(line, error))

    try:
        for message in messages:
            take(_ON_THEIR_WAY - 1)
            if failures:
                break
            _hand_over(client, message, answers)
            waiting[message.line] = message
    except _Stopped as stopped:
        failures.append(stopped)
    take(0)
    if not failures:
        return sent
    first = min(failures, key=lambda each: each.line)
    behind = sum(jobs for line, jobs in stored if line > first.line)
    raise click.ClickException(
        f"line {first.line}: {first}; the jobs before it were sent"
        + (f", and {behind:,} of the later ones" if behind else f": go on from line {first.line}")
    )


def _hand_over(client: _core.Client, message: _Message, answers: _core.SentQueue) -> None:
    try:
        client.send_line_soon(b"".join(message.jobs), message.envelope, answers, message.line, jobs=len(message.jobs))
    except (Error, ValueError) as error:
        raise _Stopped(message.line, error) from error


def _send_blocks(client: _core.Client, file: JobFile, envelope: _core.Envelope, total: int) -> _Sent:
    """Send all lines as they are, to one queue. Python reads none of them."""
    blocks = ((block.lines, len(block.numbers)) for block in file.blocks())
    messages, failed, *_ = client.send_blocks(blocks, envelope)
    sent = _Sent()
    sent.jobs[envelope.queue] = count = sum(jobs for _, jobs in messages)
    sent.messages = len(messages)
    if failed is not None:
        line = next(islice((number for block in file.blocks() for number in block.numbers), count, None), 1)
        raise click.ClickException(f"{failed}; the first {count} of {total} jobs were sent: go on from line {line}")
    return sent
