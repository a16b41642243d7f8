"""What a schedule is: when, and which job. It is stored, so that a worker can send the job without the task's code."""

from __future__ import annotations

import zlib
from hashlib import sha256
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._base.tick_ids import ZONE
from leveret._tasks.cron import Cron, Every, When
from leveret._tasks.middleware import outermost_package, that_define
from leveret._tasks.registry import AnyApp, registry_of
from leveret._tasks.spec import spec_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Envelope
    from leveret._tasks.task import Args

ANYBODYS = ""
"""The application name of schedules that any worker can send."""
_MOST_NAME_BYTES = 200
_MOST_JOB_BYTES = 1 << 20
"""Each worker keeps all schedules in memory."""
_PLAIN = 50_000
"""Bytes up to which definitions are stored as they are."""

type _Claim = tuple[str, int, int]
_FIELDS = msgspec.json.Decoder(dict[str, msgspec.Raw])


class Definition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A schedule as it is stored."""

    name: str
    task: str
    queue: str
    line: str
    """The job, without its line feed."""
    cron: str = ""
    tz: str = "UTC"
    every: int = 0
    missed: int | None = None
    overlap: bool = False
    expires_ms: int | None = None
    shards: int = 1
    once: _Claim | None = None
    """The key that the task's jobs hold while they wait or run."""
    application: str = ANYBODYS
    """The application whose workers must send the job, because its middleware sees the job first."""
    ended: str = ""
    """The queue that gets a notice when the job finishes."""
    max_crashes: int = 0
    """After how many crashes the job is dead; 0 uses the worker's setting."""
    unread: bool = False
    """Whether it is a row of a table that cannot be read now. It sends nothing, and keeps its state."""
    strict_key: str = ""

    @property
    def when(self) -> When:
        """Return when it is due."""
        if self.every:
            return Every(self.every, self.missed, self.overlap)
        return Cron(self.cron, self.tz, self.missed, self.overlap)

    def envelope(self, message: str, claim: _Claim | None, chosen_id: str, *, want_results: bool = True) -> Envelope:
        """Return where its jobs are sent, in a message with this id."""
        from leveret import _core

        return _core.Envelope(
            self.queue,
            want_results=want_results,
            shards=self.shards,
            claim=claim,
            ended=self.ended,
            max_crashes=self.max_crashes,
            chosen_id=chosen_id,
            id_is_label=True,  # only the leader sends it, and a refusal would stop the schedule
            message_id=message,
            strict_key=self.strict_key,
        )

    def body(self, now: int, line: str = "") -> bytes:
        """Return the job as it is sent at that time: its line, or another one."""
        line = line or self.line
        if self.tz != "UTC":
            fields = _FIELDS.decode(line)
            headers = _FIELDS.decode(fields["headers"]) if "headers" in fields else {}
            line = msgspec.json.encode({**fields, "headers": {**headers, ZONE: self.tz}}).decode()
        if self.expires_ms is None:
            return f"{line}\n".encode()
        return f'{{"expires_at":{now + self.expires_ms},{line[1:]}\n'.encode()


def checksum(name: str) -> int:
    """Return what a `Maker` has in place of a name."""
    return zlib.crc32(name.encode(errors="replace"))


