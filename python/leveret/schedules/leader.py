"""Keeps the schedules of a worker: asks to become the leader, and runs the scheduler while it is the leader."""

from __future__ import annotations

import logging
import threading
import time
from typing import TYPE_CHECKING, Any

from leveret._admin.retention import OldDead
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import registry_of
from leveret._tasks.schedule import ANYBODYS, application_of
from leveret.errors import Closed, Error
from leveret.schedules.declared import Declared, defined, store_table
from leveret.schedules.middleware import line_of
from leveret.schedules.scheduler import Scheduler
from leveret.schedules.state import GROUPS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._core import Client
    from leveret._tasks.registry import AnyApp
    from leveret._tasks.schedule import Definition

__all__ = ["ROLE", "Keeper", "TestKeeper", "Thread", "keep"]

ROLE = "schedules"
_STEP = 1.0
"""Seconds between two checks of the clock, the leadership and the facts. The clock may be set at any time."""
_SURE = 1.6
"""Seconds after a leader's last request during which no other process can take over, even if the leader was stopped."""
_TABLE_EVERY = 3.0
_TABLE_LIMIT = 30.0

_log = logging.getLogger("leveret.schedules")


class Keeper:
    """Keeps the schedules of some apps, on the thread that calls `run`."""

    def __init__(self, apps: Sequence[AnyApp], client: Client) -> None:
        """Read what the apps declare. Raises TypeError or ValueError if a schedule is invalid."""
        self._client = client
        self._declared = [Declared(app) for app in apps]
        self._applications = [_Application(app, client) for app in apps]
        self._lead = _Lead(client, ROLE)
        self._leads: dict[str, int] = {}
        """For which applications this process leads, and since which term."""
        self._scheduler = Scheduler()
        self._trouble = ""

    def has_work(self) -> bool:
        """Tell whether these apps have anything scheduled, or the broker has any stored schedule."""
        if any(each.schedules for each in self._declared) or any(each.has_work() for each in self._applications):
            return True
        return any(name.startswith(GROUPS) for name, value, _ in self._client.facts(0)[2] if value is not None)

    def run(self, stopping: threading.Event) -> None:
        """Keep the schedules until the event is set; then another worker takes over immediately."""
        try:
            while not stopping.is_set():
                began = time.monotonic()
                due = self._step()
                left = _STEP - (time.monotonic() - began)
                if due is not None:
                    left = min(left, due / 1000 - time.time())
                stopping.wait(max(0.0, left))
        finally:
            try:
                for lead in (self._lead, *(each.lead for each in self._applications)):
                    lead.stop()
            except Error as error:
                _log.warning("cannot hand the schedules over to another worker: %s", error)

    def _step(self) -> int | None:
        """Do what there is to do now; return when a schedule is due next, if this process leads."""
        now = time.time_ns() // 1_000_000
        try:
            for each in self._declared:
                each.note(now, self._client)
            leads = {each.name: each.lead.term for each in self._applications if each.look(now)}
            leads.pop(ANYBODYS, None)
            if self._lead.holds():
                leads[ANYBODYS] = self._lead.term
            if leads != self._leads:
                if ANYBODYS in leads.keys() - self._leads.keys():
                    _log.info("this worker keeps the schedules now")
                self._leads = leads
                self._scheduler = Scheduler(
                    of=frozenset(leads), line_of=self._line_of, leads=self._surely_leads, earlier=self._scheduler
                )
            due = self._scheduler.step(now, self._client) if leads else None
        except Closed:
            raise
        except Error as error:
            if self._trouble != str(error):
                self._trouble = str(error)
                _log.warning("cannot keep the schedules: %s; trying again", error)
            return None
        self._trouble = ""
        return due

    def _surely_leads(self) -> bool:
        """Tell whether no other process can have taken over by now."""
        return all(lead.is_sure() for lead in (self._lead, *(each.lead for each in self._applications)))

    def _line_of(self, definition: Definition, tick: int) -> tuple[str, str]:
        apps = [each.app for each in self._applications if each.name == definition.application]
        return line_of(next((app for app in apps if definition.task in app.tasks), apps[0]), definition, tick)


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


def keep(app: AnyApp) -> Thread | None:
    """Keep the schedules of an app on a thread; None if there are none."""
    keeper = Keeper([app], connection_of(app).client())
    return Thread(keeper) if keeper.has_work() else None


