"""Forks of the worker that become its first processes, and so need not import again what it has imported.

They are made before the worker has threads, and wait until its pool would start a new program.
"""

from __future__ import annotations

import gc
import io
import json
import os
import signal
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn

from leveret import _core
from leveret._programs import child

if TYPE_CHECKING:
    from collections.abc import Sequence

_RESERVED = 32
"""Numbers of descriptors that a fork keeps free for the worker's, which are about ten."""
_MOST_FORKS = 64
"""Each takes a descriptor of the worker while it waits. Further processes start as new programs."""


def end_with(parent: int, number: int = signal.SIGKILL) -> None:
    """Have the system send this process a signal when its parent ends. That also works while an app hangs."""
    _core.signal_when_orphaned(number)
    if os.getppid() != parent:
        os._exit(0)  # it ended before that


def _is_customized() -> bool:
    """Return whether an agent may have set up this process. Debian's own `sitecustomize` is in the standard library."""
    library = f"{os.__file__.rpartition('/')[0]}/sitecustomize.py"
    return "usercustomize" in sys.modules or getattr(sys.modules.get("sitecustomize"), "__file__", library) != library


def is_like_a_new_program() -> bool:
    """Return whether this process has run only `leveret worker`, so that a fork inherits nothing of other code."""
    words = sys.orig_argv[2:] if sys.orig_argv[1:2] == ["-m"] else sys.orig_argv[1:]
    if [word.rpartition("/")[2] for word in words[:2]] != ["leveret", "worker"]:
        return False
    if _is_customized() or child.is_auto_instrumented():
        return False
    try:
        return len(os.listdir("/proc/self/task")) == 1  # noqa: PTH208 - only counted
    except OSError:  # there is no /proc
        return False


class Forks:
    """The forks that wait. A fork exits when its channel to the worker closes."""

    def __init__(self) -> None:
        """Make it, without forks."""
        self.waiting: dict[int, socket.socket] = {}
        """The channel to each, by its process id."""
        self._reserved: list[int] = []

    def make(self, count: int) -> socket.socket | None:
        """Fork. Returns in each fork too, with its channel, and with SIGINT and SIGTERM blocked as in a new child."""
        worker = os.getpid()
        sys.stdout.flush()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM})
        try:
            while len(self._reserved) < _RESERVED:  # first, to get the lowest
                self._reserved.append(os.open(os.devnull, os.O_RDONLY))
            for _ in range(min(count, _MOST_FORKS)):
                near, far = socket.socketpair()
                pid = os.fork()
                self.waiting[pid] = near
                if pid == 0:
                    self._leave(worker)
                    return far
                far.close()
        finally:
            if os.getpid() == worker:
                for number in self._reserved:
                    os.close(number)
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return None

    def close(self) -> None:
        """Let the forks that still wait exit."""
        while self.waiting:
            self.waiting.popitem()[1].close()

    def hand_over(self, words: Sequence[str], files: Sequence[int]) -> int:
        """Give a fork what a new process would get: see `hand_over` in src/pools/child_processes.hpp."""
        if self.waiting:
            pid = next(iter(self.waiting))
            with suppress(OSError), self.waiting.pop(pid) as channel:  # it has died
                if set(files) <= set(self._reserved):
                    numbers = [2, *(each for each in self._reserved if each in files or _is_inherited(each))]
                    socket.send_fds(channel, [b" "], numbers)
                    send(channel, [words, numbers, dict(os.environ)])
                    return pid
        return 0

    def take_over(self, channel: socket.socket) -> list[str]:
        """In a fork, take the descriptors and the environment from `hand_over`, and return its words."""
        with channel:
            files = socket.recv_fds(channel, 1, _RESERVED + 1)[1]
            handed: tuple[list[str], list[int], dict[str, str]] = receive(channel) or sys.exit(0)
        words, numbers, environment = handed
        for file, number in zip(files, numbers, strict=True):
            os.dup2(file, number)
        for number in {*files, *self._reserved} - set(numbers):
            os.close(number)
        os.dup2(2, 1)
        os.environ.update(environment)
        return words

    def run_as_program(self, channel: socket.socket) -> NoReturn:
        """In a fork, do what `python -m leveret._programs.child` does."""
        words = self.take_over(channel)[3:]
        sys.argv = [str(child.__file__), *words]
        sys.modules["__main__"] = child
        if not sys.flags.safe_path:
            with suppress(OSError):  # the directory was removed
                sys.path[0] = os.getcwd()  # noqa: PTH109 - it must be text
        child.main(words)

    def _leave(self, worker: int) -> None:
        """Part with what belongs to the worker."""
        gc.freeze()  # a collection writes to each object that it visits, and so copies its page
        os.setsid()
        end_with(worker)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self.close()
        os.dup2(self._reserved[0], 0)
        os.dup2(2, 1)
        if sys.stdout is sys.__stdout__:
            _reopen_output()


def _reopen_output() -> None:
    """Replace `sys.stdout`, which remembers whether the worker's own output can seek."""
    old: Any = sys.stdout
    file = io.FileIO(1, "w", closefd=False)
    file.name = old.name
    buffer: Any = file if old.write_through else io.BufferedWriter(file)
    new = io.TextIOWrapper(buffer, old.encoding, old.errors, line_buffering=True, write_through=old.write_through)
    vars(new)["mode"] = "w"
    sys.__dict__.update(stdout=new, __stdout__=new)


def _is_inherited(number: int) -> bool:
    with suppress(OSError):  # it is not open
        return os.get_inheritable(number)
    return False


def send(channel: socket.socket, value: object) -> None:
    """Send a value as JSON."""
    channel.sendall(json.dumps(value).encode() + b"\n")


def receive(channel: socket.socket) -> Any:
    """Return the value of `send`, or None if the channel has closed."""
    with channel.makefile("rb") as file:
        return json.loads(file.readline() or "null")
