"""The structs that the extension module takes and returns.

It reads options by the names of their fields (`bindings/worker.cpp`), and fills tuples in the order of theirs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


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


class Abilities(NamedTuple):
    """What the broker of a connection can do: `abilities` of `src/sending/client.hpp`. No request is needed for it."""

    lists_queues: bool
    """It can name all its queues. Otherwise each is asked for by name, and the broker logs those that are missing."""
    shows_waiting_jobs: bool
    """Jobs that wait or run can be read. Dead jobs can be read at every broker."""
    keeps_results: bool
    """Any program can look up how a job ended, and jobs can have idempotency keys."""
    keeps_records: bool
    """Any program can look up what a finished job was."""
    keeps_gates: bool
    """It has steps, children and limits. Parked and scheduled jobs can be read, even if other waiting jobs cannot."""
    has_transactions: bool
    """Jobs can be stored in a transaction of the caller."""

    @property
    def keeps_progress(self) -> bool:
        """Any program can look up the progress of a job."""
        return self.keeps_gates

    @property
    def has_true_counts(self) -> bool:
        """A count of 0 means that there is nothing, and the count of dead jobs is one of jobs, not of messages."""
        return self.shows_waiting_jobs

    @property
    def numbers_dead_jobs(self) -> bool:
        """The cursor of a dead job is a number that rises across all queues, and the newest can be read first.

        A job with a lower number may appear later, so a cursor is only for paging: it does not tell which jobs are new.
        """
        return self.shows_waiting_jobs

    @property
    def locks_dead_jobs(self) -> bool:
        """One program at a time can read the dead jobs of a queue, and that takes some tenths of a second.

        Such a broker shows them by consuming and returning them. Its counts miss them for that time.
        """
        return not self.shows_waiting_jobs


class SendAnswer(NamedTuple):
    """How a send has ended that was begun with a `SentQueue`."""

    ticket: int
    message: str
    line: int
    jobs: int
    """How many the message has."""
    error: Exception | None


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
    """`permit_holder` of `src/gates/queries.hpp`."""

    ticket: str
    job: str
    queue: str
    since: int


class Gate(NamedTuple):
    """`gate_info` of `src/gates/queries.hpp`."""

    name: str
    job: str
    owner: str
    entries: int
    failed: int
    sealed: bool
    most: int = 0
    held: int = 0
    waiting: int = 0
    holders: Sequence[Holder] = ()
    waiting_since: int = 0
    running: int = 0
    planned: int = 0
    planned_since: int = 0
    children: int = 0
    blocked_by: str = ""


class Server(NamedTuple):
    """One server of a RabbitMQ URL."""

    host: str
    port: int
    tls: bool
    user: str
    password: str
    vhost: str
    certfile: str
    keyfile: str
    cacertfile: str
    verify: bool


class QueueCounts(TypedDict):
    """`queue_stats` of `src/transports/transport.hpp`."""

    queue: str
    ready: int
    ready_jobs: int | None
    delayed: int | None
    delayed_jobs: int | None
    parked: int | None
    running: int | None
    held_jobs: int | None
    dead: int | None
    consumers: int | None
    approximate: bool


class WorkerSummary(TypedDict):
    """`worker_summary` of `src/worker/worker.hpp`."""

    succeeded: int
    retried: int
    dead: int
    expired: int
    cancelled: int
    returned: int
    seconds: float
    grace_exceeded: bool


class PluginTask(TypedDict):
    """A task that a plugin has registered."""

    name: str
    queue: str
    max_retries: int
    signature: str
    source: str


class FileState(TypedDict):
    """`file_state` of `src/transports/sqlite/repair/upkeep.hpp`."""

    bytes: int
    damage: list[str]
    notes: list[str]


class Recovered(TypedDict):
    """`recovered` of `src/transports/sqlite/repair/upkeep.hpp`."""

    pages: int
    unreadable_pages: int
    waiting: int
    running: int
    unplaced: int
    delayed: int
    jobs: int
    dead: int
    results: int
    cancelled: int
    lost_rows: int
    lost: list[dict[str, str]]
    damage: list[str]


class BrowsedMessage(TypedDict):
    """`browsed_message` of `src/transports/parts/message_index.hpp`."""

    cursor: str
    id: str
    queue: str
    reply: str
    gate: str
    gate_key: str
    cost: int
    jobs: int
    due: int
    headers: dict[str, str]
    data: bytes
    jobs_before: int | None
    cost_before: int
    more_before: bool
    holder: int
    holder_name: str
    holder_gone: bool
