"""Part `usual`: single-threaded processes send one job at a time, while a worker with two processes runs the jobs.

In a round, each entry gets a new queue and one worker, which serves all its figures. They are valid only if each job
ran once, and each sender can read its last job's result. README.md has the method.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
import statistics
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

import publish
from environments import python_and_version
from measure import Contender, NotMeasuredError, Row, compare, last_lines, processor_seconds, running, sharing, tree
from parts import postgresql as postgresql_part
from parts.latency.part import percentile
from parts.peers import part as peers_part
from parts.peers.part import CELERY, DRAMATIQ, HUEY, OURS, PROCESSES, TASKIQ, Peer
from support.amqp_proxy import AmqpProxy
from support.postgresql_server import PostgresServer
from support.rabbitmq_node import RabbitNode
from support.redis_server import RedisServer

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Callable, Iterator, Mapping

    Server = RabbitNode | PostgresServer | RedisServer

MARK = "<!-- usual day by benchmarks/suite.py -->"
RATES = {1: "1 sending process", 4: "4 sending processes", 16: "16 sending processes"}
USUAL = 4
"""The number of senders for the targets, and for the time of a send."""
SEND, SLOW_SEND = f"a send of {RATES[USUAL]}, median", f"a send of {RATES[USUAL]}, 99th percentile"
CALM, START, MEMORY = "send to start when calm, median", "a worker's start", "an idle worker's memory"
UNITS = dict.fromkeys(RATES.values(), "jobs/s") | dict.fromkeys((SEND, SLOW_SEND, CALM, START), "µs") | {MEMORY: "MB"}
FRAMES = f"AMQP frames of {RATES[USUAL]} and their worker"
FRAME_JOBS = 200
"""Jobs of each sender whose frames are counted, after a tenth as many."""
CALM_JOBS = 11
WARM_UP = 3
"""Jobs of each sender before a rate is measured."""

SQLITE, POSTGRESQL, RABBITMQ, REDIS, SYNCED_REDIS = "SQLite", "PostgreSQL", "RabbitMQ", "Redis", "Redis synced"
WITH_STORE = "RabbitMQ with a PostgreSQL store"
PROCRASTINATE = Peer("procrastinate", "procrastinate", module=("procrastinate_peer",))
PGQUEUER = Peer("pgqueuer", "pgqueuer", module=("pgqueuer_peer",))
ARDIQ = Peer("ardiq", "ardiq", extras=("uvloop",), module=("ardiq_peer",))
AWA = Peer("awa", "awa-pg", extras=("uvloop",), module=("awa_peer",))
OBAN = Peer("oban", "oban", module=("oban_peer",))
BARE = Peer("bare", "psycopg", extras=("psycopg[binary]",), module=("bare_peer",))
"""The limit on PostgreSQL. It is not a task queue, so it never counts as the fastest one."""
STARTED_TWICE = {PROCRASTINATE, PGQUEUER, ARDIQ, AWA, OBAN}
"""The command of their worker runs one process."""


@dataclass(frozen=True)
class Entry:
    """A task queue on a broker. `jobs` is the number for each rate: about a second of work."""

    peer: Peer
    broker: str
    jobs: int
    note: str = ""
    results: bool = True
    """Whether results are stored: in the broker, or next to RabbitMQ in the synced Redis."""
    variant: str = ""
    """Tells the peer's module which settings to use."""
    label: str = ""
    """Replaces the peer's name."""
    alone: bool = False
    """Whether its worker is started only once."""

    @property
    def name(self) -> str:
        """The name of its rows."""
        words = [self.label or self.peer.name, self.broker]
        return ", ".join(words + ["one process"] * self.alone + ["no results"] * (not self.results))


