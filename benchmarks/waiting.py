"""What steps, children and limits cost. The exit code is 1 if a figure misses its target.

    python benchmarks/waiting.py [PART…] [--broker sqlite|postgresql] [--against DIRECTORY]

children      100,000 children with results of 1 KB, against the same jobs whose sender reads the results
steps         commits for a step
calls         processor time of a job with 1,000 calls against 100; statements of a job with five
workflows     the server's processor time for 300 jobs of ten steps, against DBOS; only on PostgreSQL
store         processor time of a parent with one child and of a limited job, on RabbitMQ with a PostgreSQL store,
              against PostgreSQL alone; only with --broker postgresql
idle          statements and runs while 10,000 jobs are parked, against 10
parking       parking 100,000 jobs of one key, and when another key's job starts
rate          at_most(10, per=1) for 30 s, with an outage of the store and one of the worker
instructions  of a job that uses none of this, against the package `leveret` of another version in DIRECTORY
"""

from __future__ import annotations

import argparse
import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from bisect import bisect_left
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

import waiting_app as tasks
from environments import environment
from leveret._tasks.publishing import connection_of
from measure import LEVERET, ROOT, NotMeasuredError, answer_of, compiled, last_lines, processor_seconds, running, tree
from support.postgresql_server import PostgresServer
from support.rabbitmq_node import RabbitNode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

PATIENCE = 900.0
OUTAGE = 3.0
PLAIN_JOBS = """
import sys, leveret
app = leveret.App("memory://")
@app.task(ignore_result=True)
def add(x: int, y: int) -> int:
    return x + y
jobs = int(sys.argv[1])
add.send_many((n, n) for n in range(jobs))
assert app.worker(threads=1).run_until_idle().succeeded == jobs
"""


class Figure(NamedTuple):
    """A measured number and its target."""

    name: str
    value: float
    most: float = float("inf")
    least: float = float("-inf")

    @property
    def met(self) -> bool:
        """Whether it meets the target."""
        return self.least <= self.value <= self.most


class Site:
    """An empty broker, to which the tasks of waiting_app.py are sent, and a folder for its workers."""

    def __init__(self, folder: Path, server: PostgresServer | None, node: RabbitNode | None, *, counted: bool) -> None:
        """Use a SQLite file if there is no server. With a `node`, the server or the file is its store."""
        self._folder = folder
        self._server = server
        self.servers = [each.pid for each in (server, node) if each]
        self.url = server.url if server else f"sqlite:///{folder}/jobs.db"
        if node:
            self.url = f"{node.url}?results={self.url}"
        self._statements = folder / "statements"
        self._environment = {**os.environ, "PYTHONPATH": str(ROOT / "benchmarks"), "LEVERET_URL": self.url}
        if counted and not server:
            self._statements.touch()
            counter = compiled(ROOT / "benchmarks/parts/plain/statements.cpp", "-shared", "-fPIC", "-lsqlite3")
            self._environment |= {"LD_PRELOAD": counter, "STATEMENTS": str(self._statements)}

    @contextmanager
    def worker(self, threads: int = 2) -> Iterator[int]:
        """Run a worker with one child process. Yield its id when it has run a job."""
        command = [str(LEVERET), "worker", "waiting_app:app", "--processes", "1", "--threads", str(threads)]
        with running(command, self._folder / "log", self._environment, self._folder) as process:
            tasks.part.send(0).result(PATIENCE)
            yield process.pid

    def until(self, condition: Callable[[], bool]) -> None:
        """Wait until something is true."""
        deadline = time.monotonic() + PATIENCE
        while not condition():
            if time.monotonic() > deadline:
                raise NotMeasuredError(f"the worker did not get on: {last_lines(self._folder / 'log')}")
            time.sleep(0.05)

    def starts(self, name: str = "runs") -> list[tuple[str, float]]:
        """Return the ids and times that jobs have noted."""
        file = self._folder / name
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [(job, float(at)) for job, at in map(str.split, lines)]

    def statements(self) -> int:
        """Return how many statements have run so far: the worker's on SQLite, all that were sent on PostgreSQL."""
        if self._server:
            return len(re.findall(r"LOG: +(?:statement|execute)", self._server.log()))
        return self._statements.read_text().count("\n")

    def commits(self) -> int:
        """Return a number that grows with each transaction that may write."""
        if self._server:
            return int(self._server.sql("SELECT pg_snapshot_xmax(pg_current_snapshot())"))
        return self._statements.read_text().split().count("COMMIT")

    def outage(self) -> None:
        """Stop the server for a while, or hold the file's lock."""
        if self._server:
            self._server.stop_server()
            time.sleep(OUTAGE)
            self._server.start()
            return
        with closing(sqlite3.connect(self._folder / "jobs.db", timeout=PATIENCE)) as file:
            file.execute("BEGIN IMMEDIATE")
            time.sleep(OUTAGE)


