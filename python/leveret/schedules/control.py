"""Reads and changes schedules while workers run, for `app.schedules` and `leveret schedules`."""

from __future__ import annotations

import threading
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

import msgspec

from leveret._base.blocking import holding
from leveret._base.clock import now
from leveret._base.config import nearest
from leveret._base.durations import moment
from leveret._base.former_names import with_former_names
from leveret._base.job_ids import shown_id
from leveret._base.tick_ids import message_id
from leveret._jobs.connection import running_workers
from leveret._jobs.job import Job, JobState
from leveret._tasks.cron import When  # noqa: TC001 - FastAPI and pydantic read the annotations of Schedule
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import Definition, Group, define, encode
from leveret._tasks.spec import spec_of
from leveret.errors import NotFound
from leveret.schedules.facts import Change, Facts
from leveret.schedules.middleware import line_of
from leveret.schedules.outcomes import ends_of, places_of
from leveret.schedules.run_now import ask, send_now
from leveret.schedules.state import ADDED, ALIVE, CALL, FORGOTTEN, GROUPS, PAUSES, RUNS, TICKS, Known, Pause
from leveret.schedules.unknown_zones import NEVER

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from leveret._core import Client
    from leveret._tasks.registry import AnyApp
    from leveret._tasks.task import Args

_MOST_LOOKS = 100


class Schedule(NamedTuple):
    """A schedule, and what became of its last run."""

    name: str
    """The schedule's name."""
    task: str
    """The name of the task whose jobs it sends."""
    queue: str
    """The queue that its jobs are sent to."""
    when: When
    """When it is due."""
    source: str
    """`code`, `table` (the application's own), or `added` while workers ran."""
    paused: bool
    """Whether it is paused."""
    next: datetime | None
    """The time of the next run. None until a worker has seen it, and if its time zone is not known there."""
    last: datetime | None
    """The time of the last run, as the schedule meant it."""
    last_job: str | None
    """The id of the job that it sent last."""
    last_state: JobState | None
    """As `Job.state()`; None if it never ran, and on RabbitMQ without a results store, which cannot tell."""
    left_out: dict[str, int]
    """How often it did not run, by reason: `running` (the last job still waited or ran), `missed`, `failed`."""
    why: str | None
    """Why it was skipped the last time."""
    why_at: datetime | None
    """When it was skipped the last time."""


class _Copy(NamedTuple):
    """What an app last read through its connection."""

    client: Client
    lock: threading.Lock
    facts: Facts
    known: Known


_copies: WeakKeyDictionary[AnyApp, _Copy] = WeakKeyDictionary()


