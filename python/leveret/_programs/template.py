"""The template of `--preload`: a process that has imported the apps, and forks those that run handlers.

src/pools/template_process.hpp has the protocol with the worker.
"""

from __future__ import annotations

import atexit
import gc
import logging
import os
import runpy
import select
import socket as sockets
import sys
import threading
import weakref
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from leveret import _core
from leveret._base import django_care
from leveret._jobs.connection import close_all, disconnect_all

if TYPE_CHECKING:
    from collections.abc import Callable

when_forked: list[Callable[[], object]] = []
"""Called in the template, once, after it has forked its first process."""
in_child: list[Callable[[int], None]] = []
"""Called in each process that runs handlers, with its number."""

_log = logging.getLogger("leveret.worker")
_named_sockets: set[str] = set()


def fork_children(socket: int, scheduler: list[int]) -> int:
    """Fork a process whenever the worker asks for one. Returns only in such a process, with its number.

    `scheduler` is `for_template` of schedules/supervisor.py.
    """
    _prepare_fork()
    _warn_of_threads()
    gc.freeze()  # a collection writes to each object that it visits, and so copies its page
    while True:
        asking = select.select([socket, *scheduler], [], [])[0]
        _flush_output()
        if socket not in asking:
            _fork_scheduler(asking[0], socket)
        elif (number := _core.next_child(socket)) is None:
            exit_quickly()
        elif _core.fork_child(socket, number):
            _begin_child()
            for function in in_child:
                function(number)
            return number
        else:
            while when_forked:
                when_forked.pop()()
                _prepare_fork()


def _prepare_fork() -> None:
    """End what processes cannot share."""
    disconnect_all()
    if django_care.is_set_up():
        _disconnect_django()
    _end_openmp_threads()
    _warn_of_sockets()


def _fork_scheduler(requests: int, socket: int) -> None:
    """Fork the process that keeps schedules. It writes its exit code to its standard input, which is a socket."""
    with sockets.socket(fileno=os.dup(requests)) as source:
        words, files, *_ = sockets.recv_fds(source, 1 << 16, 1)
    if not files:  # the worker has ended
        exit_quickly()
    kept = os.dup(files[0])
    if not _core.fork_child(files[0], 0):
        os.close(files[0])
        os.close(kept)
        return
    os.close(socket)
    os.dup2(kept, 0)
    _begin_child()
    sys.argv = os.fsdecode(words).split("\0")
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    except SystemExit as end:
        vars(atexit)["_run_exitfuncs"]()  # the worker waits for the code
        with suppress(OSError):  # it was killed
            os.write(0, bytes([int(end.code or 0)]))
    exit_quickly()


def exit_quickly() -> NoReturn:
    """Exit without freeing the application's objects, which takes long and copies the pages that are shared."""
    vars(threading)["_shutdown"]()  # as multiprocessing ends its processes
    vars(atexit)["_run_exitfuncs"]()
    _flush_output()
    os._exit(0)


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # the stream is closed
            stream.flush()


def _disconnect_django() -> None:
    from django.core.cache import caches
    from django.db import connections

    caches.close_all()
    connection: Any
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()


def _end_openmp_threads() -> None:
    """GNU's OpenMP would wait forever in a fork for the threads of a warm-up. It starts new ones after this."""
    with suppress(OSError):  # there is no /proc
        mapped = Path("/proc/self/maps").read_bytes().splitlines()
        for file in {line.split(maxsplit=5)[-1] for line in mapped if b"/libgomp" in line}:
            import ctypes

            if pause := getattr(ctypes.CDLL(os.fsdecode(file)), "omp_pause_resource_all", None):  # since GCC 9
                pause(1)


def _warn_of_threads() -> None:
    others = [each for each in threading.enumerate() if each is not threading.current_thread()]
    if names := [each.name for each in others if not each.name.startswith("leveret-")]:
        _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
        _log.warning(
            "importing the app has started threads, which the processes that run jobs do not have: %s; start them in "
            "a lifespan, or use --no-preload",
            ", ".join(names),
            extra={"event": "threads_before_fork"},
        )


def _warn_of_sockets() -> None:
    links: dict[int, str] = {}
    for each in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):  # it was that of the directory
            links[int(each.name)] = str(each.readlink())
    _named_sockets.update(links.get(number, "") for number in range(3))  # systemd's journal is a socket
    new = {link: number for number, link in links.items() if link.startswith("socket:") and link not in _named_sockets}
    _named_sockets.update(new)
    if names := list(filter(None, map(_name_of_socket, new.values()))):
        _log.disabled = False
        _log.warning(
            "the app has opened sockets that all processes share, so a job may read another job's answer: %s; open "
            "them in a lifespan, replace them after the fork, or use --no-preload",
            ", ".join(names),
            extra={"event": "sockets_before_fork"},
        )


def _name_of_socket(descriptor: int) -> str | None:
    """Return where a socket leads. None if it has no address, like the pairs of the worker and of multiprocessing."""
    with suppress(OSError):  # a thread has closed it
        blocks = os.get_blocking(descriptor)
        with sockets.socket(fileno=os.dup(descriptor)) as copy:
            os.set_blocking(descriptor, blocks)  # gevent or a default timeout has just changed that
            for word, ask in ("to", copy.getpeername), ("at", copy.getsockname):
                with suppress(OSError):  # it is not connected
                    address = ask()
                    if copy.family in {sockets.AF_INET, sockets.AF_INET6}:
                        address = address[1] and f"{address[0]} port {address[1]}"
                    if address:
                        return f"{word} {address}"
    return None


def _begin_multiprocessing() -> None:
    """Do what multiprocessing and Celery do in their forks. No public function does it."""
    if util := sys.modules.get("multiprocessing.util"):
        vars(sys.modules["multiprocessing.process"])["_children"].clear()
        vars(util)["_finalizer_registry"].clear()
        atexit.register(vars(util)["_exit_function"])  # it writes what is left in queues
        vars(util)["_run_after_forkers"]()
    if forkserver := sys.modules.get("multiprocessing.forkserver"):
        # Only its parent can use a fork server, so this process must start its own.
        vars(vars(forkserver)["_forkserver"])["_forkserver_pid"] = None


def _begin_child() -> None:
    """Part with what belongs to the template."""
    # Its exit functions may remove what all processes use, such as a temporary directory.
    vars(atexit)["_clear"]()
    finalize: Any = weakref.finalize
    inherited: dict[Any, Any] = finalize._registry  # noqa: SLF001 - there is no public list
    for each in list(inherited):
        each.atexit = False
    atexit.register(logging.shutdown)
    atexit.register(finalize._exitfunc)  # noqa: SLF001 - it registers that only once
    atexit.register(close_all)
    # The module random does this itself.
    if numpy := sys.modules.get("numpy.random"):
        numpy.seed()
    if torch := sys.modules.get("torch"):
        torch.default_generator.seed()
    if gevent := sys.modules.get("gevent"):
        gevent.reinit()
    _begin_multiprocessing()
