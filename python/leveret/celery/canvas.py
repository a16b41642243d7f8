"""Signatures, and the chains, groups and chords that are made of them."""

# ruff: noqa: N801 - the names are Celery's

from __future__ import annotations

import math
from copy import deepcopy
from itertools import islice
from typing import TYPE_CHECKING, Any, Self, cast

from leveret.celery import _flows, _trees
from leveret.celery._refusals import Refusing, missing_in
from leveret.celery._routes import routed
from leveret.celery._state import current_app, joins_denied, setting, uuid

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = [
    "Signature",
    "chain",
    "chord",
    "chunks",
    "group",
    "maybe_signature",
    "signature",
    "subtask",
    "xmap",
    "xstarmap",
]

STARMAP = "celery.starmap"


def _item(key: str) -> Any:
    """Return an attribute that is an item of the dict."""
    return property(lambda self: self[key], lambda self, value: self.__setitem__(key, value))


class Signature(dict[str, Any], Refusing):
    """A task with arguments and options. It is a dict, so it can be an argument itself."""

    task = name = _item("task")
    args = _item("args")
    kwargs = _item("kwargs")
    options = _item("options")
    immutable = _item("immutable")
    subtask_type = _item("subtask_type")
    _app: Any = None
    _type: Any = None

    def __init__(
        self, task: Any = None, args: Any = None, kwargs: Any = None, options: Any = None, **more: Any
    ) -> None:
        """Take a task or its name. Other keywords than `app`, `immutable` and `subtask_type` are options."""
        self._app = more.pop("app", None)
        if hasattr(task, "keys"):
            super().__init__({"args": (), "kwargs": {}, "options": {}, "immutable": False, "subtask_type": None} | task)
            return
        if not isinstance(task, str):
            self._type, task = task, task.name
        marks = {"immutable": bool(more.pop("immutable", False)), "subtask_type": more.pop("subtask_type", None)}
        options = dict[str, Any](options or (), **more)
        super().__init__(task=task, args=tuple(args or ()), kwargs=dict(kwargs or {}), options=options, **marks)

    @classmethod
    def from_dict(cls, d: Any, app: Any = None) -> Signature:
        """Make a signature of its dict."""
        kind = _KINDS.get(d.get("subtask_type"), Signature)
        made = kind.__new__(kind)
        Signature.__init__(made, d, app=app)
        made.kwargs, made.options = dict(made.kwargs), dict(made.options)
        for key in ("link", "link_error"):
            if made.options.get(key):
                made.options[key] = [signature(each, app=app) for each in _trees.as_list(made.options[key])]
        for key in ("tasks", "header") if kind is not Signature else ():
            if key in made.kwargs:
                made.kwargs[key] = [signature(each, app=app) for each in made.kwargs[key]]
        if kind is chord and made.kwargs.get("body") is not None:
            made.kwargs["body"] = signature(made.kwargs["body"], app=app)
        return made

    @property
    def app(self) -> Any:
        """The app that sends it."""
        if self._type is not None:
            return self._type.app
        return self._app or next((each.app for each in self._members()), None) or current_app()

    @property
    def type(self) -> Any:
        """The task."""
        return self._type or self.app.tasks[self.task]

    @property
    def id(self) -> Any:
        """The id that `freeze` or `set(task_id=…)` gave it, or None."""
        return self.options.get("task_id")

    def _members(self) -> list[Signature]:
        return []

    def _merged(self, args: Any, kwargs: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments with more of them. The new positional ones come first."""
        if self.immutable:
            return tuple(self.args), dict(self.kwargs)
        if self.subtask_type is None:
            return (*(args or ()), *self.args), {**self.kwargs, **(kwargs or {})}
        more = {"kwargs": {**self.kwargs.get("kwargs", {}), **kwargs}} if kwargs else {}
        return (*(args or ()), *self.args), {**self.kwargs, **more}

    def clone(self, args: Any = None, kwargs: Any = None, **options: Any) -> Self:
        """Return a copy, with more arguments and options."""
        args, kwargs = self._merged(args, kwargs)
        made = Signature.from_dict({**self, "args": args, "kwargs": kwargs}, self._app)
        made._type = self._type  # noqa: SLF001 - a Signature
        return cast("Self", made.set(**options))

    partial = clone

    def __deepcopy__(self, memo: Any) -> Self:
        made = self.clone()
        made.args, made.kwargs = deepcopy((made.args, made.kwargs), memo)
        return made

    def __reduce__(self) -> tuple[Any, ...]:
        return signature, (dict(self),)

    def set(self, immutable: bool | None = None, **options: Any) -> Self:  # noqa: FBT001 - as in Celery
        """Set options, and return the signature itself."""
        if immutable is not None:
            self.immutable = immutable
        self.options.update(options)
        return self

    def set_immutable(self, immutable: bool) -> None:  # noqa: FBT001 - as in Celery
        """Say whether the signature takes no more arguments, such as the result before it."""
        self.immutable = immutable

    def _add(self, option: str, callback: Any) -> Any:
        callbacks = _trees.as_list(self.options.get(option))
        self.options[option] = callbacks if callback in callbacks else [*callbacks, callback]
        return callback

    def link(self, callback: Any) -> Any:
        """Add a signature that is sent with the result after a success. Return that signature."""
        return self._add("link", callback)

    def link_error(self, errback: Any) -> Any:
        """Add a signature that is called after a failure. Return that signature."""
        return self._add("link_error", errback)

    def on_error(self, errback: Any) -> Self:
        """Do what `link_error` does, and return this signature."""
        self.link_error(errback)
        return self

    def freeze(self, _id: str | None = None) -> Any:
        """Give each job its id now, and return the result that a send will return."""
        self._freeze(_id, set())
        return _trees.result_of(self.app, _trees.named(_trees.tree(self)))

    def _freeze(self, chosen: str | None, seen: Any) -> None:
        if chosen is not None or self.subtask_type in {None, "group"}:
            self.options["task_id"] = self.id or chosen or uuid()
        members = self._members()
        for place, member in enumerate(members):  # one object may be a member twice, and needs two ids
            members[place] = member.clone() if id(member) in seen else member
            seen.add(id(member))
        for member in members:
            member._freeze(None, seen)  # noqa: SLF001 - a Signature

    def _options(self, options: dict[str, Any]) -> dict[str, Any]:
        """Return the options with more of them. A chain keeps its callbacks, and gets the new ones too."""
        merged = {**self.options, **options}
        for key in ("link", "link_error") if self.subtask_type is not None else ():
            merged[key] = _trees.as_list(self.options.get(key)) + _trees.as_list(options.get(key))
        return merged

    def _with(self, args: Any, kwargs: Any, options: dict[str, Any]) -> dict[str, Any]:
        args, kwargs = self._merged(args, kwargs)
        return {**self, "args": args, "kwargs": kwargs, "options": self._options(options)}

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Send it, with more arguments and options. Return its result."""
        app = self.app
        if self.subtask_type is None:
            task = self._type or app.tasks.get(self.task)
            if task is None:
                return app.send_task(self.task, *self._merged(args, kwargs), **self._options(options))
            return task.apply_async(*self._merged(args, kwargs), **self._options(options))
        if app.conf.task_always_eager:
            app.rehearsal.check_send(self._with(args, kwargs, options))
            with setting(joins_denied, False):  # noqa: FBT003 - the variable's value
                return self.apply(args, kwargs, **options)
        return _flows.launch(app, _trees.tree(self._with(args, kwargs, options)))

    def delay(self, /, *args: Any, **kwargs: Any) -> Any:
        """Do what `apply_async` does, without options."""
        return self.apply_async(args, kwargs)

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Run it in this thread, and return its result."""
        if self.subtask_type is None:
            return self.type.apply(*self._merged(args, kwargs), **self._options(options))
        return _flows.run_eagerly(self.app, _trees.tree(self._with(args, kwargs, options)))

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the task's function. A chain is sent instead."""
        if self.subtask_type is not None:
            return self.apply_async(args, kwargs)
        args, kwargs = self._merged(args, kwargs)
        return self.type(*args, **kwargs)

    def __or__(self, other: Any) -> Any:
        """Return a chain. What follows a group makes a chord."""
        if not isinstance(other, Signature):
            return NotImplemented
        if isinstance(self, group):
            return chord(self, other, app=self._app)
        links = _links(self)
        if [isinstance(each, group) and not each.tasks for each in links] == [False, True]:
            # As in Celery, `task | group() | other` gives `other` an empty list. Other empty groups are left out.
            return chain(links[0], chord([], other, app=self._app), app=self._app)
        return chain(*links, *_links(other), app=self._app)

    def __ior__(self, other: Any) -> Any:
        return self | other

    def __invert__(self) -> Any:
        return self.apply_async().get()

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        if self.subtask_type is not None:
            return f"{self.subtask_type}({', '.join(map(repr, self._members()))})"
        words = [*map(repr, self.args), *(f"{name}={value!r}" for name, value in self.kwargs.items())]
        return f"{self.task}({', '.join(words)})"


def _links(one: Signature) -> list[Signature]:
    """Return the members of a chain that has nothing of its own, or else the signature itself."""
    is_bare = not (one.options or one.args or one.immutable or "kwargs" in one.kwargs)
    return [each.clone() for each in one.tasks] if isinstance(one, chain) and is_bare else [one]


def _given(tasks: tuple[Any, ...], app: Any) -> list[Signature]:
    """Return the members that were given one by one, or as one iterable."""
    found: Any = tasks[0] if len(tasks) == 1 and not hasattr(tasks[0], "keys") else tasks
    return [maybe_signature(each, app) for each in found]


class _Several(Signature):
    def __init__(self, *tasks: Any, **options: Any) -> None:
        kind = "chain" if isinstance(self, chain) else "group"
        members = _given(tasks, options.get("app"))
        super().__init__(f"celery.{kind}", (), {"tasks": members}, subtask_type=kind, **options)

    @property
    def tasks(self) -> list[Signature]:
        """The members."""
        return self._members()

    def _members(self) -> list[Signature]:
        members: list[Signature] = self.kwargs["tasks"]
        return members


class chain(_Several):
    """Signatures that run one after the other. Each gets the result of the one before as its first argument."""


class group(_Several):
    """Signatures that run at the same time."""

    def __call__(self, /, *args: Any, **options: Any) -> Any:
        """Send the group."""
        return self.apply_async(args, **options)

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Send the group. As in Celery, `link` is not an option here."""
        if options.get("link"):
            raise TypeError("cannot add a link to a group: use a chord, as in group(…) | callback")
        return super().apply_async(args, kwargs, **options)

    def skew(self, start: float = 1.0, stop: float | None = None, step: float = 1.0) -> Self:
        """Give the members growing countdowns, and return the group."""
        for number, member in enumerate(self.tasks):
            member.set(countdown=min(start + number * step, math.inf if stop is None else stop))
        return self


def _in_one_job(task: Any, it: Iterable[Any], options: dict[str, Any]) -> Signature:
    """Return the signature of a job that calls a task many times, in the queue of that task."""
    one = maybe_signature(task, options.get("app"))
    own = {"queue": one.options.get("queue") or getattr(one.app.tasks.get(one.task), "queue", None)}
    options = {"app": one.app, "queue": routed(one.app, one.task, own)["queue"], **options}
    return Signature(STARMAP, (), {"task": dict(one), "it": list(it)}, immutable=True, **options)


def xmap(task: Any, it: Iterable[Any], **options: Any) -> Signature:
    """Return the signature of one job that calls a task with each value, and returns the list of the results."""
    return _in_one_job(task, ([each] for each in it), options)


def xstarmap(task: Any, it: Iterable[Any], **options: Any) -> Signature:
    """Do what `xmap` does, for tuples of arguments."""
    return _in_one_job(task, map(list, it), options)


def starmap(self: Any, task: Any, it: list[Any]) -> list[Any]:
    """Run the job of `xstarmap`."""
    return [self.app.tasks[task["task"]](*each, *task["args"], **task["kwargs"]) for each in it]


class chunks(group):
    """A group of jobs that each call a task with `n` of the tuples of arguments."""

    def __init__(self, task: Any, it: Iterable[Any], n: int, **options: Any) -> None:
        if n < 1:
            raise ValueError(f"cannot make chunks of {n} calls: give at least 1")
        rest = iter(it)
        super().__init__([xstarmap(task, each) for each in iter(lambda: list(islice(rest, n)), [])], **options)

    def group(self) -> Self:
        """Return the group, which this is already."""
        return self


class chord(Signature):
    """A group, and a body that gets the list of its results."""

    def __init__(self, header: Any, body: Any = None, **options: Any) -> None:
        app = options.get("app")
        members = _given((header,), app)
        if len(members) == 1 and isinstance(only := members[0], group) and not (only.options or only.args):
            members = list(only.tasks)
        super().__init__("celery.chord", (), {"header": members}, subtask_type="chord", **options)
        self.kwargs["body"] = maybe_signature(body, app)

    @property
    def tasks(self) -> list[Signature]:
        """The members of the header."""
        members: list[Signature] = self.kwargs["header"]
        return members

    @property
    def body(self) -> Any:
        """The signature that follows the header."""
        return self.kwargs["body"]

    def _members(self) -> list[Signature]:
        return [*self.tasks, *([] if self.body is None else [self.body])]

    def _freeze(self, chosen: str | None, seen: Any) -> None:
        self.kwargs["header"] = header = [each.clone() for each in self.tasks]
        super()._freeze(chosen, seen - set(map(id, header)))

    def __call__(self, body: Any = None, /, **options: Any) -> Any:
        """Send the chord, with this body."""
        body = options.pop("body", body) or self.body
        return Signature.from_dict({**self, "kwargs": {**self.kwargs, "body": body}}, self._app).apply_async(**options)


_KINDS: dict[str | None, type[Signature]] = {"chain": chain, "chord": chord, "group": group}


def signature(varies: Any, *args: Any, **kwargs: Any) -> Any:
    """Return a signature for a task, its name, or the dict of a signature."""
    if isinstance(varies, Signature):
        return varies.clone()
    if hasattr(varies, "keys"):
        return Signature.from_dict(varies, kwargs.get("app"))
    return Signature(varies, *args, **kwargs)


subtask = signature


def maybe_signature(d: Any, app: Any = None) -> Any:
    """Return the signature of a dict. A signature and None are returned as they are."""
    if d is None or isinstance(d, Signature):
        return d
    if hasattr(d, "apply_async") and hasattr(d, "name"):  # a task, without arguments
        return Signature(d)
    if not hasattr(d, "keys"):
        raise TypeError(f"cannot use {d!r} as a signature: write task.s(…)")
    return Signature.from_dict(d, app)


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
