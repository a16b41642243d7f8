"""Failures of a worker's process, which say nothing about the job that meets them."""

from __future__ import annotations

import logging
import sys
import traceback

from leveret._base.clock import monotonic
from leveret._base.errors import RetryAfter

__all__ = ["is_worker_failure", "returning"]

_SHUTDOWN = ("after shutdown", "interpreter shutdown")
_NO_THREAD = "can't start new thread"
_PAUSE = 1
"""Seconds after which a returned job is due again."""
_LOG_EVERY = 60.0
_logged = -_LOG_EVERY

_log = logging.getLogger("leveret.worker")


def is_worker_failure(error: BaseException) -> bool:
    """Return whether the program exits, or Leveret could not start a thread. Python has only texts for both.

    A thread of the job's own does not count: a job that starts too many would return forever.
    """
    if not (isinstance(error, RuntimeError) and error.args and isinstance(text := error.args[0], str)):
        return False
    if not text.endswith((*_SHUTDOWN, _NO_THREAD)):
        return False
    modules = [str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not modules or modules[-1].startswith("leveret._workflows."):  # a stored failure, which each run would get
        return False
    callers = [package for each in modules if (package := each.partition(".")[0]) not in sys.stdlib_module_names]
    return callers[-1:] == ["leveret"] if text == _NO_THREAD else _is_exiting()


def _is_exiting() -> bool:
    """Ask a new executor. One that was in use says the same as if the job had shut it down."""
    try:
        from concurrent.futures import ThreadPoolExecutor

        with ThreadPoolExecutor(1) as executor:
            executor.submit(int)
    except RuntimeError:
        return True
    return False


def returning(error: BaseException) -> RetryAfter:
    """Return what gives a job back to its queue without using a retry. Logs the cause at most once a minute."""
    global _logged  # noqa: PLW0603 - one word, of this process
    if monotonic() >= _logged + _LOG_EVERY:
        _logged = monotonic()
        _log.warning(
            "this worker cannot run a job, and returns it to its queue: %s; stop the worker before its program "
            "ends, or raise the process's limits of threads, memory and open files",
            error,
            extra={"event": "worker_failed"},
        )
    again = RetryAfter(_PAUSE, charged=False)
    again.__cause__ = error
    return again
