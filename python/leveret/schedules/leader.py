"""Keeps the schedules of a worker: asks to become the leader, and runs the scheduler while it is the leader."""

from __future__ import annotations

import logging
import threading
import time
from contextvars import Context, copy_context
from secrets import token_hex
from typing import TYPE_CHECKING

import msgspec

from leveret._admin.actions.retention import OldDead
from leveret._base import clock
from leveret._base.django_care import care
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, registry_of
from leveret._tasks.schedule import ANYBODYS, Definition, Group, decode, encode
from leveret.errors import Closed, Error
from leveret.schedules.declared import Declared, defined, store_table
from leveret.schedules.facts import Facts
from leveret.schedules.middleware import line_of
from leveret.schedules.rivals import NameTakenError, Rivals
from leveret.schedules.roles import Role
from leveret.schedules.scheduler import Scheduler
from leveret.schedules.state import ADDED, ALIVE, CALL, GROUPS, PAUSES, ROLES, SEED, TROUBLES, roll_call
from leveret.schedules.table import Table
from leveret.schedules.versions import Versions

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._core import Client

ROLE = "schedules"
_STEP = 1.0
"""Seconds between two checks of the clock, the leadership and the facts. The clock may be set at any time."""
_AWAY = 20_000
"""Milliseconds without reading the facts after which nothing that this process knew counts any more."""

_log = logging.getLogger("leveret.schedules")


