"""The current app, the current task, and the objects that stand for them."""

from __future__ import annotations

import os
import re
import threading
import uuid as uuids
import weakref
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from leveret._base.job_ids import is_made, split_id
from leveret._base.lazy_imports import find_through_callers

if TYPE_CHECKING:
    from collections.abc import Callable


_ALLOWED = re.compile(r'[^\x00-\x20\x7f/"\\\ud800-\udfff]+')
_LONGEST_ID = 250
"""Bytes."""


@dataclass
class _Process:
    """What holds for the whole process."""

    default_app: Any = None
    """The current app of threads that have not chosen one."""
    make_app: Any = None
    """Makes an app if the program has none."""
    command: str = ""
    """`worker` or `beat`, in the processes of `leveret celery`."""
    pool: str = "prefork"
    node: str = ""
    """The worker's name."""
    flows: str = ""
    """The queue that all workers of the app read, for chains whose tasks have several queues."""
    folder: str = ""
    """The directory that the processes of a command share."""
    worker: Any = None
    """The sender of a worker's signals."""

    def is_first(self, what: str) -> bool:
        """Tell whether this is the first process of the command to ask for this."""
        with suppress(FileExistsError, FileNotFoundError):
            if self.folder:
                Path(self.folder, what).touch(exist_ok=False)
                return True
        return False


process = _Process()
this_thread = threading.local()
apps: weakref.WeakSet[Any] = weakref.WeakSet()
running: ContextVar[Any] = ContextVar("leveret.celery.running", default=None)
"""The innermost task that is being called."""
joins_denied: ContextVar[bool] = ContextVar("leveret.celery.joins_denied", default=False)
"""Whether waiting for a result raises, because it could block the only worker."""


def uuid() -> str:
    """Return a new id for a job."""
    return str(uuids.uuid4())


def stored_id(given: Any) -> str:
    """Return the id that a job has at the broker. Celery allows any text, so some are replaced by their hash."""
    text = str(given)
    if is_made(text):
        with suppress(ValueError):
            split_id(text)
            return text  # that of a job of Leveret's own
    elif _ALLOWED.fullmatch(text) and len(text.encode()) <= _LONGEST_ID:
        return text
    return f"celery-{uuids.uuid5(uuids.NAMESPACE_OID, ascii(text)).hex}"


def successor_id(job: str) -> str:
    """Return the id of the job that replaces the one with this stored id."""
    return f"replacing-{uuids.uuid5(uuids.NAMESPACE_OID, job).hex}"


def current_app() -> Any:
    """Return the app of this thread, or else the one that was made last."""
    return (
        _chosen_app()
        or find_through_callers(_chosen_app, os.environ.get("DJANGO_SETTINGS_MODULE", ""))
        or process.make_app()
    )


def _chosen_app() -> Any:
    return getattr(this_thread, "app", None) or process.default_app


class setting[T]:  # noqa: N801 - used like a function
    """Gives a context variable a value inside a `with` block. Each job has several, and a generator is slower."""

    __slots__ = ("_token", "_value", "_variable")

    def __init__(self, variable: ContextVar[T], value: T) -> None:
        self._variable = variable
        self._value = value

    def __enter__(self) -> None:
        self._token = self._variable.set(self._value)

    def __exit__(self, *_error: object) -> None:
        self._variable.reset(self._token)


class Proxy:
    """Stands for an object that is found at each use. Patches of its attributes reach that object."""

    __slots__ = ("__weakref__", "_find")

    def __init__(self, find: Callable[[], Any]) -> None:
        object.__setattr__(self, "_find", find)

    def __getattribute__(self, name: str) -> Any:
        find = object.__getattribute__(self, "_find")
        return find if name == "_get_current_object" else getattr(find(), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._get_current_object(), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._get_current_object(), name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._get_current_object()(*args, **kwargs)

    def __bool__(self) -> bool:
        return bool(self._get_current_object())

    def __eq__(self, other: object) -> bool:
        return bool(self._get_current_object() == other)

    def __hash__(self) -> int:
        return hash(self._get_current_object())

    def __dir__(self) -> list[str]:
        return dir(self._get_current_object())

    def __repr__(self) -> str:
        return repr(self._get_current_object())