@contextmanager
def site_on(broker: str, node: RabbitNode | None = None, *, counted: bool = False) -> Iterator[Site]:
    """Make a site, and remove it afterwards. `counted`: it counts statements, which takes time."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="leveret-bench-")))
        config = ["log_statement = all"] * counted
        server = stack.enter_context(PostgresServer(*config)) if broker == "postgresql" else None
        site = Site(folder, server, node, counted=counted)
        stack.enter_context(connection_of(tasks.app).redirected(site.url))
        yield site


def parked() -> int:
    """Return the number of parked jobs."""
    client = connection_of(tasks.app).client()
    return sum(queue["parked"] or 0 for queue in client.stats("") if queue["queue"].startswith("default"))


def peak_megabytes(process: int) -> float:
    """Return the most memory that a process has had."""
    return int(Path(f"/proc/{process}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1000


def children(broker: str, jobs: int = 100_000) -> list[Figure]:
    """Run the same jobs without a parent and with one. The processor time is that of the worker and the sender."""

    def run(total: Callable[[], int]) -> tuple[float, list[float], int]:
        with site_on(broker) as site, site.worker() as worker:
            before = processor_seconds([worker]) + time.process_time()
            if total() != jobs * len(tasks.RESULT):
                raise NotMeasuredError("the results do not add up")
            seconds = processor_seconds([worker]) + time.process_time() - before
            return seconds, list(map(peak_megabytes, tree(worker))), len(site.starts())

    alone, least, _ = run(lambda: sum(map(len, tasks.part.send_many((n,) for n in range(jobs)).results(PATIENCE))))
    seconds, peaks, runs = run(lambda: tasks.parent.send(jobs).result(PATIENCE))
    return [
        Figure("runs of the parent", runs, most=2),
        Figure("MB more in a process", max(a - b for a, b in zip(peaks, least, strict=True)), most=50),
        Figure("processor seconds without a parent", alone),
        Figure("processor seconds with a parent", seconds),
        Figure("their ratio", seconds / alone, most=4),
    ]


def steps(broker: str, count: int = 1000) -> list[Figure]:
    """Count the commits of a job with many steps, less those of a job with one. The worker's heartbeats add a few."""
    with site_on(broker, counted=True) as site, site.worker():
        commits = [site.commits()]
        for size in (1, 1 + count):
            tasks.stepper.send(size).result(PATIENCE)
            commits.append(site.commits())
    return [Figure("commits for a step", (commits[2] - 2 * commits[1] + commits[0]) / count, least=0.8, most=1.2)]


def calls(broker: str, few: int = 100, many: int = 1000) -> list[Figure]:
    """Run jobs that call one child after the other. The processor time is that of the worker and the server."""
    with site_on(broker) as site, site.worker() as worker:
        seconds = []
        for count in (5, few, many):  # the first warms up
            before = processor_seconds([worker, *site.servers])
            tasks.agent.send(count).result(PATIENCE)
            seconds.append(processor_seconds([worker, *site.servers]) - before)
    return [
        Figure(f"processor seconds of {few:,} calls", seconds[1]),
        Figure(f"processor seconds of {many:,} calls", seconds[2]),
        Figure("their ratio", seconds[2] / seconds[1], most=1.5 * many / few),
        *chain(broker),
    ]