class Keeper:
    """Keeps the schedules of some apps, on the thread that calls `run`."""

    def __init__(self, apps: Sequence[AnyApp], client: Client, context: Context | None = None) -> None:
        """Read what the apps declare. `context` is that of their lifespans, if this process has entered them.

        Raises:
            TypeError, ValueError: If a schedule is invalid.
        """
        self._client = client
        self._declared = [Declared(app) for app in apps]
        self._facts = facts = Facts(GROUPS, ALIVE, CALL, ROLES, TROUBLES, SEED, PAUSES)
        me = token_hex(8).encode()
        named: dict[str, list[tuple[AnyApp, Declared]]] = {}
        for app, declared in zip(apps, self._declared, strict=True):
            named.setdefault(declared.application, []).append((app, declared))
        self._applications = {
            name: _Application(own, Role(f"{ROLE}/{name}", me, facts, client), client, context)
            for name, own in named.items()
        }
        self._role = Role(ROLE, me, facts, client)
        self._versions = Versions()
        self._rivals = Rivals(self._declared)
        self._scheduler: Scheduler | None = None
        self._leads: frozenset[str] = frozenset()
        """For which applications this process leads."""
        self._tried_at = self._read_at = 0
        self._lost: dict[str, bytes] = {}
        """What the broker has lost and no code declares."""
        self._trouble = ""

    def has_work(self) -> bool:
        """Tell whether these apps have anything scheduled, or the broker has any stored schedule."""
        if any(each.is_needed(()) for each in self._declared):
            return True
        return any(name.startswith(GROUPS) for name, value, _ in self._client.facts(0)[2] if value is not None)

    def begin(self) -> None:
        """Wait for the workers of applications that have the same name, if there are any. Raises as `step`."""
        while True:
            self._read(clock.now())
            if self._admits(clock.now()):
                return
            time.sleep(_STEP / 10)

    def run(self, stopping: threading.Event) -> None:
        """Keep the schedules until the event is set; then another worker takes over immediately. Raises as `step`."""
        try:
            while not stopping.is_set():
                began = time.monotonic()
                due = self.step()
                left = _STEP - (time.monotonic() - began)
                if due is not None:
                    left = min(left, (due - clock.now()) / 1000)
                stopping.wait(max(0.0, left))
        finally:
            self.stop()

    def stop(self) -> None:
        """Let other workers take over, and find out which versions still have a worker."""
        try:
            if not self._trouble:  # otherwise they take over some seconds later
                if self._scheduler is not None and self._leads:
                    self._scheduler.hand_over(self._client)
                self._client.set_facts([roll_call(clock.now())])
                for role in (self._role, *(each.role for each in self._applications.values())):
                    role.give_up()
        except Error as error:
            _log.warning("cannot hand the schedules over to another worker: %s", error)
        for each in self._applications.values():
            each.close()

    def step(self) -> int | None:
        """Do what there is to do now; return when a schedule is due next, if this process leads.

        Raises:
            NameTakenError: If another application of the same name runs.
        """
        _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
        try:
            due = self._keep(clock.now())
        except Closed:
            raise
        except Error as error:
            if self._trouble != str(error):
                self._trouble = str(error)
                _log.warning("cannot keep the schedules: %s; trying again", error)
            if self._scheduler is not None and not self._client.abilities().keeps_results:
                self._scheduler.last_jobs.lost = clock.now()  # the broker may have lost the results on their way here
            return None
        finally:
            self._tried_at = clock.now()
        self._trouble = ""
        return due

    def _keep(self, now: int) -> int | None:
        self._read(now)
        if not self._admits(now):
            return None
        self._store(now)
        self._role.seek()
        for each in self._applications.values():
            each.look(self._facts, self._versions, clock.now())
        self._versions.own = {each.version for each in self._declared if each.is_needed(self._versions.heads)}
        self._versions.own.update(version for each in self._applications.values() for version in each.tables())
        if any(self._versions.needs_note(each, now) for each in self._versions.own):
            self._client.set_facts([(ALIVE + each, str(now).encode()) for each in self._versions.own])
        return self._send(clock.now())

    def _read(self, now: int) -> None:
        """Apply the changes in the facts. At the start, and after being away, find out anew which workers live."""
        seed = self._facts.values.get(SEED)
        facts = self._facts.read(self._client)
        was_awake = abs(now - self._tried_at) < _AWAY
        if seed not in {None, self._facts.values.get(SEED)} and was_awake:
            self._lost |= {
                name: old for name, old in self._facts.removed.items() if name.startswith((ADDED, PAUSES, SEED))
            }
        self._versions.take(facts, now)
        if abs(now - self._read_at) >= _AWAY:
            for each in self._applications.values():
                each.forget()
            if self._scheduler is not None:
                self._scheduler.last_jobs.lost = now
            self._versions.doubt(now)
            self._client.set_facts([roll_call(now)])
        self._read_at = now

    def _admits(self, now: int) -> bool:
        return self._rivals.admit(self._facts, self._versions, now)

    def _store(self, now: int) -> None:
        """Store what the apps declare if it is missing, and what an emptied broker has lost."""
        changes = [
            change
            for each in self._declared
            if each.is_needed(self._versions.heads)
            for change in each.missing(self._facts, now)
        ]
        lost = [(name, _again(name, old, now)) for name, old in self._lost.items() if name not in self._facts.values]
        if lost:
            _log.warning("the broker has lost its schedules; storing them again, with their pauses")
        if changes or lost:
            self._client.set_facts([*changes, *lost])
            self._read(clock.now())
        self._lost = {}

    def _send(self, now: int) -> int | None:
        """Let the scheduler send what is due, for the applications for which this process leads."""
        leads = frozenset(name for name, each in self._applications.items() if each.role.held and name != ANYBODYS)
        if self._role.held:
            if ANYBODYS not in self._leads:
                _log.info("this worker keeps the schedules now")
            leads |= {ANYBODYS}
        self._leads = leads
        # One leader chooses the seed. Two would each use their own, and times would move at the next takeover.
        if not leads or (ANYBODYS not in leads and SEED not in self._facts.values):
            return None
        if self._scheduler is None or self._scheduler.of != leads:
            self._scheduler = Scheduler(
                of=leads,
                line_of=lambda definition, tick: self._applications[definition.application].line_of(definition, tick),
                leads=self._still_leads,
                lives=self._versions.lives,
                earlier=self._scheduler,
            )
        return self._scheduler.step(now, self._client)

    def _still_leads(self) -> bool:
        """Tell whether this process leads now, and no other has led since the step began."""
        roles = [self._role if name == ANYBODYS else self._applications[name].role for name in self._leads]
        if not all(role.confirm() for role in roles) or abs(clock.now() - self._read_at) >= _AWAY:
            return False
        self._read(clock.now())
        return all(role.held for role in roles)


