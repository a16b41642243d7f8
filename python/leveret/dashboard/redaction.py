"""Hides arguments by their names. Every answer of the dashboard passes `Hiding.answer`."""

from __future__ import annotations

import base64
import builtins
import json
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, quote_plus

from leveret._admin.jobs.calls import named, parameters_of, positional_names
from leveret._admin.jobs.learned import Learned
from leveret._base.job_ids import is_made
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret._types.annotations import signature_of
from leveret._types.batches import batching_of
from leveret.dashboard.relatives import Relatives

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leveret._admin.jobs.stored import Job
    from leveret._admin.limits.listing import Key
    from leveret._tasks.registry import AnyApp

    Related = Callable[[Job | None], dict[str, Any]]

HIDDEN = "(hidden)"
LEARNED = "learned by its steps"
"""A field of a job that is never shown: its `Learned`, or None if its handler had values that are not at hand."""
RELATED = "hidden in its relatives"
"""A field of a job that is never shown: the set of these values."""
_TYPE = re.compile(r"((?:[a-z_][a-z0-9_]*\.)*)((?:[\w<>]+\.<locals>\.)?[A-Z][A-Za-z0-9_]*|crashed)(?=:|$)")
_OF_CHILD = re.compile(r"[\w.]*Job(Dead|Expired):")
_CUT_KEY = re.compile(r"…\d+$")
"""The end of a long key, which may have been cut within a hidden value."""
_FAILURES = ("error", "errors", "attempts", "ended_error")
"""Fields of a job that have its errors."""
_CONTENT = ("headers", "result", "progress")
"""Fields of a job in which the user's names may be, in addition to its arguments."""
_VALUES = ("arguments", "headers", "result")
"""Fields of a job whose names and numbers are the user's too."""
_OWN = frozenset({"state", "worker", "task", "queue", "parameters", "reason", "waits_for"})
"""Fields of a job that no argument gets into. To hide a value in them would tell what it is."""
_TEXTS = ("error", "traceback", "ended_error", "wants", "why")
"""Fields of a job and its attempts whose text may have an argument."""
_SHORT = 4
"""Characters up to which a hidden value is searched for in texts as a whole word only: `7` is in many words."""
_START = 16
"""Characters by which a longer hidden value is found in a text, because an error may have only its start."""