def chain(broker: str, chains: int = 10) -> list[Figure]:
    """Count the statements of a job with five calls, from its send to its result, while nothing else runs."""
    with site_on(broker, counted=True) as site, site.worker():
        tasks.agent.send(5).result(PATIENCE)
        before = site.statements()
        for _ in range(chains):
            tasks.agent.send(5).result(PATIENCE)
        count = (site.statements() - before) / chains
    return [Figure("statements of five calls", count, most=60 if broker == "postgresql" else float("inf"))]


def workflows(broker: str, jobs: int = 300) -> list[Figure]:
    """Run the same workflows with Leveret and with DBOS on one server, eight at a time, after 20 that warm up."""
    if broker != "postgresql":
        return []
    python = environment("dbos", ["dbos==3.4.0"])
    with site_on(broker) as site:
        with site.worker(threads=8):
            for count in (20, jobs):
                before = processor_seconds(site.servers)
                for job in [tasks.stepper.send(10) for _ in range(count)]:
                    job.result(PATIENCE)
            ours = processor_seconds(site.servers) - before
        command = [python, str(ROOT / "benchmarks/parts/peers/dbos_peer.py"), site.url, str(site.servers[0]), str(jobs)]
        theirs = answer_of(command, environ={**os.environ, "PYTHONPATH": str(ROOT / "benchmarks")})["seconds"]
    return [
        Figure("the server's processor seconds with DBOS", float(str(theirs))),
        Figure("the server's processor seconds with Leveret", ours, most=float(str(theirs))),
    ]


def store(broker: str, jobs: int = 500) -> list[Figure]:
    """Send jobs one by one and read their results. The processor time is that of all programs and servers."""
    if broker != "postgresql":
        return []
    tasks_by_name = {"a parent with one child": tasks.agent, "a limited job": tasks.limited}

    def milliseconds(node: RabbitNode | None) -> Iterator[float]:
        with site_on(broker, node) as site, site.worker(threads=8) as worker:
            for task in tasks_by_name.values():
                for count in (20, jobs):  # the first warms up
                    before = processor_seconds([worker, *site.servers]) + time.process_time()
                    for job in [task.send(1) for _ in range(count)]:
                        job.result(PATIENCE)
                yield (processor_seconds([worker, *site.servers]) + time.process_time() - before) / jobs * 1000

    alone = list(milliseconds(None))
    with RabbitNode() as node:
        stored = list(milliseconds(node))
    figures = []
    for name, without, with_node in zip(tasks_by_name, alone, stored, strict=True):
        figures += [
            Figure(f"processor ms of {name} on PostgreSQL", without),
            Figure(f"processor ms of {name} on RabbitMQ with that store", with_node),
            Figure("their ratio", with_node / without, most=1.2),
        ]
    return figures