NOT_DURABLE = "Redis as it comes, which is less durable: a crash takes accepted jobs"
TWO_PROCESSES = (
    Entry(OURS, SQLITE, 3_200),
    Entry(OURS, SQLITE, 3_200, "ignore_result=True", results=False),
    Entry(HUEY, SQLITE, 1_600, "fsync=True; it deletes a job before it runs it, so a worker's crash loses the job"),
    Entry(DRAMATIQ, REDIS, 2_000, NOT_DURABLE),
    Entry(DRAMATIQ, SYNCED_REDIS, 1_280, "appendfsync always"),
    Entry(CELERY, REDIS, 640, NOT_DURABLE),
    Entry(CELERY, SYNCED_REDIS, 480, "appendfsync always"),
    Entry(ARDIQ, SYNCED_REDIS, 1_600, "appendfsync always; concurrency=100"),
    Entry(OURS, POSTGRESQL, 1_600),
    Entry(BARE, POSTGRESQL, 3_200, "not a task queue, but the limit; the version is psycopg's", label="bare SQL"),
    Entry(AWA, POSTGRESQL, 320, "its default engine", results=False),
    Entry(AWA, POSTGRESQL, 640, "its earlier engine", results=False, variant="canonical", label="awa canonical"),
    Entry(OBAN, POSTGRESQL, 480, "a limit of 100"),
    Entry(PGQUEUER, POSTGRESQL, 640, "batch_size=200, a connection for each sender", results=False, variant="tuned"),
    Entry(PROCRASTINATE, POSTGRESQL, 192, "two workers", results=False),
    Entry(OURS, RABBITMQ, 1_600, "quorum queue, confirms"),
    Entry(OURS, WITH_STORE, 1_280, "quorum queue, confirms"),
    Entry(DRAMATIQ, RABBITMQ, 800, f"{DRAMATIQ.note}; such a queue has no copies on other servers"),
    Entry(TASKIQ, RABBITMQ, 560, TASKIQ.note),
    Entry(CELERY, RABBITMQ, 560, CELERY.note),
)
ALSO_ALONE = ("ardiq", "awa canonical", "pgqueuer")
"""With one process these take more jobs at a time, which can be faster on few cores."""
ENTRIES = tuple(
    replace(entry, alone=alone)
    for entry in TWO_PROCESSES
    for alone in (False, True)
    if not alone or entry.name.startswith(ALSO_ALONE)
)
REFERENCE = f"dramatiq, {REDIS}"
AS_DURABLE = {SQLITE: (SQLITE, SYNCED_REDIS), POSTGRESQL: (POSTGRESQL,), RABBITMQ: (RABBITMQ,), WITH_STORE: (RABBITMQ,)}
"""For each of Leveret's brokers: the brokers of the task queues that it is compared with."""
BEST = tuple(entry.name for entry in ENTRIES if entry.name.startswith((*ALSO_ALONE, "huey", "dramatiq, RabbitMQ")))
"""The fastest of those task queues."""
TIMES_AS_FAST = {SQLITE: 3, POSTGRESQL: 3, RABBITMQ: 3, WITH_STORE: 3}
TIMES_AS_FAST_WITH_ONE = 1.5
"""The target on SQLite with one sender."""
MOST_PROCESSOR_TIME = {SQLITE: 0.6, POSTGRESQL: 0.6, RABBITMQ: 0.55}
MOST_TIMES_BARE = 2.5
MOST_FRAMES = 8
AGAINST_REFERENCE = {RATES[USUAL]: 1.5, START: 1, MEMORY: 0.9}
"""Leveret's targets on SQLite. All targets are ratios of medians."""


def megabytes(processes: list[int]) -> float:
    """Return the proportional set size of processes and their descendants."""
    texts = (Path(f"/proc/{each}/smaps_rollup").read_text() for top in processes for each in tree(top))
    return sum(int(size) for text in texts for size in re.findall(r"^Pss: +(\d+)", text, re.MULTILINE)) * 1024 / 1e6