@with_former_names
class Schedules:
    """The schedules at an app's broker, as `App.schedules` returns them.

    Any program may use it, in web requests too. Changes take effect within a second.

    If two applications have schedules of one name for different queues, one is listed with its application's name:
    `shop.cleanup`. If you rename an application that has `sending` middleware, `add` its added schedules again.

    A worker reads the table of `App(schedules=…)` on one thread. After 30 seconds of hanging or of nothing but
    exceptions, it takes a new thread, which gets new connections. A row sends nothing while it is invalid, or has not
    been read since the application started. If it returns with the same timing, its latest missed job is sent.
    """

    def __init__(self, app: AnyApp) -> None:
        """Made by `app.schedules`."""
        self._app = app
        self._connection = connection_of(app)

    def list(self) -> list[Schedule]:
        """Return all schedules, by name."""
        client = self._connection.client()
        known = Known()
        known.take(client.facts(0)[2])
        at_ms = now()
        lasts = {name: (state.last, state.job) for name, state in known.states.items() if state.last}
        for name, ran in known.runs.items():
            if name not in lasts or ran.done > lasts[name][0]:
                lasts[name] = ran.last, ran.job
        chosen = known.in_force()
        states = _states(client, {name: last[1] for name, last in lasts.items() if name in chosen})
        made: list[Schedule] = []
        for name, (definition, group) in sorted(chosen.items()):
            state = known.states.get(name)
            pause = known.pauses.get(name)
            last = lasts.get(name)
            made.append(
                Schedule(
                    name,
                    definition.task,
                    definition.queue,
                    definition.when,
                    group.source,
                    pause is not None and pause.holds(at_ms),
                    _time(state.next) if state and state.next != NEVER else None,
                    _time(last[0]) if last else None,
                    shown_id(last[1]) if last else None,
                    states.get(name),
                    dict(state.left_out) if state else {},
                    (state.why or None) if state else None,
                    _time(state.why_at) if state and state.why_at else None,
                )
            )
        return made

    def add(self, name: str, when: When, job: Args[Any], /) -> None:
        """Add a schedule, or change the one that was added under this name. It stays until `remove`.

        Args:
            name: The schedule's name. It overrides a schedule of that name in the application's code until removed.
            when: `cron(…)` or `every(…)`.
            job: What `task.args(…)` returns.

        Raises:
            TypeError, ValueError: If an argument is invalid.
        """
        self._store(define(name, when, job))

    def _store(self, definition: Definition) -> None:
        store(self._app, definition)

    def remove(self, name: str, /) -> None:
        """Remove a schedule that `add` made.

        Raises:
            NotFound: If there is none of the name.
            ValueError: If it is in the application's code or table: it would come back. It can be removed once no
                worker has had it for ten minutes.
        """
        client = self._connection.client()
        with self._read(client) as known:
            _, group = _find(known, name)
            if group.source == "added":
                is_declared = name in known.declared(known.superseded(now()))
                left = () if is_declared else (PAUSES, RUNS, TICKS)  # a later schedule of this name starts afresh
                changes: Sequence[Change] = [(kind + name, None) for kind in (ADDED, *left)]
            else:
                changes = _without(known, name, group.application)
        if not changes:
            place = "code" if group.source == "code" else "own table"
            raise ValueError(
                f'cannot remove the schedule "{name}": it is in the {place} of "{group.application}"; remove it '
                f"there, or pause it: leveret schedules pause {name}"
            )
        client.set_facts(changes)

    def pause(self, name: str, /) -> None:
        """Pause a schedule until `resume`, even across deployments. Raises NotFound."""
        client = self._connection.client()
        if self._pause_of(name, client) is None:
            client.set_facts([(PAUSES + name, msgspec.json.encode(Pause(now())))])

    def resume(self, name: str, /) -> None:
        """Resume a paused schedule at its next time. Raises NotFound."""
        client = self._connection.client()
        if (pause := self._pause_of(name, client)) is not None:
            client.set_facts([(PAUSES + name, msgspec.json.encode(Pause(pause.since, now())))])

    def _pause_of(self, name: str, client: Client) -> Pause | None:
        """Return a schedule's current pause. Raises NotFound."""
        with self._read(client) as known:
            _find(known, name)
            pause = known.pauses.get(name)
        return pause if pause is not None and pause.holds(now()) else None

    def run(self, name: str, /, *, at: datetime | None = None) -> Job[Any]:
        """Send a schedule's job now, also if it is paused or its last job still runs.

        Args:
            name: The schedule's name.
            at: What `current_job().tick` says in the job, to run a past time again; by default now.

        Raises:
            NotFound: If there is no schedule of the name. Also if the application's middleware must see the job, this
                program does not have the application's code, and no worker that has it is there.
            ValueError: If `at` is before 1970.
            leveret.Error: As `send`.
        """
        client = self._connection.client()
        with self._read(client) as known:
            definition, _ = _find(known, name)
        tick = now() if at is None else moment(at, "at")
        if tick < 0:
            raise ValueError(f"at must not be before 1970, unlike {at}")
        asked = bool(definition.application) and definition.task not in self._app.tasks
        if asked:
            job = ask(client, definition, tick)
        else:
            seen = line_of(self._app, definition, tick) if definition.application else ("", "")
            job = send_now(client, definition, tick, message_id(name, tick, fresh=True), seen)
        from leveret._jobs.outcomes import Outcomes

        task = self._app.tasks.get(definition.task)
        returns = Any if task is None else spec_of(task).compiled().returns
        stored = asked or client.abilities().keeps_results
        message = job.removesuffix("/1")
        record = Outcomes(
            self._connection,
            client,
            definition.task,
            definition.queue,
            returns,
            [(message, 1)],
            wanted=True,
            stored=stored,
        )
        return Job(record, 0, 1)

    @contextmanager
    def _read(self, client: Client) -> Generator[Known]:
        """Give the definitions and pauses. Only changes are read, so that a call does not take longer with many."""
        copy = _copies.get(self._app)
        if copy is None or copy.client is not client:
            copy = _Copy(client, threading.Lock(), Facts(GROUPS, ALIVE, CALL, PAUSES), Known())
            _copies[self._app] = copy
        with holding(copy.lock):
            copy.known.take(copy.facts.read(client))
            yield copy.known

    def __repr__(self) -> str:
        """Return the app."""
        return f"<Schedules of {self._app!r}>"


