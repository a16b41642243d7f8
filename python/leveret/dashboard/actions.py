"""The page's actions: one function for each `act/NAME`. Each change is logged with its user."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.actions.dead_jobs import Selection, count_dead
from leveret._admin.actions.erasing import Chosen, choose, erase
from leveret._admin.actions.marking import result_from_json
from leveret._admin.actions.pauses import pause, resume
from leveret._admin.actions.waiting_jobs import Matches, cancel_matching, count_matching, delayed_message, run_now
from leveret._admin.jobs.job_filter import undecided_text
from leveret._admin.jobs.lookup import cancel, find_job
from leveret._admin.jobs.stacks import PATIENCE, find_stack
from leveret._admin.wording import counted, first_of
from leveret._base.controls import plain
from leveret._base.job_ids import with_slash
from leveret._base.long_action import LongAction
from leveret._jobs.job import place_of
from leveret._jobs.telling import tell_typed
from leveret.dashboard.filters import filter_of
from leveret.dashboard.history import now_ms

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Sequence

    from leveret._admin.jobs.search import Filter
    from leveret._core import Client
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.redaction import Hiding
    from leveret.dashboard.scrubbing import Scrubber

_LONG = 3600.0
"""Seconds that millions of dead jobs may take."""
_MOST_TIME = 250_000_000_000_000
_LOGGED = 20
"""Ids of jobs in a line of the log."""
_log = logging.getLogger("leveret.dashboard")
"""Changes are warnings, because a site's default logging drops the levels below."""


