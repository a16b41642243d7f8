"""The structs that the extension module takes and returns.

It reads options by the names of their fields (`bindings/worker.cpp`), and fills the others in the order of theirs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

__all__ = ["CommandOptions", "Gate", "Holder", "SentMany", "Server", "WorkerOptions"]


class WorkerOptions(NamedTuple):
    """The options of any worker. `src/worker/worker.hpp` explains them."""

    url: str
    plugins: Sequence[str] = ()
    queues: Sequence[str] = ()
    threads: int = 0
    burst: bool = False
    log_level: str = "warning"
    ordered: Sequence[str] = ()
    ordered_by_tasks: Sequence[str] = ()
    ended_queues: Sequence[str] = ()
    default_task: str = ""
    max_retries: int = 3
    max_crashes: int = 3
    prefetch: int = 64
    max_memory: int = 0
    keep_finished: int | None = None
    name: str = ""


class CommandOptions(NamedTuple):
    """What `leveret worker` has in addition: see `src/entry/worker_command.hpp` and `src/pools/processes.hpp`."""

    child_command: Sequence[str]
    processes: int
    concurrency: int
    preload: bool
    interrupts: bool
    max_jobs_per_child: int
    max_bytes_per_child: int
    waiting_process: Callable[[Sequence[str], Sequence[int]], int] | None
    grace: float
    json: bool
    quiet: bool
    log_format: str
    site_log: object


class SentMany(NamedTuple):
    """How a send of many jobs has ended."""

    messages: list[tuple[str, int]]
    """The id and the number of jobs of each accepted message."""
    failed: Exception | None
    """The error of publishing."""
    raised: BaseException | None
    """What the iterable, a key or an argument has raised."""
    behind: int
    """How many jobs were accepted after the first one that was not."""
    places: bytes | None = None
    """For each ordered job two 32-bit numbers: the index of its message, and its line."""


class Holder(NamedTuple):
    """`permit_holder` of `src/message/gates.hpp`."""

    ticket: str
    job: str
    queue: str
    since: int


class Gate(NamedTuple):
    """`gate_info` of `src/message/gates.hpp`."""

    name: str
    job: str
    owner: str
    entries: int
    failed: int
    sealed: bool
    most: int
    held: int = 0
    waiting: int = 0
    holders: Sequence[Holder] = ()
    waiting_since: int = 0


class Server(NamedTuple):
    """One server of a RabbitMQ URL."""

    host: str
    port: int
    tls: bool
    user: str
    password: str
    vhost: str
