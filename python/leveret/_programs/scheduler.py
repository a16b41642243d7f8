"""The process in which `leveret worker` keeps schedules. It runs no handlers, so none can hold it up.

The worker asks it to exit by closing its standard input. If it still runs when the worker has ended, it is killed.
"""

from __future__ import annotations

import argparse
import logging
import os
import signal
import sys
import threading
from typing import TYPE_CHECKING

from leveret._programs.app_settings import load_apps
from leveret._programs.forks import end_with
from leveret._tasks.publishing import connection_of
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret.app import App
    from leveret.schedules.leader import Keeper

NOTHING = 3
"""The exit code if nothing is scheduled."""
_SET_UP = 2
_AGAIN = 1.0
"""Seconds after which a broker that did not answer is asked again."""

_log = logging.getLogger("leveret.schedules")


def main() -> int:
    """Keep the schedules of apps until the worker ends."""
    parser = argparse.ArgumentParser(prog="leveret worker")
    parser.add_argument("--one-url", action="store_true")
    parser.add_argument("--log-level", required=True)
    parser.add_argument("--log-format", required=True)
    parser.add_argument("--app", action="append", default=[])
    parser.add_argument("--worker", type=int, default=os.getppid())
    arguments = parser.parse_args()
    end_with(arguments.worker)
    stopping = threading.Event()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the worker handles Ctrl-C
    signal.signal(signal.SIGTERM, lambda _number, _frame: stopping.set())
    threading.Thread(target=_follow_worker, args=(stopping,), daemon=True).start()
    return _keep(arguments, stopping)


def keep_alone(targets: Sequence[str], *, one_url: bool, log_level: str, log_format: str) -> int:
    """Keep the schedules of apps in this process, without a worker, until SIGTERM or Ctrl-C. Return the exit code."""
    arguments = argparse.Namespace(app=targets, one_url=one_url, log_level=log_level, log_format=log_format)
    return _keep(arguments, threading.Event(), alone=True)


def _stop_at_signals(stopping: threading.Event) -> None:
    others = signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1
    for number in (
        signal.SIGINT,
        signal.SIGTERM,
        *(each for each in others if signal.getsignal(each) == signal.SIG_DFL),
    ):
        signal.signal(number, lambda _number, _frame: stopping.set())


def _keep(arguments: argparse.Namespace, stopping: threading.Event, *, alone: bool = False) -> int:
    """Load the apps and keep their schedules. A process that is `alone` stays, also while there are none."""
    from leveret._programs.output import print_failure, set_up_log
    from leveret.schedules.rivals import NameTakenError
    from leveret.schedules.supervisor import REFUSED

    set_up_log(arguments.log_level, arguments.log_format)
    try:
        apps = load_apps(arguments.app, one_url=arguments.one_url)
        if alone:  # only now, because no handler could end an import that hangs in C
            _stop_at_signals(stopping)
        _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
        keeper = _connect(apps, stopping, alone=alone)
    except (TypeError, ValueError, ImportError) as error:
        print_failure(error, arguments.log_format)
        return REFUSED if isinstance(error, NameTakenError) else _SET_UP
    if keeper is None:
        return 0 if stopping.is_set() else NOTHING
    try:
        keeper.run(stopping)
    except NameTakenError as error:
        _log.error("%s", error)
        return REFUSED
    return 0


def _connect(apps: list[App], stopping: threading.Event, *, alone: bool) -> Keeper | None:
    """Return the keeper, once the broker answers; None if there are no schedules or the worker exits."""
    from leveret.schedules.leader import Keeper

    trouble = ""
    while True:
        try:
            keeper = Keeper(apps, connection_of(apps[0]).client())
            return keeper if alone or keeper.has_work() else None
        except Error as error:
            if stopping.wait(_AGAIN):  # the worker could not connect either, and has said so
                return None
            if trouble != str(error):
                trouble = str(error)
                _log.warning("cannot keep the schedules: %s; trying again", error)


def _follow_worker(stopping: threading.Event) -> None:
    while os.read(0, 1):
        pass
    stopping.set()


if __name__ == "__main__":
    sys.exit(main())
