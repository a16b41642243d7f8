"""How a job has ended, and how its exception gets from the worker to other programs."""

import json
import re
import sys
import traceback
from contextlib import suppress
from typing import Any, NamedTuple, cast

import leveret
from leveret.celery import exceptions, states
from leveret.celery._values import arrived, decoded, encoded, sendable

_MARK = "leveret.celery.end"
"""The key of a result that says how a job has ended in Celery's words, if Leveret's state does not."""
NOTE = "Arguments: "
_LONGEST = 900
"""Characters of an exception's arguments that a failure keeps. It keeps about as many of the message."""
_AGAIN = re.compile(r"run again after (\S+) \((\S+) with (?=\[)")
_BY_REASON: dict[str, type[Exception]] = {
    "bad_arguments": TypeError,
    "bad_result": exceptions.EncodeError,
    "crashed": exceptions.WorkerLostError,
    "time_limit": exceptions.TimeLimitExceeded,
    "unknown_task": exceptions.NotRegistered,
}


class End(NamedTuple):
    """A job's state, with its result or its exception."""

    state: str
    value: Any = None
    traceback: str | None = None


def revoked() -> dict[str, Any]:
    """Return the result of a job that a worker got although it was revoked."""
    return marker(End(states.REVOKED, exceptions.TaskRevokedError("revoked")))


class ExceptionInfo:
    """An exception with its traceback, as hooks and signals get it."""

    def __init__(self, exception: BaseException) -> None:
        self.exception = exception
        self.type = type(exception)
        self.tb = exception.__traceback__
        self.exc_info = self.type, exception, self.tb
        self.internal = False

    @property
    def traceback(self) -> str:
        """The traceback as Python prints it."""
        return "".join(traceback.format_exception(self.exception))

    def __str__(self) -> str:
        return self.traceback


def _arguments(error: BaseException) -> str:
    """Return an exception's arguments as JSON. Other values become their `repr`, and long ones their start."""
    with suppress(Exception):  # a `repr` may raise anything
        if len(text := json.dumps(error.args, default=repr)) <= _LONGEST:
            return text
    return ""


def note_arguments(error: BaseException) -> None:
    """Add an exception's arguments to its notes, which a dead job keeps. Its message alone would not give them."""
    with suppress(Exception):  # the exception may be frozen
        note = NOTE + _arguments(error)
        if note != NOTE and getattr(error, "__notes__", [])[-1:] != [note]:
            error.add_note(note)


def _exception(name: str, args: Any) -> BaseException:
    """Make an exception of a class that is loaded already, or else of a stand-in with its name. Imports nothing."""
    parts = name.split(".")
    for cut in reversed(range(len(parts))):
        found: Any = sys.modules.get(".".join(parts[:cut]) or "builtins")
        for part in parts[cut:]:
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type) and issubclass(found, Exception):
            with suppress(Exception):  # its parameters may be others than its arguments
                made = found(*args)
                made.args = tuple(args)
                return made
            with suppress(Exception):
                made = found.__new__(found, *args)
                str(made)  # which may need attributes that `__init__` would have set
                return made
    stand_in = type(parts[-1], (Exception,), {"__module__": ".".join(parts[:-1])})
    return cast("Exception", stand_in(*args))


def _name_and_arguments(error: BaseException) -> tuple[str, Any]:
    name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
    return name, json.loads(_arguments(error) or json.dumps([str(error)[:_LONGEST]]))


class Again(leveret.RetryAfter):
    """Makes a job run again. The broker keeps its text, from which `end_of_attempt` makes the exception again."""

    reason: BaseException

    def __str__(self) -> str:
        name, args = _name_and_arguments(self.reason)
        return f"run again after {self.delay:.3f} ({name} with {json.dumps(args)})"


def end_of_attempt(error: str) -> End:
    """Return the state of a job by the text of its last failed attempt, which may be cut or tell of a crash."""
    if found := _AGAIN.match(error):
        with suppress(ValueError):
            cause = _exception(found[2], json.JSONDecoder().raw_decode(error, found.end())[0])
            return End(states.RETRY, cause, f"Retry in {float(found[1]):.0f}s: {cause!r}")  # celery-progress reads it
    return End(states.RETRY, exceptions.Retry(error.partition("\n")[0]))


def end_of_meta(state: str, meta: Any) -> End:
    """Return the state for the arguments of `update_state`. Some states have an exception, maybe in Celery's form."""
    if state not in states.EXCEPTION_STATES or isinstance(meta, BaseException):
        return End(state, meta)
    told: dict[str, Any] = meta if hasattr(meta, "keys") else {}
    if "exc_type" not in told:
        return End(state, Exception(meta))
    name, args = f"{told.get('exc_module') or 'builtins'}.{told['exc_type']}", told.get("exc_message", ())
    return End(state, _exception(name, args if type(args) in {list, tuple} else [args]))


def marker(end: End) -> dict[str, Any]:
    """Return a JSON value from which `end_of_value` makes this end again."""
    told: dict[str, Any] = {"state": end.state}
    if isinstance(error := end.value, BaseException):
        name, args = _name_and_arguments(error)
        told |= {"type": name, "args": args, "traceback": end.traceback}
    elif isinstance(end.value, End):  # what `update_state` said before `Ignore`
        told["last"] = marker(end.value)
    elif end.value is not None:
        told["meta"] = encoded(sendable(end.value))
    return {_MARK: json.dumps(told)}


def end_of_value(value: Any) -> End:
    """Return the end of a job that has returned this value."""
    if type(value) is not dict or _MARK not in value:
        return End(states.SUCCESS, arrived(value))
    told = json.loads(cast("dict[str, str]", value)[_MARK])
    if "last" in told:
        return End(told["state"], end_of_value(told["last"]))
    if "meta" in told:
        return End(told["state"], decoded(told["meta"]))
    return End(told["state"], _exception(told["type"], told["args"]) if "type" in told else None, told.get("traceback"))


def end_of(value: Any, failure: leveret.Error | None) -> End:
    """Return the end of a job, by its result or its failure."""
    if failure is None:
        return end_of_value(value)
    if isinstance(failure, (leveret.JobCancelled, leveret.JobExpired)):
        why = "expired" if isinstance(failure, leveret.JobExpired) else "revoked"
        return End(states.REVOKED, exceptions.TaskRevokedError(why))
    if not isinstance(failure, leveret.JobDead):
        return End(states.FAILURE, failure)
    if failure.type is None:
        kind = _BY_REASON.get(failure.reason)
        return End(states.FAILURE, failure if kind is None else kind(failure.error))
    args = [failure.message]
    if failure.notes and failure.notes[-1].startswith(NOTE):
        with suppress(ValueError):
            args = json.loads(failure.notes[-1].removeprefix(NOTE))
    text = f"{failure.traceback}\n{failure.type}: {failure.message}\n"
    return End(states.FAILURE, _exception(failure.type, args), text)