class TestKeeper:
    """Keeps the schedules of an app in a test, whose clock is the engine's."""

    def __init__(self, app: AnyApp, now: int) -> None:
        """Store what the app declares. Raises TypeError or ValueError if a schedule is invalid."""
        self._app = app
        self._scheduler = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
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
        found = defined(rows())
        if found != self._table:
            store_table(self._app, found, self._now, connection_of(self._app).client())
            self._table = found

    def step(self, now: int) -> int | None:
        """Send what is due; return when the next schedule is."""
        self._now = now
        return self._scheduler.step(now, connection_of(self._app).client())


class _Lead:
    """This process's leadership of a role. It is renewed about once a second, and lost if it is not renewed."""

    def __init__(self, client: Client, role: str) -> None:
        self._client = client
        self._role = role
        self._asked = 0.0
        self._holds = False
        self.term = 0
        """Grows when the process begins to lead, also if it may have lost the lead for a moment."""

    def holds(self) -> bool:
        now = time.monotonic()
        if now - self._asked >= _STEP / 4:
            goes_on = self._holds and self.is_sure()
            self._holds = False  # if asking fails
            self._holds = self._client.lead(self._role)
            self._asked = now
            self.term += self._holds and not goes_on
        return self._holds

    def is_sure(self) -> bool:
        """Tell whether the leadership cannot have expired yet. True also if this process was not the leader."""
        return not self._holds or time.monotonic() - self._asked < _SURE

    def stop(self) -> None:
        """Let another process lead."""
        self._client.stop_leading(self._role)


class _Application:
    """The work that needs an application's code. Only one of the application's workers does it at a time."""

    def __init__(self, app: AnyApp, client: Client) -> None:
        self.app = app
        self.name = application_of(app)
        self.lead = _Lead(client, f"{ROLE}/{self.name}")
        registry = registry_of(app)
        self._table = None if registry.rows is None else _Table(app, client)
        self._dead = None if registry.keep_dead_ms is None else OldDead(app, registry.keep_dead_ms, client)

    def has_work(self) -> bool:
        return self._table is not None or self._dead is not None

    def look(self, now: int) -> bool:
        """Do the work if this worker is the leader; return whether it is."""
        leads = self.lead.holds()
        if self._table is not None:
            self._table.look(now, leads=leads)
        if self._dead is not None and leads:
            self._dead.look(now)
        return leads


class _Table:
    """The schedules that an application keeps in a table of its own.

    The application's function runs on a thread, since it may hang. A call that hangs is abandoned and repeated.
    """

    def __init__(self, app: AnyApp, client: Client) -> None:
        self._app = app
        self._client = client
        self._stored: list[Definition] | None = None
        self._known: dict[str, Any] = {}
        self._answers: list[list[Definition] | Exception] = []
        self._runs = False
        self._asked = -_TABLE_EVERY
        self._limit = _TABLE_LIMIT
        self._trouble = ""

    def look(self, now: int, *, leads: bool) -> None:
        """Store changes, and reread the table after a few seconds. If another worker leads, drop the cached copy."""
        if not leads:
            self._stored = None
            return
        if self._answers:
            self._take(self._answers.pop(), now)
            self._runs = False
            self._limit = _TABLE_LIMIT
        since = time.monotonic() - self._asked
        if since < (self._limit if self._runs else _TABLE_EVERY):
            return
        if self._runs:
            self._complain(f"the function has not answered for {since:.0f} s")
            self._limit *= 2
            self._answers = []
        self._asked = time.monotonic()
        self._runs = True
        threading.Thread(target=self._ask, args=(self._answers,), name="leveret-schedules-table", daemon=True).start()

    def _ask(self, answers: list[list[Definition] | Exception]) -> None:
        rows = registry_of(self._app).rows
        assert rows is not None  # noqa: S101 - for the type checker
        try:
            answers.append(defined(rows(), self._known))
        except Exception as error:  # noqa: BLE001 - whatever the application's function raises
            answers.append(error)

    def _take(self, answer: list[Definition] | Exception, now: int) -> None:
        if isinstance(answer, Exception):
            self._complain(f"{type(answer).__name__}: {answer}")
            return
        self._trouble = ""
        if answer != self._stored:
            store_table(self._app, answer, now, self._client)
            self._stored = answer

    def _complain(self, text: str) -> None:
        if self._trouble != text:
            self._trouble = text
            _log.error("cannot read the application's table of schedules, the last ones stay: %s", text)
