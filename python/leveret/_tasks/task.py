"""Tasks: functions that workers run."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from leveret._base.former_names import with_former_names
from leveret._options.settings import NO_POLICY, Policy, Settings
from leveret._tasks.sender import Args, Sender

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._tasks.publishing import Connected

__all__ = ["Args", "NativeTask", "Policy", "Sender", "Settings", "Task"]


@with_former_names
class _Declared[**P, C](Sender[P, C]):
    """What Python and C++ tasks have in common."""

    def __init__(  # noqa: PLR0913, PLR0917 - what a declaration says
        self,
        app: Connected | None,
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
        self._spec.place, self._spec.policy = place, policy
        self._spec.native = isinstance(self, NativeTask)

    def __reduce__(self) -> str:
        """Let pickle store the task by its name, like a function."""
        return self._spec.function.__qualname__


class NativeTask[**P, C](_Declared[P, C]):
    """A task whose code is in C++. The decorated function only gives its signature.

    `App.native` and `leveret.native` make it. It sends jobs with the methods of `Sender`.
    """

    if not TYPE_CHECKING:
        # Type checkers report the call as an error. Without them, the message says what to do.
        def __call__(self, *_args: object, **_kwargs: object) -> None:
            """Raise TypeError, because the code is in C++."""
            raise TypeError(f'cannot call "{self.name}" here: its code is in C++; send it: {self.name}.send(...)')


class Task[**P, C](_Declared[P, C]):
    """A task that is a Python function. Calling it runs the function in this process, without a job.

    `App.task` and `leveret.task` make it. It sends jobs with the methods of `Sender`.
    """

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Run the function in this process, without a job."""
        result: C = self._spec.function(*args, **kwargs)
        return result