class Maker(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a version says about its application, to tell it from another application of the same name."""

    queues: tuple[int, ...]
    """Checksums of the names of its tasks' queues."""
    tasks: tuple[int, ...]
    """Checksums of the names of its tasks."""
    modules: tuple[int, ...]
    """Checksums of the names of its tasks' modules."""
    package: str | None = None
    """With `App(name=…)`: what the application is called without it."""
    table: bool = False
    sends: bool = False
    """Whether its middleware sees the job of a schedule in its code."""
    keeps_dead: bool = False

    @property
    def work(self) -> tuple[bool, bool, bool]:
        """Return which work needs this version's code. The version with the greatest value leads its application."""
        return self.table, self.sends, self.keeps_dead

    def may_be_another(self, other: Maker) -> bool:
        """Tell whether two makers look like different applications. A deployment can look the same."""
        if self.package is not None or other.package is not None:
            return False
        return set(self.queues).isdisjoint(other.queues) or set(self.tasks).isdisjoint(other.tasks)

    def is_another(self, other: Maker) -> bool:
        """Tell whether two makers are different applications, and neither versions nor parts of one."""
        if not self.may_be_another(other) or set(self.modules).isdisjoint(other.modules):
            return False
        common = len(set(self.tasks).intersection(other.tasks))
        return set(self.queues).isdisjoint(other.queues) and 2 * common <= min(len(self.tasks), len(other.tasks))


class Group(msgspec.Struct, omit_defaults=True):
    """Schedules that come and go together: those of one version of an application, of its table, or one alone."""

    source: str
    """`code`, `table` or `added`."""
    application: str
    seen: int
    """When it was stored, in milliseconds since 1970."""
    schedules: list[Definition]
    first: int = 0
    """When it was first stored, if it was lost in between."""
    maker: Maker | None = None
    """Only for `code`. Earlier releases have none."""
    version: str = ""
    """Its name among the versions; empty if it was added. Set by the reader."""

    @property
    def rank(self) -> tuple[int, int]:
        """Return the group's rank. If several groups define a schedule of the same name, the highest wins."""
        return ("code", "table", "added").index(self.source), self.first or self.seen


given_name: Callable[[AnyApp], str | None] = attrgetter("_name")
"""Returns the name of `App(name=…)`."""


def application_of(app: AnyApp) -> str:
    """Return what an application is called among schedules: its name, or else its outermost package."""
    return given_name(app) or package_of(app)


def package_of(app: AnyApp) -> str:
    """Return the outermost package of an application's tasks, or their module."""
    rows = registry_of(app).rows
    functions = [spec_of(task).function for task in app.tasks.values()] + ([rows] if rows else [])
    return outermost_package(str(getattr(functions[0], "__module__", ""))) if functions else ANYBODYS


def check(name: Any, when: Any, job: Any) -> None:
    """Check a schedule as far as it can be while the application is still being imported. Raises as `define`."""
    if type(name) is not str:
        raise TypeError(f"a schedule's name must be a text, not {name!r}")
    if not name or len(name.encode("utf-8", "surrogatepass")) > _MOST_NAME_BYTES:
        raise ValueError(f"a schedule's name must have 1 to {_MOST_NAME_BYTES} bytes, not {name!r}")
    if not isinstance(when, (Cron, Every)):
        raise TypeError(
            f'cannot schedule "{name}": it must be due by cron("0 9 * * *") or every(seconds=20), not {when!r}'
        )
    if type(job) is not bytes and getattr(job, "sender", None) is None:
        raise TypeError(f'cannot schedule "{name}": its job must be made by task.args(...), not {job!r}')


def define(name: str, when: When, job: Args[Any]) -> Definition:
    """Return the definition of a schedule, as it is stored.

    Raises:
        TypeError, ValueError: If the schedule is invalid, or `send` would reject the arguments.
    """
    check(name, when, job)
    assert job.sender is not None  # noqa: S101 - for the type checker: it was checked
    spec = spec_of(job.sender)
    settings = spec.settings
    queue, shards = settings.destination(key := spec.ordering_key(job.positional, job.keywords))
    if settings.delay_ms or settings.at_ms:
        raise ValueError(f'cannot schedule "{name}": its job has a delay; leave out delay= and at=')
    if settings.transaction is not None and settings.transaction.required:
        raise ValueError(f'cannot schedule "{name}": workers send its jobs, in no transaction; leave out transaction=')
    if settings.id is not None:
        raise ValueError(
            f'cannot schedule "{name}": its jobs cannot all have the id "{settings.id}"; leave out id=, or give '
            "each job an id in Middleware.sending"
        )
    if settings.once is not None and settings.once.replace:
        raise ValueError(f'cannot schedule "{name}" with replace=True: its jobs are all alike; leave it out')
    if settings.once is not None and settings.once.constant and settings.once.until is None:
        raise ValueError(
            f'cannot schedule "{name}": all of its jobs would have one idempotency key, and only the first would run; '
            'leave out idempotency_key=, or add unique_until="end"'
        )
    writer = settings._replace(expires_ms=None).writer(spec.compiled())
    once = None
    if settings.once is not None and settings.once.until is not None:
        once = settings.once.claim(spec.name, spec.function, writer, job.positional, job.keywords)
    ended, max_crashes = spec.address()
    seen = that_define("sending", spec.all_middleware())
    return Definition(
        name=name,
        task=spec.name,
        queue=queue,
        line=_text_of(name, writer.line(job.positional, job.keywords)).rstrip("\n"),
        expires_ms=settings.expires_ms,
        shards=shards,
        once=once,
        application=application_of(spec.app) if seen else ANYBODYS,
        ended=ended,
        max_crashes=max_crashes,
        strict_key=key if key and settings.ordered == "strict" else "",
        **_due(when),
    )


def define_line(name: str, when: When, task: str, queue: str, line: bytes) -> Definition:
    """Return the definition of a schedule whose job is given by its line. Raises as `define`."""
    check(name, when, line)
    return Definition(name=name, task=task, queue=queue, line=_text_of(name, line), **_due(when))


def _text_of(name: str, line: bytes) -> str:
    if len(line) > _MOST_JOB_BYTES:
        raise ValueError(
            f'cannot schedule "{name}": its job has {len(line):,} bytes, and a schedule holds at most 1 MiB; store the '
            "data, and pass where it is"
        )
    return line.decode()


def _due(when: When) -> dict[str, Any]:
    """Return the fields of a definition that say when it is due."""
    place = {"every": when.ms} if isinstance(when, Every) else {"cron": when.text, "tz": when.tz}
    return {**place, "missed": when.missed, "overlap": when.overlap}


def encode(value: Any) -> bytes:
    """Return a struct as it is stored: as JSON, compressed if it is long."""
    text = msgspec.json.encode(value)
    return text if len(text) <= _PLAIN else zlib.compress(text, 1)


def decode[T](data: bytes, kind: type[T]) -> T:
    """Read a stored struct. Raises ValueError if the data is not of that type."""
    try:
        return msgspec.json.decode(data if data.startswith(b"{") else zlib.decompress(data), type=kind)
    except zlib.error as error:
        raise ValueError(str(error)) from error


def fitting_name(name: str) -> str:
    """Return a name that a schedule can have: a long one is cut, and ends with its hash."""
    text = name.encode()
    if len(text) <= _MOST_NAME_BYTES:
        return name
    return f"{text[: _MOST_NAME_BYTES - 17].decode(errors='ignore')}…{sha256(text).hexdigest()[:14]}"
