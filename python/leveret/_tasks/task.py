"""Tasks: functions that workers run."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from leveret._options.settings import NO_POLICY, Policy, Settings
from leveret._tasks.sender import Args, C, P, Sender

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from leveret._tasks.cron import When
    from leveret._tasks.publishing import SendingConnection

__all__ = ["Args", "NativeTask", "Policy", "Sender", "Settings", "Task"]


class _Declared(Sender[P, C]):
    """What Python and C++ tasks have in common."""

    def __init__(  # noqa: PLR0913, PLR0917 - what a declaration says
        self,
        app: SendingConnection | None,
        function: Callable[P, C],
        name: str,
        settings: Settings,
        place: str,
        policy: Policy = NO_POLICY,
    ) -> None:
        """Called by `app.task` and `app.native`."""
        wrapper: Any = self  # for type checkers, NativeTask is not callable
        functools.update_wrapper(wrapper, function)
        super().__init__(app, function, name, settings)
        self.place = place
        """The file and line of the function. For this package's own use."""
        self.policy = policy
        """How workers run it. For this package's own use."""
        self.given: Mapping[str, Any] = {}
        """The settings of its declaration. For this package's own use."""
        self.schedule: tuple[When, ...] = ()
        """When its jobs are sent automatically. For this package's own use."""

    def bind(self, app: SendingConnection) -> None:
        """Set the app of a task that was declared with `leveret.task`. For this package's own use.

        Raises:
            ValueError: If another app has included the task.
        """
        if self.app is not None and self.app is not app:
            raise ValueError(
                f'cannot include "{self.name}" ({self.place}) in {app!r}: {self.app!r} includes it already; '
                "a task can have only one app: create one, and import it where you need it"
            )
        self._owner = app

    def __reduce__(self) -> str:
        """Let pickle store the task by its name, like a function."""
        return self.function.__qualname__


class NativeTask(_Declared[P, C]):
    """A task whose code is in C++. The decorated function only gives its signature."""

    native = True

    if not TYPE_CHECKING:
        # Type checkers report the call as an error. Without them, the message says what to do.
        def __call__(self, *_args: object, **_kwargs: object) -> None:
            """Raise TypeError, because the code is in C++."""
            raise TypeError(f'cannot call "{self.name}" here: its code is in C++; send it: {self.name}.send(...)')


class Task(_Declared[P, C]):
    """A task that is a Python function. Calling it runs the function in this process, without a job."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Run the function in this process, without a job."""
        return self.function(*args, **kwargs)
