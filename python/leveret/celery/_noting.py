"""Lets `doctor` load an application beyond its first error."""

from __future__ import annotations

from contextvars import ContextVar

noted: ContextVar[list[Exception] | None] = ContextVar("leveret.celery.noted", default=None)
"""While `doctor` loads an application: the errors so far."""


class doctor_goes_on:  # noqa: N801 - used like a function
    """In `doctor`, notes an error of a `with` block and goes on after it. In all other programs, it is raised."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: object, _traceback: object) -> bool:
        if not isinstance(error, Exception) or (errors := noted.get()) is None:
            return False
        errors.append(error)
        return True