def _again(name: str, value: bytes, now: int) -> bytes:
    """Return a lost fact as it is stored again. The states are lost too, so no earlier tick may count as missed."""
    return encode(msgspec.structs.replace(decode(value, Group), seen=now)) if name.startswith(ADDED) else value


class _Application:
    """The work that needs an application's code. Only one of the application's workers does it at a time."""

    def __init__(self, own: list[tuple[AnyApp, Declared]], role: Role, client: Client, context: Context | None) -> None:
        self._apps = [app for app, _ in own]
        self._name = own[0][1].application
        self._work = max(declared.maker.work for _, declared in own)
        self.role = role
        self._client = client
        self._tables = [Table(app, context) for app, declared in own if declared.maker.table]
        if len(self._tables) > 1:
            raise NameTakenError(
                f'cannot keep the schedules: two apps of "{self._name}" have a table; give each a name: App(name=...)'
            )
        kept = [(app, registry_of(app).keep_dead_ms) for app in self._apps]
        self._dead = [OldDead(app, ms, client) for app, ms in kept if ms is not None]

    def look(self, facts: Facts, versions: Versions, now: int) -> None:
        """Do the work if this worker has the role. It leaves the role to a version that has more to do."""
        if any(
            head.application == self._name
            and head.maker
            and head.maker.work > self._work
            and versions.lives(key, now) is not False
            for key, head in versions.heads.items()
        ):
            self.role.give_up()
        else:
            self.role.seek()
        if not self.role.held:
            self.forget()
            return
        for table in self._tables:
            if changes := table.look(facts, now, was_read=versions.was_heard(table.version, now)):
                self._client.set_facts(changes)
        for dead in self._dead:
            dead.look(now)

    def tables(self) -> list[str]:
        """Return the table's version if this process knows that its stored rows are up to date."""
        return [each.version for each in self._tables if each.rows is not None or self.role.held_by_earlier_release]

    def line_of(self, definition: Definition, tick: int) -> tuple[str, str]:
        app = next((app for app in self._apps if definition.task in app.tasks), self._apps[0])
        with care():
            return line_of(app, definition, tick)

    def forget(self) -> None:
        for table in self._tables:
            table.forget()

    def close(self) -> None:
        for table in self._tables:
            table.close()


class Thread:
    """A thread of a program that keeps schedules."""

    def __init__(self, keeper: Keeper) -> None:
        """Start it."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(
            target=keeper.run, args=(self._stopping,), name="leveret-schedules", daemon=True
        )
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread; another worker takes over immediately."""
        self._stopping.set()
        self._thread.join()


def keep(app: AnyApp, context: Context | None = None) -> Thread | None:
    """Keep the schedules of an app on a thread; None if there are none. `context` is as for `Keeper`."""
    keeper = Keeper([app], connection_of(app).client(), copy_context() if context is None else context)
    if not keeper.has_work():
        return None
    keeper.begin()
    return Thread(keeper)


class TestKeeper:
    """Keeps the schedules of an app in a test, whose clock is the engine's."""

    def __init__(self, app: AnyApp, now: int, context: Context | None = None) -> None:
        """Store what the app declares. Raises TypeError or ValueError if a schedule is invalid."""
        self._app = app
        self._scheduler = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
        self._context = copy_context() if context is None else context
        self._table: list[Definition] = []
        self._now = now
        Declared(app).note(now, connection_of(app).client())
        self.read()
        self.step(now)  # so that `app.schedules` knows when they are due

    def read(self) -> None:
        """Read the application's own table. Raises what its function raises."""
        rows = registry_of(self._app).rows
        if rows is None:
            return
        found = self._context.copy().run(lambda: defined(rows()))
        if found != self._table:
            store_table(self._app, found, self._now, connection_of(self._app).client())
            self._table = found

    def step(self, now: int) -> int | None:
        """Send what is due; return when the next schedule is."""
        self._now = now
        return self._scheduler.step(now, connection_of(self._app).client())
