"""Keeps the internal names that earlier releases showed on public objects, for the programs that use them.

They work, but `dir` of an object, type checkers and the reference do not show them. Leveret does not use them.
"""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from operator import attrgetter
from typing import Any


def _of(part: str, names: str) -> dict[str, str]:
    return {name: f"{part}.{name}" for name in names.split()}


FORMER = {
    "App": {
        **_of("_connection", "broker_url client connected eager engine_thread generation hold leave_to_parent"),
        **_of("_connection", "looked_up middleware patience pump redirected send_to sends"),
        **_of("_registry", "defaults full_names keep_dead_ms lifespan rows scheduled"),
        "has_schedules": "leveret._tasks.registry:has_schedules",
        "outcomes": "leveret._jobs.job:outcomes_of",
        "sender": "leveret._tasks.registry:sender_of",
    },
    "Args": {"fields": "_fields"},
    "Job": {"full_id": "_full_id", "place": "_place"},
    "Schedules": {"store": "_store"},
    "Sender": {
        **_of("_spec", "accept address compile_as compiled function has_options middleware native outgoing"),
        **_of("_spec", "prepared settings settle typed"),
    },
    "Worker": {"app": "_app", "leave_to_parent": "_leave_to_parent", "look_for_schedules": "_look_for_schedules"},
    "_Declared": _of("_spec", "bind given place policy schedule"),
    "leveret.logs": {
        "LogPump": "leveret._handlers.worker_logs:LogPump",
        "give_way": "leveret._handlers.worker_logs:give_way",
    },
}
"""By class or module, where each name is now: a path of attributes, or `module:function` for a former method."""

_ASSIGNABLE = {"App": _of("_registry", "tasks"), "Sender": _of("_spec", "name")}
"""Public properties that were plain attributes, which a program could assign or patch."""


def _load(target: str) -> Any:
    module, _, name = target.partition(":")
    return getattr(import_module(module), name)


class _Former:
    """A former attribute or method of a class."""

    def __init__(self, target: str) -> None:
        self._target = target

    def __get__(self, instance: object, _owner: object = None) -> Any:
        if instance is None:
            return self
        return partial(_load(self._target), instance) if ":" in self._target else attrgetter(self._target)(instance)

    def __set__(self, instance: object, value: object) -> None:
        part, _, name = self._target.rpartition(".")
        setattr(getattr(instance, part) if part else instance, name, value)

    def __delete__(self, instance: object) -> None:
        part, _, name = self._target.rpartition(".")
        delattr(getattr(instance, part) if part else instance, name)

    def __call__(self, *positional: Any, **keywords: Any) -> Any:
        """Call a method through its class: `App.client(app)`."""
        return self.__get__(positional[0])(*positional[1:], **keywords)


def _dir(instance: object) -> list[str]:
    former = {name for kind in type(instance).__mro__ for name in vars(kind).get("_former", ())}
    return [name for name in object.__dir__(instance) if name not in former]


def with_former_names[Class: type](kind: Class) -> Class:
    """Give a class its former names."""
    names = FORMER[kind.__name__]
    # A slot or a method of the class itself needs only a second name, which costs no time.
    added: dict[str, Any] = {name: vars(kind).get(target) or _Former(target) for name, target in names.items()}
    for name, target in _ASSIGNABLE.get(kind.__name__, {}).items():
        added[name] = vars(kind)[name].setter(_Former(target).__set__).deleter(_Former(target).__delete__)
    for name, value in (added | {"_former": names, "__dir__": _dir}).items():
        setattr(kind, name, value)
    return kind


def add_former_names(module_name: str) -> None:
    """Give a module its former names, also for `import *`."""
    module, names = vars(sys.modules[module_name]), FORMER[module_name]
    public = module["__all__"]

    def find(name: str) -> Any:
        if name not in names:
            raise AttributeError(f"module {module_name!r} has no attribute {name!r}")
        return _load(names[name])

    module.update(__all__=[*public, *names], __getattr__=find, __dir__=lambda: public)
