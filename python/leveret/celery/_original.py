"""Celery itself, where it is installed: libraries use its signals, its exceptions and its `Task`. Never imports it."""

from __future__ import annotations

import sys
from functools import cache
from typing import Any

from leveret.celery._refusals import refusal

_LEFT_OUT = ("celery.", "opentelemetry.")
"""Celery's own receivers manage its workers. OpenTelemetry's look tasks up in Celery, and would never end a span."""


def loaded(module: str, name: str) -> Any:
    """Return a name of one of Celery's modules. None if the program has not imported it."""
    found = sys.modules.get(module)
    return found and vars(found).get(name)


def module_of(receiver: Any) -> str:
    """Return the name of the module that has a receiver."""
    return str(getattr(getattr(receiver, "func", receiver), "__module__", ""))


def receivers(signal: Any, sender: Any) -> list[Any]:
    """Return the functions that the application and its libraries have connected to a signal of Celery itself."""
    if not getattr(signal, "receivers", None):
        return []
    found = signal._live_receivers(sender)  # noqa: SLF001 - its `send` would call all
    return [each for each in found if not module_of(each).startswith(_LEFT_OUT)]


def is_a(error: BaseException, kind: type[Exception]) -> bool:
    """Tell whether an exception has a class of `leveret.celery.exceptions`, or Celery's of that name."""
    return isinstance(error, (kind, loaded("celery.exceptions", kind.__name__) or kind))


@cache
def _both(own: Any, other: Any) -> Any:
    return type(own.__name__, (own, other), {"__module__": own.__module__})


def exception_class[T](kind: type[T]) -> type[T]:
    """Return the class to raise, so that `except` catches it also with Celery's class of that name."""
    other = loaded("celery.exceptions", kind.__name__)
    own: Any = kind
    found: type[T] = kind if other is None else _both(own, other)
    return found


def _refusing(name: str) -> Any:
    def method(*_args: Any, **_kwargs: Any) -> None:
        raise refusal(f"Task.{name}", name)

    return method


@cache
def _hiding(own: type, other: type) -> type:
    """Return a class that is Celery's `Task` to `isinstance` and `super`, and has nothing of it."""
    hidden = {
        name: _refusing(name) if callable(value) or isinstance(value, classmethod) else None
        for name, value in vars(other).items()
        if not hasattr(own, name) and not name.startswith("__")
    }
    return type("Task", (own, other), {**hidden, "on_replace": None, "__name__": None, "__reduce__": object.__reduce__})


def based_on(kind: type, own: type) -> type:
    """Return a class of tasks. If it derives from Celery's `Task`, as those of libraries do, put `own` in between."""
    other = loaded("celery.app.task", "Task")
    if other is None or not issubclass(kind, other) or issubclass(kind, own):
        return kind
    if kind is other:
        return own
    return type(kind.__name__, (kind, _hiding(own, other)), {"__module__": kind.__module__})