def store(app: AnyApp, definition: Definition) -> None:
    """Add a schedule by its definition, and let this process's workers of the app start it."""
    connection = connection_of(app)
    group = Group("added", "", now(), [definition])
    connection.client().set_facts([(ADDED + definition.name, encode(group))])
    for worker in list(running_workers.values()):
        if worker.connection is connection:
            worker.look_for_schedules()


def schedule_as_json(schedule: Schedule) -> dict[str, Any]:
    """Return a schedule as `leveret schedules list --json` prints it."""
    fields, when = schedule._asdict(), schedule.when
    fields |= {name: value.isoformat() for name, value in fields.items() if isinstance(value, datetime)}
    return fields | {"when": str(when), "missed": when.missed and when.missed / 1000, "overlap": when.overlap}


def _time(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, UTC)


def _find(known: Known, name: str) -> tuple[Definition, Group]:
    """Return a schedule. Raises NotFound, which suggests a similar name."""
    if (group := known.added.get(name)) is not None:
        return group.schedules[0], group
    found = known.declared(known.superseded(now())).get(name)
    if found is None:
        chosen = known.in_force()
        raise NotFound(f'there is no schedule "{name}"{nearest(name, chosen) if chosen else "; there are none"}')
    return found


def _states(client: Client, jobs: dict[str, str]) -> dict[str, Any]:
    """Return the state of each schedule's last job, as `Job.state()` names it."""
    if not client.abilities().keeps_results:
        return {}
    states = ends_of(client, jobs.values())
    states |= places_of(client, [job for job in jobs.values() if job not in states], _MOST_LOOKS)
    return {name: states.get(job, "pending") for name, job in jobs.items()}


def _without(known: Known, name: str, application: str) -> list[Change]:
    """Return the fact changes that remove a schedule of code or a table; none if a worker still declares it."""
    changes: list[Change] = []
    has_a_name_now = any(each.maker and each.maker.package == application for each in known.groups.values())
    for key, group in known.groups.items():
        left = [each for each in group.schedules if name not in {each.name, f"{application}.{each.name}"}]
        if group.application != application or len(left) == len(group.schedules):
            continue
        # Earlier releases do not note that they read a table.
        unnoted = 0 if group.source == "code" or has_a_name_now else now()
        if now() - known.alive.get(group.version, unnoted) < FORGOTTEN:
            return []
        rest = encode(msgspec.structs.replace(group, schedules=left, version=""))
        if group.source == "code" and group.maker is None:  # a worker of an earlier release stores only a missing fact
            changes += [(GROUPS + key, None), (f"{GROUPS}{key}+", rest if left else None)]
        else:
            changes.append((GROUPS + key, rest))
    return changes