class Hiding:
    """Knows which names are hidden. Upper and lower case are the same."""

    def __init__(self, names: Iterable[str], app: AnyApp) -> None:
        """Hide arguments, fields in them and headers of these names. The app knows those of positional arguments."""
        self._names = frozenset(name.strip().casefold() for name in names if name.strip())
        self.app = app

    def __bool__(self) -> bool:
        """Tell whether anything is hidden."""
        return bool(self._names)

    def related(self) -> Related:
        """Return a function for one request that gives a job's field `RELATED`. It asks the broker."""
        relatives = Relatives(connection_of(self.app).client, self._secrets_of)
        return lambda job: {RELATED: relatives.secrets(job)} if self._names and job else {}

    def _secrets_of(self, job: Job, values: list[Any]) -> set[str]:
        secrets: set[str] = set()
        if (parameters := parameters_of(self.app.tasks, job)) is not None:
            # An argument without a known name is no reason to hide its value in other jobs.
            self._arguments({"arguments": job.arguments, "parameters": [name or "" for name in parameters]}, secrets)
        self._fields([job.headers, values], secrets)
        return secrets

    def steps(self, steps: list[dict[str, Any]], job: dict[str, Any]) -> list[dict[str, Any]]:
        """Return steps of a job, with their results as texts, and without hidden values in these and in their names.

        Both are hidden if not all values of the job are at hand, because they may contain any of them.
        """
        owns = [{name: step[name] for name in ("name", "result") if name in step} for step in steps]
        secrets = set[str](job.get(RELATED, ()))
        if self._names:
            if not _has_arguments(job) or not self._note_learned(job, secrets):
                return [step | dict.fromkeys(own, HIDDEN) for step, own in zip(steps, owns, strict=True)]
            self._arguments(job, secrets)
            self._fields([job.get(name) for name in _CONTENT], secrets)
        for own in owns:
            if "result" in own:
                shown = self._fields({own["name"]: own["result"]}, secrets)[own["name"]]  # its name may be hidden too
                own["result"] = json.dumps(shown, ensure_ascii=False)
        clean = _cleaner(secrets)
        return [step | clean(own, False) for step, own in zip(steps, owns, strict=True)]  # noqa: FBT003 - as its type says

    def in_list(self, job: Job) -> dict[str, Any]:
        """Return the further fields that `answer` needs of a job whose steps have not been read."""
        if not self._names:
            return {}
        quotes_child = any(_OF_CHILD.match(error) for error in (job.error, *(each.error for each in job.attempts)))
        return {LEARNED: None} if job.has_steps or quotes_child or not job.shows_all_values or self.shares(job) else {}

    def shares(self, job: Job) -> bool:
        """Tell whether a job may have run in one call with others. Its errors and its result may have their values."""
        task = self.app.tasks.get(str(job.task))
        if task is None or spec_of(task).native:
            return len(named(job.arguments, parameters_of({}, job))) == 1
        return batching_of(spec_of(task).function) is not None

    def id_of(self, id_: str, find: Callable[[str], Job | None], related: Related) -> str:
        """Return the id of a related job as its own page shows it. An application may have made it of an argument."""
        if not self._names or is_made(id_):
            return id_
        if (job := find(id_)) is None or (parameters := parameters_of(self.app.tasks, job)) is None:
            return HIDDEN
        fields = {"id": id_, "arguments": job.arguments, "headers": job.headers, "parameters": parameters}
        return str(self._job(fields | related(job))["id"])

    def _note_learned(self, job: dict[str, Any], secrets: set[str]) -> bool:
        """Note the hidden values that a job has learned. Returns False if they are not at hand."""
        learned: Learned | None = job.get(LEARNED, Learned([], []))
        if learned is None:
            return False
        for name, value in learned.values:
            self._fields({name: value}, secrets)
        for error in learned.errors:  # they may have the child's hidden arguments
            self._hide([error, error.partition("\n")[0].partition(": ")[2]], secrets)
        return True

    def wait(self, job: Job) -> str:
        """Return what a job waits for. Its name is left out if it may contain a hidden value."""
        return job.waits_for.partition(":")[0] if self._names else job.waits_for

    def key(self, limit: Key, find: Callable[[str], Job | None], related: Related) -> str | None:
        """Return the key of a limit, unless it may be a hidden value, a part of one, or contain one.

        The job with its oldest permit tells which values are hidden. Without such a job, any key may contain one.
        """
        by, key, task = limit.info.by, limit.info.key, self.app.tasks.get(limit.info.name)
        if not self._names or by is None or key is None:
            return key
        names = {by}
        if task is not None and batching_of(function := spec_of(task).function):  # it may be a field of the argument
            names.update(signature_of(function).parameters)
        is_hidden = not self._names.isdisjoint(map(str.casefold, names))
        if by == "*" or is_hidden or key.startswith(("{", "[")) or _CUT_KEY.search(key) or not limit.permits:
            return HIDDEN
        job = find(limit.permits[0].job)
        if job is None or not job.shows_all_values or (parameters := parameters_of(self.app.tasks, job)) is None:
            return HIDDEN
        fields = {"key": key, "arguments": job.arguments, "headers": job.headers, "parameters": parameters}
        return key if self._job(fields | related(job))["key"] == key else HIDDEN

    def failures(self, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Join the rows of `History.failures` that differ only in hidden texts. The most frequent come first."""
        if not self._names:
            return rows
        joined: dict[object, dict[str, Any]] = {}
        for row in sorted(rows, key=lambda each: each["last"]):
            key = (row["task"], row["other"] or _type_of(row["error"]))
            earlier = joined.get(key, row | {"count": 0})
            first = None if None in (firsts := (earlier["first"], row["first"])) else min(firsts)
            at_least = earlier["at_least"] or row["at_least"]
            joined[key] = row | {"count": earlier["count"] + row["count"], "first": first, "at_least": at_least}
        return sorted(joined.values(), key=lambda each: (-each["count"], -each["last"]))

    def answer(self, value: Any) -> Any:
        """Return an answer without hidden arguments, wherever jobs and errors are in it."""
        return self._any(value) if self._names else value

    def job(self, job: Job, related: Related | None = None) -> Job:
        """Return a job with its arguments and errors as the page shows them."""
        fields = {name: getattr(job, name) for name in ("task", "arguments", "headers", "error", "errors")}
        fields |= related(job) if related else {}
        shown = self._any(fields | {"parameters": parameters_of(self.app.tasks, job)} | self.in_list(job))
        return job._replace(arguments=shown["arguments"], error=shown["error"], errors=shown["errors"])

    def _any(self, value: Any) -> Any:
        if not _is(value, dict):
            return _inside(value, lambda _, inner: self._any(inner))
        if _has_arguments(value):
            return self._job(value)
        value = {name: inner for name, inner in value.items() if name not in {LEARNED, RELATED}}
        # The arguments are not at hand, and any text that a handler made may have them.
        texts = _TEXTS if "attempts" in value and value.get("state") != "running" else _TEXTS[:-1]
        shown = _inside(value, lambda name, inner: _type_of(inner) if name in texts else self._any(inner))
        if "attempts" in value:
            shown |= _without_output(value) | ({"arguments": HIDDEN} if value.get("arguments") else {})
            shown |= {"headers": self._fields(value["headers"], set())} if "headers" in value else {}
        for name in ("job", "last_job", *(["id"] if "since" in value else [])):  # an id may be made of an argument
            shown |= {name: HIDDEN} if value.get(name) and not is_made(str(value[name])) else {}
        if "last_job" in value and str(value.get("why")).startswith("failed: "):  # the job of a schedule was not sent
            shown["why"] = f"failed: {HIDDEN}"
        if "error" in value and "cause" in value:
            shown["cause"] = None
        return shown | {"search": shown["error"].removesuffix(HIDDEN)} if shown.get("search") else shown

    def _job(self, job: dict[str, Any]) -> dict[str, Any]:
        secrets: set[str] = set()
        shown = {**job, "arguments": self._arguments(job, secrets)}
        secrets.update(shown.pop(RELATED, ()))
        for name in _CONTENT:
            if name in job:
                shown[name] = self._fields(job[name], secrets)
        is_at_hand = self._note_learned(job, secrets)
        learned: Learned | None = shown.pop(LEARNED, None)
        if not is_at_hand or (learned and learned.errors):
            shown |= {name: _only_types(name, shown[name]) for name in _FAILURES if name in shown}
            has_errors = any(map(job.get, _FAILURES)) or job.get("state") == "expired"
            shown |= {"why": HIDDEN} if job.get("why") and has_errors else {}
        if not is_at_hand:
            shown |= _without_output(job) | ({"wants": None} if "wants" in job else {})
            if job.get("state") == "parked" and shown.get("why"):  # the name of its wait is in quotes
                shown["why"] = re.sub(r'".*"', HIDDEN, shown["why"])
        if not secrets:
            return shown
        own = _OWN | {name for name in ("id", "parent") if is_made(str(job.get(name)))}  # a hidden 1 is in many ids
        clean = _cleaner(secrets)
        return {name: value if name in own else clean(value, name in _VALUES) for name, value in shown.items()}

    def _arguments(self, job: dict[str, Any], secrets: set[str]) -> Any:
        """Return a job's arguments: an array (positional), an object (named), or an array ending in one (both)."""
        values = job["arguments"]
        if not _is(values, list):
            return self._fields(values, secrets)
        names = job["parameters"]
        return [
            self._hide(value, secrets)
            if name is None or name.lstrip("*").casefold() in self._names
            else self._fields(value, secrets)
            for name, value in zip([*names, ""], values, strict=False)
        ]

    def _fields(self, value: Any, secrets: set[str]) -> Any:
        """Return a value without the fields whose names are hidden, at any depth."""

        def shown(name: str, inner: Any) -> Any:
            return self._hide(inner, secrets) if name.casefold() in self._names else self._fields(inner, secrets)

        found = _inside(value, shown)
        if _is(value, dict) and _is(value.get("task"), str) and _is(found.get("args"), list):
            found |= self._of_call(found, secrets)
        return found

    def _of_call(self, call: dict[str, Any], secrets: set[str]) -> dict[str, Any]:
        """Return what replaces the arguments of a call within a value, such as a step of a Celery chain."""
        args, task = call["args"], self.app.tasks.get(call["task"])
        packed = {"encoded": HIDDEN} if "encoded" in call else {}
        if task is None:
            return packed | {"args": [HIDDEN] * len(args)}
        names = [name.lstrip("*").casefold() for name in positional_names(task, len(args) + 1)]
        width = 2 if len(names) > len(args) else 1  # the result of the previous step may come first
        shown = [
            each if self._names.isdisjoint(names[place : place + width]) else self._hide(each, secrets)
            for place, each in enumerate(args)
        ]
        return packed | {"args": shown}

    def _hide(self, value: Any, secrets: set[str]) -> str:
        """Note the texts and numbers in a hidden value."""
        if isinstance(value, (dict, list)):
            _inside(value, lambda _, inner: self._hide(inner, secrets))
        elif value is not None and not isinstance(value, bool) and str(value).strip():
            secrets.add(str(value))
        return HIDDEN


def _has_arguments(value: dict[str, Any]) -> bool:
    """Tell whether an object is a job whose arguments are known. `parameters_of` gives its `parameters`."""
    return value.get("parameters") is not None


def _without_output(job: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that replace a job's result and progress."""
    hidden: dict[str, Any] = {"result": HIDDEN} if job.get("result") else {}
    if progress := job.get("progress"):
        hidden["progress"] = progress | {"text": progress.get("text") and HIDDEN}
    return hidden


def _only_types(name: str, value: Any) -> Any:
    """Return a field with only the types of the errors in it."""
    return _type_of(value) if name in _TEXTS else _inside(value, _only_types)


def _inside(value: Any, change: Callable[[str, Any], Any]) -> Any:
    """Return an object or an array with its values changed, and anything else as it is.

    `change` gets a value, and before it its name in the object; empty in an array.
    """
    if _is(value, dict):
        return {name: change(name, inner) for name, inner in value.items()}
    return [change("", inner) for inner in value] if _is(value, list) else value


def _is(value: Any, kind: type) -> bool:
    """Return whether a value is of a type. Its parts stay of any type for type checkers, unlike after isinstance."""
    return isinstance(value, kind)


def _type_of(error: Any) -> Any:
    """Return the type that the text of an error begins with. That of a rejection may begin with any word."""
    if not isinstance(error, str) or not error:
        return error
    found = _TYPE.match(error)
    if found and (found[1] or found[2].endswith(("Error", "Exception", "crashed")) or hasattr(builtins, found[2])):
        return f"{found[0]}: {HIDDEN}"
    return HIDDEN


def _spellings(secret: str) -> set[str]:
    """Return a value as it is, as Python, JSON and URLs write it, and each of its lines. Bytes travel as base64."""
    quoted = [repr(secret), json.dumps(secret), json.dumps(secret, ensure_ascii=False)]
    with suppress(ValueError):
        if len(decoded := base64.b64decode(secret, validate=True)) > _SHORT:
            quoted.append(repr(decoded)[1:])
    data = secret.encode(errors="replace")
    lines = filter(None, map(str.strip, secret.splitlines()))
    return {secret, *(each[1:-1] for each in quoted), quote(data), quote(data, safe=""), quote_plus(data), *lines}


def _cleaner(secrets: set[str]) -> Callable[[Any, bool], Any]:
    """Return a function that removes the secrets from the texts in a value, in any spelling.

    If its second argument is true, the user has made the whole value: then it also cleans names and numbers.
    """
    by_start: dict[str, list[str]] = {}
    for each in {text for secret in secrets for text in _spellings(secret)}:
        by_start.setdefault(each[:_START], []).append(each)

    def clean(value: Any, is_users: bool) -> Any:  # noqa: FBT001 - the type of a function cannot name it
        if isinstance(value, str):
            return _without(value, by_start)
        if not is_users:
            return _inside(value, lambda _, inner: clean(inner, is_users))
        if _is(value, dict):
            return {_without(name, by_start): clean(inner, is_users) for name, inner in value.items()}
        if type(value) in {int, float} and str(value) in secrets:
            return HIDDEN
        return _inside(value, lambda _, inner: clean(inner, is_users))

    return clean


def _common_length(secret: str, part: str) -> int:
    """Return how many characters two texts share at their start. `part` is not the longer one."""
    return next((place for place, each in enumerate(part) if each != secret[place]), len(part))


def _without(text: str, by_start: dict[str, list[str]]) -> str:
    """Return a text without the spellings of secrets, nor the start of a long one."""
    starts = sorted((each for each in by_start if each in text), key=len, reverse=True)
    parts = [re.escape(each) if len(each) > _SHORT else rf"(?<!\w){re.escape(each)}(?!\w)" for each in starts]
    kept: list[str] = []
    end = 0
    while parts and (found := re.compile("|".join(parts)).search(text, end)):
        start = found.start()
        kept.append(text[end:start])
        end = start + max(_common_length(each, text[start : start + len(each)]) for each in by_start[found[0]])
    return HIDDEN.join([*kept, text[end:]])