def idle(broker: str, jobs: int = 10_000, seconds: float = 10.0) -> list[Figure]:
    """Count what an idle worker does. Half of the parked jobs wait to be told something, and half for a limit."""
    with site_on(broker, counted=True) as site, site.worker():
        tasks.daily.send().result(PATIENCE)
        counts = []
        for more, total in ((10, 10), (jobs - 10, jobs)):
            for task in (tasks.listener, tasks.daily):
                task.send_many([()] * (more // 2))
            site.until(lambda total=total: parked() == total)
            statements, runs = site.statements(), len(site.starts())
            if statements == 0:
                raise NotMeasuredError("statements are not counted")
            time.sleep(seconds)
            counts.append(site.statements() - statements)
        return [
            Figure("statements with 10 parked jobs", counts[0]),
            # A worker does some things every few seconds, which may fall into only one of the two spans.
            Figure(f"statements with {jobs:,} parked jobs", counts[1], most=counts[0] + 40),
            Figure("runs of parked jobs", len(site.starts()) - runs, most=0),
        ]


def parking(broker: str, jobs: int = 100_000) -> list[Figure]:
    """Send jobs of one key and then one of another key, and wait until all are parked or have started."""
    with site_on(broker) as site, site.worker(threads=8) as worker:
        before, began = processor_seconds([worker]), time.time()
        tasks.export.send_many([("big",)] * jobs)
        small = tasks.export.send("small")
        site.until(lambda: parked() + len(site.starts("big")) >= jobs - 4)
        seconds, ended = processor_seconds([worker]) - before, time.time()
        small.result(PATIENCE)
        return [
            Figure("processor seconds of parking", seconds, most=10 if broker == "sqlite" else float("inf")),
            Figure("seconds until all are parked", ended - began),
            Figure("seconds until the other key's job starts", site.starts("small")[0][1] - began, ended - began + 1),
        ]


def rate(broker: str, seconds: float = 30.0, lengths: tuple[float, ...] = (0, 5)) -> list[Figure]:
    """Run for a third of the time before, between and after the outages. Each third begins with its first start."""
    figures = []
    for length in lengths:
        with site_on(broker) as site:
            spans = []

            def run_a_third(site: Site = site, spans: list[float] = spans) -> None:
                known = len(site.starts())
                site.until(lambda: len(site.starts()) > known)
                spans.append(site.starts()[known][1])
                time.sleep(seconds / 3)

            tasks.ask.send_many([(length,)] * int(tasks.RATE * (seconds + 60)))
            with site.worker(threads=64):
                run_a_third()
                site.outage()
                run_a_third()
            time.sleep(OUTAGE)
            with site.worker(threads=64):
                run_a_third()
            starts = sorted(at for _, at in site.starts())
        most = max(bisect_left(starts, at + 1) - index for index, at in enumerate(starts))
        fewest = min(bisect_left(starts, at + seconds / 3) - bisect_left(starts, at) for at in spans)
        figures += [
            Figure(f"jobs of {length} s: the most starts in any second", most, most=tasks.RATE),
            Figure(f"jobs of {length} s: starts a second in the slowest third", fewest / (seconds / 3), least=8),
        ]
    return figures


def instructions_of_a_job(package: str, jobs: int) -> float:
    """Return cachegrind's count for `jobs` + 1,000 jobs on memory://, less that for 1,000, for each job."""
    counts = []
    for count in (1000, 1000 + jobs):
        command = [
            "valgrind",
            "--tool=cachegrind",
            "--cache-sim=no",
            "--fair-sched=yes",
            "--cachegrind-out-file=/dev/null",
        ]
        command += [sys.executable, "-c", PLAIN_JOBS, str(count)]
        variables = {**os.environ, "PYTHONPATH": package, "PYTHONHASHSEED": "0"}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise NotMeasuredError(done.stderr)
        counts.append(int(re.findall(r"I +refs: +([\d,]+)", done.stderr)[0].replace(",", "")))
    return (counts[1] - counts[0]) / jobs


def instructions(against: str, jobs: int = 100_000) -> list[Figure]:
    """Compare the installed package with the one in a directory."""
    other, ours = instructions_of_a_job(against, jobs), instructions_of_a_job("", jobs)
    return [
        Figure("instructions of a job in the other version", other),
        Figure("instructions of a job", ours, most=other * 1.02),
    ]


PARTS: dict[str, Callable[[str], list[Figure]]] = {
    "children": children,
    "steps": steps,
    "calls": calls,
    "workflows": workflows,
    "store": store,
    "idle": idle,
    "parking": parking,
    "rate": rate,
}


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="without: all but instructions")
    parser.add_argument("--broker", choices=("sqlite", "postgresql"), default="sqlite")
    parser.add_argument("--against", metavar="DIRECTORY")
    chosen = parser.parse_args()
    if unknown := set(chosen.parts) - {*PARTS, "instructions"}:
        parser.error(f"no part is called {unknown.pop()}")
    if "instructions" in chosen.parts and not (chosen.against and Path(chosen.against, "leveret").is_dir()):
        parser.error("instructions needs --against, with a directory that contains the package leveret")
    missed = False
    for part in chosen.parts or PARTS:
        for figure in instructions(chosen.against) if part == "instructions" else PARTS[part](chosen.broker):
            print(f"{part}: {figure.name}: {figure.value:,.2f}{'' if figure.met else ': target missed'}", flush=True)
            missed |= not figure.met
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