class Actions:
    """Makes changes. Any thread may use it."""

    def __init__(self, broker: Broker, hiding: Hiding, scrubber: Scrubber) -> None:
        self._scrubber = scrubber
        self._broker = broker
        self._hiding = hiding
        self._running: dict[str, LongAction] = {}
        self.names: dict[str, Callable[[dict[str, Any], str], dict[str, Any]]] = {
            "count": self._count,
            "replay": lambda body, who: self._change("replayed", _replay, body, who),
            "drop": lambda body, who: self._change("dropped", lambda found: {"done": found.drop()}, body, who),
            "done": self._mark_done,
            "erase": self._erase,
            "cancel": self._cancel,
            "cancel-all": self._cancel_all,
            "progress": self._progress,
            "run-now": self._run_now,
            "tell": self._tell,
            "stack": self._stack,
            "pause": self._pause,
            "resume": self._resume,
            "schedule": self._schedule,
        }
        """The function for each action. It gets the body of the request and the user's name."""

    def _count(self, body: dict[str, Any], _who: str) -> dict[str, Any]:
        """Count the jobs that a change would affect. The change gets the returned time and skips later jobs."""
        action, until = body.get("action"), now_ms()
        if action == "run-now":
            id_ = with_slash(_text(body, "id"))
            return {"count": self._broker.search(lambda client: delayed_message(client, id_))[1].jobs}
        if action == "cancel-all":
            meant = _unfinished(body, until, self._hiding)
            found = self._broker.ask_apart(lambda client: count_matching(client, meant, until), _LONG)
            return _matches(found) | {"until": until}
        if action == "erase":
            to_erase = _finished(body, until, self._hiding)
            chosen = self._broker.ask_apart(lambda client: choose(client, to_erase), _LONG)
            finished = {"count": len(chosen.ids), "more": False}
            return {"found": finished, "unfinished": len(chosen.unfinished), "until": until} | _not_erased(chosen)
        if action not in {"replay", "drop", "done"}:
            raise ValueError('cannot count: "action" must be replay, drop, done, erase, cancel-all or run-now')
        dead = _dead(body, until, self._hiding)
        with_children = action == "replay" and body.get("with_children") is True
        if with_children or dead.contains:
            select = partial(Selection, meant=dead, with_children=with_children)
            return self._broker.ask_apart(lambda client: _selected(select(client)), _LONG) | {"until": until}
        count, more = self._broker.ask_apart(lambda client: count_dead(client, dead), _LONG)
        return {"found": {"count": count, "more": more}, "until": until}

    def _progress(self, body: dict[str, Any], _who: str) -> dict[str, Any]:
        """Show or stop the change whose request has the same token. Another process of the site may run it."""
        action = self._running.get(_text(body, "token"))
        if action is not None and body.get("stop") is True:
            action.progress.stop()
        return {"line": "" if action is None else action.line}

    @contextmanager
    def _long_action(self, body: dict[str, Any], did: str, which: str) -> Generator[LongAction]:
        """Yield the action for a change of many jobs, and log its failure."""
        token = str(body.get("token"))
        action = self._running[token] = LongAction()
        try:
            yield action
        except Exception as error:
            _note("%s at most: %s; then it failed: %s", did, which, error)
            raise
        finally:
            self._running.pop(token, None)

    def _change(
        self, what: str, do: Callable[[Selection], dict[str, Any]], body: dict[str, Any], who: str
    ) -> dict[str, Any]:
        meant = _dead(body, _until(body, "died"), self._hiding)

        def change(client: Client) -> dict[str, Any]:
            found = Selection(client, meant, action, with_children=do is _replay and body.get("with_children") is True)
            return do(found) | _left(found.undecided)

        with self._long_action(body, f"{who} {what} a part of the dead jobs", _words(meant)) as action:
            answer = self._broker.ask_apart(change, _LONG)
        _note("%s %s %s: %s", who, what, counted(answer["done"], "dead job"), _words(meant))
        return answer | _interruption(action)

    def _mark_done(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        result, tasks = body.get("result", "null"), self._broker.app.tasks
        if not isinstance(result, str):
            raise TypeError('"result" must be a text with JSON in it')

        def mark(found: Selection) -> dict[str, int]:
            return {"done": found.mark_done(result_from_json(result, found.tasks, tasks))}

        return self._change("marked as done", mark, body, who)

    def _erase(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        meant = _finished(body, _until(body, "finished"), self._hiding)
        # The log must not keep the text that is to be erased.
        texts = meant._replace(contains=meant.contains and "…", error=meant.error and "…", cause=meant.cause and "…")
        which = _words(texts)
        with self._long_action(body, f"{who} erased a part of the jobs", which) as action:
            chosen = self._broker.ask_apart(lambda client: choose(client, meant, action), _LONG)
            done = self._broker.ask_apart(lambda client: erase(client, chosen, action), _LONG)
        _note("%s erased %s: %s", who, counted(done.jobs, "job"), which)
        self._scrubber.look()
        if meant.ids:
            done.check(self._broker.app.url)
        return {"done": done.jobs, "unfinished": len(done.unfinished)} | _not_erased(chosen) | _interruption(action)

    def _cancel(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        id_ = with_slash(_text(body, "id"))
        terminate = body.get("terminate") is True
        ended = self._broker.ask(lambda client: cancel(client, [id_], terminate=terminate)[0])
        asked = f"asked workers to {'terminate' if terminate else 'stop'}"
        _note("%s %s the job %s", who, "cancelled" if ended else asked, id_)
        return {"state": "cancelled" if ended else "asked"}

    def _cancel_all(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        until = _until(body, "were sent")
        meant = _unfinished(body, until, self._hiding)
        which = f"{_words(meant)} ({', '.join(meant.states) or 'unfinished'})"
        with self._long_action(body, f"{who} cancelled a part of the jobs", which) as action:
            done = self._broker.ask_apart(lambda client: cancel_matching(client, meant, until, action), _LONG)
        count = done.waiting + done.running
        _note("%s cancelled %s: %s", who, counted(count, "job"), which)
        return _matches(done) | _interruption(action)

    def _run_now(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        id_, with_others = with_slash(_text(body, "id")), body.get("with_others") is True
        done = self._broker.search(lambda client: run_now(client, id_, with_others=with_others))
        _note("%s ended the delay of the job %s%s", who, id_, f" and {done - 1:,} more" if done > 1 else "")
        return {"done": done}

    def _tell(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        """Answer the wait that the page has shown. It is known by its begin, because its name may be hidden."""
        id_ = with_slash(_text(body, "id"))
        try:
            value = msgspec.json.decode(_text(body, "value"))
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise ValueError(f'cannot read the answer as JSON: {error}; write a text with its quotes: "yes"') from None

        def tell(client: Client) -> bool:
            job = find_job(client, id_).as_json()
            kind, _, name = job.get("waits_for", "").partition(":")
            is_same = kind == "answer" and job["parked_since"] == body.get("parked_since")
            return is_same and tell_typed(
                *place_of(self._broker.app.job(id_)), name, value, discreet=bool(self._hiding)
            )

        if not self._broker.search(tell):
            raise ValueError(f"cannot answer the job {id_}: this wait has already ended; see its timeline")
        _note("%s answered the job %s", who, id_)
        return {}

    def _stack(self, body: dict[str, Any], _who: str) -> dict[str, Any]:
        id_ = with_slash(_text(body, "id"))
        found = self._broker.ask(lambda client: find_stack(client, id_), 2 * PATIENCE)
        return {"worker": found.worker, "stack": found.stack, "time": now_ms()}

    def _pause(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        queue, until = _text(body, "queue"), body.get("until")
        if until is not None and (type(until) is not int or not 0 <= until < _MOST_TIME):
            raise ValueError('"until" must be a time in milliseconds since 1970, or null')
        end = None if until is None else datetime.fromtimestamp(until / 1000, UTC)
        self._broker.ask(lambda client: pause(client, queue, end))
        _note("%s paused the queue %s%s", who, queue, f" until {end:%Y-%m-%d %H:%M:%S} UTC" if end else "")
        return {}

    def _resume(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        queue = _text(body, "queue")
        self._broker.ask(lambda client: resume(client, queue))
        _note("%s resumed the queue %s", who, queue)
        return {}

    def _schedule(self, body: dict[str, Any], who: str) -> dict[str, Any]:
        name, do = _text(body, "name"), body.get("do")
        schedules = self._broker.app.schedules
        if do == "run":
            job = self._broker.ask(lambda _: schedules.run(name))
            _note("%s ran the schedule %s: job %s", who, name, job.id)
            return {"id": job.id}
        if do not in {"pause", "resume"}:
            raise ValueError('"do" must be run, pause or resume')
        self._broker.ask(lambda _: schedules.pause(name) if do == "pause" else schedules.resume(name))
        _note("%s %sd the schedule %s", who, do, name)
        return {}


def _interruption(action: LongAction) -> dict[str, Any]:
    return {"interrupted": True} if action.stopped else {}


def _left(undecided: Sequence[str]) -> dict[str, Any]:
    """Return what an answer says of the jobs that only may match."""
    remedy = "start the dashboard with the app that has their tasks (leveret dashboard MODULE:NAME)"
    return {"undecided": f"Leveret {undecided_text(undecided, remedy)}."} if undecided else {}


def _not_erased(chosen: Chosen) -> dict[str, Any]:
    """As `_left`. Jobs whose arguments are gone may match too."""
    texts = [*_left(chosen.undecided).values(), *([f"Leveret {chosen.unsearched}"] if chosen.unsearched else [])]
    return {"undecided": " ".join(texts)} if texts else {}


def _matches(found: Matches) -> dict[str, Any]:
    return {"waiting": found.waiting, "running": found.running, "left": found.left} | _left(found.undecided)


def _selected(found: Selection) -> dict[str, Any]:
    added = found.added_children
    children = [{"task": task, "reason": reason, "jobs": jobs} for (task, reason), jobs in added.most_common()]
    count = {"count": found.count - added.total(), "more": False}
    return {"found": count, "children": children} | _left(found.undecided)


def _replay(found: Selection) -> dict[str, int]:
    done = found.run_again()
    left_out = {"succeeded": found.had_succeeded, "id_taken": found.id_taken}
    return {"done": done} | {why: len(ids) for why, ids in left_out.items() if ids}


def _until(body: dict[str, Any], event: str) -> int:
    until = body.get("until")
    if type(until) is not int:
        raise ValueError(f'"until" must be the time that act/count gave: jobs that {event} later are left out')
    return until


class _Asked(msgspec.Struct):
    """What the body of a request says of jobs."""

    filter: dict[str, str | None] | None = None
    ids: list[str] | None = None


def _asked(body: dict[str, Any]) -> tuple[dict[str, str | None], list[str]]:
    """Return the fields of a request's filter, and its ids."""
    try:
        asked = msgspec.convert(body, _Asked)
    except msgspec.ValidationError as error:
        raise ValueError(f"cannot tell which jobs: {error}") from None
    if asked.ids == []:
        raise ValueError('"ids" has no job; null means all that the filter finds')
    _refuse_blanks(asked.filter or {}, asked.ids or ())
    return asked.filter or {}, asked.ids or []


def _dead(body: dict[str, Any], until: int, hiding: Hiding) -> Filter:
    """Return the filter for a request's dead jobs, limited to those that were dead at the given time."""
    fields, ids = _asked(body)
    return _before(filter_of({**fields, "state": "dead"}, until, hiding, ids), until)


def _finished(body: dict[str, Any], until: int, hiding: Hiding) -> Filter:
    """Return the filter for the jobs that a request is to erase."""
    fields, ids = _asked(body)
    if not (ids or any(fields.values())):
        raise ValueError('cannot tell which jobs: give "ids", or a "filter" with at least one field')
    return _before(filter_of(fields, until, hiding, ids), until)


def _before(meant: Filter, until: int) -> Filter:
    return meant._replace(older=until if meant.older is None else min(meant.older, until))


def _unfinished(body: dict[str, Any], until: int, hiding: Hiding) -> Filter:
    """Return the filter for the jobs that a request is to cancel."""
    try:
        given = msgspec.convert(body.get("filter"), dict[str, str | None])
    except msgspec.ValidationError as error:
        raise ValueError(f'cannot tell which jobs: "filter": {error}') from None
    _refuse_blanks(given)
    return filter_of(given, until, hiding)._replace(in_store=body.get("in_store") is True)


def _refuse_blanks(fields: dict[str, str | None], ids: Iterable[str] = ()) -> None:
    """Refuse an empty field of a filter. A list takes it for no filter, and a change would then concern all jobs."""
    for name, value in (*fields.items(), *(("ids", each) for each in ids)):
        if value is not None and not value.strip():
            raise ValueError(f'cannot tell which jobs: "{name}" is empty; give it a value, or leave it out')


def _note(text: str, *values: object) -> None:
    """Log a change. The site's own handlers may write users' text to a terminal."""
    _log.warning(text, *(plain(str(value)) for value in values))


def _words(meant: Filter) -> str:
    """Describe a filter for the log."""
    fields = {
        "queue": ", ".join(meant.queues),
        "task": ", ".join(meant.tasks),
        "reason": ", ".join(meant.reasons),
        "error": meant.error,
        "cause": meant.cause,
        "version": meant.version,
        "waiting for": meant.waits_for,
        "arguments with": meant.contains,
        "newer than": meant.newer and f"{datetime.fromtimestamp(meant.newer / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC",
        "id": first_of(meant.ids, _LOGGED),
    }
    return ", ".join(f"{name} {value}" for name, value in fields.items() if value) or "all"


def _text(body: dict[str, Any], name: str) -> str:
    value = body.get(name)
    if not isinstance(value, str) or not value.strip():
        raise ValueError(f'"{name}" must be a text')
    return value