class Round(peers_part.Round):
    """One measurement of an entry, with its own queue, file or database."""

    def __init__(self, entry: Entry, python: str, servers: Mapping[str, Server], folder: Path) -> None:
        super().__init__(entry.peer, python, peers_part.Servers(results=entry.results), folder)
        self._jobs = entry.jobs
        self._copies = int(PROCESSES) if entry.peer in STARTED_TWICE and not entry.alone else 1
        self._server = server = servers.get(RABBITMQ if entry.broker == WITH_STORE else entry.broker)
        self._store = servers.get({RABBITMQ: SYNCED_REDIS, WITH_STORE: POSTGRESQL}.get(entry.broker, entry.broker))
        self._sent = self._sum = 0
        self._database = self._queue.replace("-", "_")
        if server is not None:
            self._url = server.url_of("app", self._database) if isinstance(server, PostgresServer) else server.url
        if isinstance(self._store, RedisServer):
            self.environ["BENCH_RESULTS"] = self._store.url
            if entry.peer is OURS:
                self._url += f"?results={quote(self._store.url, safe='')}"
        elif isinstance(self._store, PostgresServer) and self._store is not server:
            self._url += f"?results={quote(self._store.url_of('app', self._database), safe='')}"
        self.environ |= {"BENCH_URL": self._url, "BENCH_VARIANT": entry.variant}

    @contextlib.contextmanager
    def _own_queue(self) -> Iterator[None]:
        with contextlib.ExitStack() as cleanups:
            if isinstance(self._store, PostgresServer):
                self._store.add_database(self._database)
                cleanups.callback(self._store.sql, f"DROP DATABASE {self._database} WITH (FORCE)")
            if isinstance(self._store, RedisServer):
                cleanups.callback(self._store.cli, "FLUSHALL")
            yield
            if isinstance(self._server, RabbitNode):
                publish.drop(self._server.url, self._queue, 0)

    def _step(self, senders: subprocess.Popen[str], step: str, count: int, each: int) -> list[float]:
        """Have `count` senders take a step of site_senders.py, and return their answers."""
        assert senders.stdin is not None  # noqa: S101 - for the type checker
        assert senders.stdout is not None  # noqa: S101 - the same
        print(step, count, each, file=senders.stdin, flush=True)
        if not (answer := senders.stdout.readline()):
            raise NotMeasuredError(f"its senders failed: {last_lines(self._log)}")
        self._sent += count * each
        self._sum += count * each * (each + 1) // 2
        times: list[float] = json.loads(answer)
        return times

    def _start_workers(self, stack: contextlib.ExitStack) -> list[int]:
        """Return their process ids when they have run the jobs that wait."""
        command = self._worker(), self._log, self.environ, self._folder
        workers = [stack.enter_context(running(*command, grace=0.5)).pid for _ in range(self._copies)]
        self._executed(self._sent)
        return workers

    def figures(self) -> dict[str, tuple[float, float]]:
        """Return the figure and the processor seconds for each comparison."""
        found = {}
        with self._own_queue(), self._producer("site_senders.py") as senders, contextlib.ExitStack() as stack:
            self._step(senders, "send", 1, 1)
            began = time.perf_counter()
            workers = self._start_workers(stack)
            found[START] = (time.perf_counter() - began) * 1e6, 0.0
            found[CALM] = statistics.median(self._step(senders, "calm", 1, CALM_JOBS)), 0.0
            found[MEMORY] = megabytes(workers), 0.0
            everybody = [*workers, senders.pid, *(server.pid for server in (self._server, self._store) if server)]
            for count, comparison in RATES.items():
                self._step(senders, "send", count, WARM_UP)
                self._executed(self._sent)
                used, began = processor_seconds(everybody), time.perf_counter()
                sends = self._step(senders, "send", count, self._jobs // count)
                self._executed(self._sent)
                found[comparison] = len(sends) / (time.perf_counter() - began), processor_seconds(everybody) - used
                if count == USUAL:
                    found |= {SEND: (percentile(sends, 50), 0.0), SLOW_SEND: (percentile(sends, 99), 0.0)}
            if self._servers.results:
                self._check_results(senders)
        self._check_each_ran_once()
        return found

    def _check_each_ran_once(self) -> None:
        count, total = self._effects.read()
        if (count, total) != (self._sent, self._sum):
            raise NotMeasuredError(f"of {self._sent:,} jobs {count:,} were executed, not all of them once")

    def frames(self) -> tuple[float, float]:
        """Count the frames of 100 jobs in a proxy. The proxy takes processor time, so nothing else is measured."""
        assert isinstance(self._server, RabbitNode)  # noqa: S101 - for the type checker
        with self._own_queue(), AmqpProxy(self._server, lambda frame, send: send(frame)) as proxy:
            self._url = self.environ["BENCH_URL"] = self._url.replace(self._server.url, proxy.url)
            command = self._worker(), self._log, self.environ, self._folder
            with self._producer("site_senders.py") as senders, running(*command, grace=0.5):
                for jobs in (FRAME_JOBS // 10, FRAME_JOBS):
                    before = proxy.frames
                    self._step(senders, "send", USUAL, jobs)
                    self._executed(self._sent)
                return 100 * (proxy.frames - before) / (USUAL * FRAME_JOBS), 0.0

    def _check_results(self, senders: subprocess.Popen[str]) -> None:
        count = max(RATES)
        last = self._jobs // count
        if (read := self._step(senders, "read", count, 0)) != [last] * count:
            raise NotMeasuredError(f"the senders' last results are {read}, not {last}")
        # RabbitMQ may also push Leveret's results to their senders.
        if isinstance(self._store, RedisServer) and (keys := int(self._store.cli("DBSIZE"))) < self._jobs:
            raise NotMeasuredError(f"Redis has only {keys:,} keys for {self._sent:,} results")


def installed(peer: Peer) -> tuple[str, str, str]:
    """Return a peer's Python, its version, and why it can't be installed."""
    pinned = postgresql_part.PEERS.get(peer.name)
    return python_and_version(peer.package, pinned[0] if pinned else peer.packages)


def contenders(entry: Entry, servers: Mapping[str, Server], folder: Path) -> list[Contender]:
    """Return an entry's rows."""
    peer = entry.peer
    python, version, failure = installed(peer)
    row = functools.partial(Row, "usual", name=entry.name, version=version, command="suite.py usual", jobs=entry.jobs)
    rows = {name: row(name, unit=unit, reference=REFERENCE, not_measured=failure) for name, unit in UNITS.items()}
    rows[RATES[1]].note = entry.note
    found = sharing(rows, lambda: Round(entry, python, servers, folder).figures())
    if entry.broker == RABBITMQ and peer in {OURS, DRAMATIQ}:
        frames = row(FRAMES, unit="frames/100 jobs", reference=f"dramatiq, {RABBITMQ}", not_measured=failure)
        found.append(Contender(frames, lambda: Round(entry, python, servers, folder).frames()))
    return found


def measured(rows: list[Row], comparison: str) -> dict[str, Row]:
    """Return the rows of a comparison that have figures, by name."""
    return {row.name: row for row in rows if (row.part, row.comparison) == ("usual", comparison) and row.rates}


def rivals(rows: list[Row], broker: str, senders: int = USUAL) -> Iterator[tuple[Row, list[Row]]]:
    """Yield Leveret's rate on a broker with those of the others that are as durable, unless one has failed."""
    found = measured(rows, RATES[senders])
    others = [entry.name for entry in ENTRIES if entry.peer not in {OURS, BARE} and entry.broker in AS_DURABLE[broker]]
    others = [name for name in others if any((row.part, row.name) == ("usual", name) for row in rows)]
    if others and found.keys() >= {f"leveret, {broker}", *others}:
        yield found[f"leveret, {broker}"], [found[name] for name in others]


def fastest(rows: list[Row]) -> Row:
    """Return the row with the highest median."""
    return max(rows, key=lambda row: row.median)


def beside_bare_sql(rows: list[Row]) -> Iterator[tuple[Row, float]]:
    """Yield Leveret's row on PostgreSQL, with its processor time divided by that of bare SQL, if both are measured."""
    found = measured(rows, RATES[USUAL])
    if (ours := found.get(f"leveret, {POSTGRESQL}")) and (bare := found.get(f"bare SQL, {POSTGRESQL}")):
        yield ours, (ours.cpu_s_per_million or 0) / (bare.cpu_s_per_million or 1)


def judge(rows: list[Row]) -> None:
    """Note in Leveret's rows whether they meet their targets."""

    def note(ours: Row, ratio: float, target: float, what: str, *, at_most: bool) -> None:
        verdict = "met" if (ratio <= target if at_most else ratio >= target) else "missed"
        bound = f"{'at most' if at_most else 'at least'} {target} times {what}"
        ours.targets.append(f"Target {verdict}: {ours.name} has {bound}; measured {ratio:.2f}.")

    wanted = [(USUAL, *each) for each in TIMES_AS_FAST.items()] + [(1, SQLITE, TIMES_AS_FAST_WITH_ONE)]
    for senders, broker, least in wanted:
        for ours, others in rivals(rows, broker, senders):
            best = fastest(others)
            note(ours, ours.median / best.median, least, f"the rate of {best.name}", at_most=False)
    for broker, most in MOST_PROCESSOR_TIME.items():
        for ours, others in rivals(rows, broker):
            thriftiest = min(others, key=lambda row: row.cpu_s_per_million or 0)
            share = (ours.cpu_s_per_million or 0) / (thriftiest.cpu_s_per_million or 1)
            note(ours, share, most, f"the processor time of {thriftiest.name}", at_most=True)
    for ours, share in beside_bare_sql(rows):
        note(ours, share, MOST_TIMES_BARE, "the processor time of bare SQL", at_most=True)
    if counted := measured(rows, FRAMES).get(f"leveret, {RABBITMQ}"):
        note(counted, counted.median / 100, MOST_FRAMES, "as many frames as jobs", at_most=True)
    for (comparison, target), what in zip(AGAINST_REFERENCE.items(), ("rate", "start time", "memory"), strict=True):
        found = measured(rows, comparison)
        if (mine := found.get(f"leveret, {SQLITE}")) and (theirs := found.get(REFERENCE)):
            note(mine, mine.median / theirs.median, target, f"the {what} of {REFERENCE}", at_most=mine.less_is_better)


def headline(rows: list[Row]) -> str:
    """Return the table for the README: Leveret next to the best of the task queues that the run has measured."""
    peers = {entry.name: entry.peer.name for entry in ENTRIES if entry.peer not in {OURS, BARE}}
    heading = "| Leveret on | jobs a second | measured against | the best of these | jobs a second | ratio |"
    lines = [f"{heading} ratio with one sender |", "| --- | ---: | --- | --- | ---: | ---: | --- |"]
    for broker in AS_DURABLE:
        for (ours, others), (single, singles) in zip(rivals(rows, broker), rivals(rows, broker, 1), strict=True):
            best, best_single = fastest(others), fastest(singles)
            cells = [broker, ours.rounded, ", ".join(sorted({peers[row.name] for row in others}))]
            cells += [best.name, best.rounded, f"{ours.median / best.median:.1f}"]
            cells.append(f"{single.median / best_single.median:.1f} to {peers[best_single.name]}")
            lines.append(f"| {' | '.join(cells)} |")
    for _, share in beside_bare_sql(rows):
        bare = "bare SQL that only stores it, claims it and stores its result"
        lines += ["", f"On PostgreSQL, a job takes {share:.1f} times the processor time of {bare}."]
    present = {peers[name] for name in measured(rows, RATES[USUAL]) if name in peers}
    if absent := sorted(set(peers.values()) - present):
        lines += ["", f"Not measured in this run, and possibly faster than those above: {', '.join(absent)}."]
    return "\n".join(lines) + "\n"


def table(rows: list[Row]) -> str:
    """Return the summary for the manual: the headline, and then all medians."""
    headings = ["jobs/s, 1 sender", "4 senders", "16 senders", "processor µs a job", "send, median ms", "send, p99 ms"]
    headings += ["send to start, ms", "worker's start, ms", "idle MB"]
    stored = "Next to RabbitMQ, results are in the synced Redis, unless the row names a store.\n"
    lines = [headline(rows), stored, f"| | {' | '.join(headings)} |", "| --- |" + " ---: |" * len(headings)]
    found = {comparison: measured(rows, comparison) for comparison in UNITS}
    for name, usual in found[RATES[USUAL]].items():
        cells = [found[comparison][name].rounded for comparison in RATES.values()]
        cells.append(f"{usual.cpu_s_per_million or 0:,.0f}")
        cells += [f"{found[comparison][name].median / 1000:,.1f}" for comparison in (SEND, SLOW_SEND, CALM)]
        cells += [f"{found[START][name].median / 1000:,.0f}", f"{found[MEMORY][name].median:,.0f}"]
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None], *, only_best: bool = False) -> list[Row]:
    """Run the part."""
    entries = [each for each in ENTRIES if not only_best or each.name in BEST or (each.peer is OURS and each.results)]
    with (
        PostgresServer(fsync=True) as postgresql,
        RedisServer("appendonly no") as redis,
        RedisServer() as synced,
        tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary,
    ):
        servers: dict[str, Server] = {RABBITMQ: node, POSTGRESQL: postgresql, REDIS: redis, SYNCED_REDIS: synced}
        rows = compare([each for entry in entries for each in contenders(entry, servers, Path(temporary))], rounds, say)
    judge(rows)
    return [row for comparison in (*UNITS, FRAMES) for row in rows if row.comparison == comparison]
