"""A site of part `fleet`: a database and a virtual host, workers behind a relay, and a sender."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import tempfile
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from environments import python_and_version
from measure import LEVERET, NotMeasuredError, compiled, last_lines, processor_seconds

if TYPE_CHECKING:
    from support.postgresql_server import PostgresServer
    from support.rabbitmq_node import RabbitNode

FOLDER = Path(__file__).resolve().parent
PATIENCE = 300
"""Seconds for the start of all workers, and for the rest of a run that was cut."""


@dataclass(frozen=True)
class System:
    """A task queue on a broker. Without `kinds`, it does all kinds of work."""

    peer: str
    broker: str
    name: str
    packages: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()


class Counts(NamedTuple):
    """What the relay has counted."""

    round_trips: int
    packets: int
    connections: int


class End(NamedTuple):
    """A job that has finished, so many seconds after its run's start."""

    number: int
    seconds: float
    process: int


class Site:
    """Workers that serve one run after another. `delay` is the seconds of a round trip to the servers."""

    def __init__(self, system: System, workers: int, threads: int, delay: float, *, far_sender: bool = False) -> None:
        self.system, self.workers, self.threads = system, workers, threads
        self._delay, self._far_sender = delay, far_sender
        self._python, self.version, self.failure = python_and_version(system.peer, [*system.packages])
        self._relay_program = compiled(FOLDER / "relay.cpp", "-O1", "-pthread")
        self._cleanups = contextlib.ExitStack()
        self._folder = Path(self._cleanups.enter_context(tempfile.TemporaryDirectory(prefix="leveret-bench-")))
        self._processes: list[subprocess.Popen[str]] = []

    def start(self, server: PostgresServer, node: RabbitNode) -> None:
        """Start all programs, and send jobs until each worker has run one."""
        name = f"fleet_{uuid.uuid4().hex[:8]}"
        server.add_database(name)
        self._servers = [server.pid]
        if self.system.broker == "rabbitmq":
            node.add_vhost(name)
            self._servers.append(node.pid)
            self._cleanups.callback(node.ctl, "eval", f'rabbit_vhost:delete(<<"{name}">>, <<"bench">>)')

        def url(postgresql: object, rabbitmq: object) -> str:
            store = f"postgresql://app@127.0.0.1:{postgresql}/{name}"
            query = f"?results={quote(store, safe='')}" if self.system.peer == "leveret" else ""
            broker = f"amqp://guest:guest@127.0.0.1:{rabbitmq}/{name}{query}"
            return broker if self.system.broker == "rabbitmq" else store

        self._relay = self._spawn([self._relay_program, f"{self._delay * 1e6:.0f}", str(server.port), str(node.port)])
        far = url(*self._answer(self._relay).split())
        program = [self._python, str(FOLDER / f"{self.system.peer}_fleet.py")]
        self._sender = self._spawn(program, far if self._far_sender else url(server.port, node.port))
        self._answer(self._sender)
        sizes = ["--processes", "1", "--threads", str(self.threads)]
        worker = {
            "leveret": [LEVERET, "worker", "leveret_fleet:app", *sizes],
            "dramatiq": [self._python, "-m", "dramatiq", "dramatiq_fleet", *sizes],
        }.get(self.system.peer, [*program, "worker"])
        self._workers = [self._spawn(worker, far, answers=False) for _ in range(self.workers)]
        seen: set[int] = set()
        deadline = time.monotonic() + PATIENCE
        while len(seen) < self.workers:
            self._check(deadline, f"only {len(seen)} of {self.workers} workers ran a job")
            seen |= {end.process for end in self.warm_up()}

    def warm_up(self) -> list[End]:
        """Run a second of work, to which workers adapt their prefetch."""
        return self.run("warm-up", [0.5] * 4 * self.workers)

    def close(self) -> None:
        """End all programs."""
        for process in reversed(self._processes):
            with process, contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        self._cleanups.close()

    def counts(self) -> Counts:
        """Ask the relay."""
        print(file=self._relay.stdin, flush=True)
        return Counts(*map(int, self._answer(self._relay).split()))

    def processor_seconds(self) -> float:
        """Return what the site's programs and the servers have used so far."""
        return processor_seconds([*self._servers, *(process.pid for process in self._processes)])

    def send(self, kind: str, lengths: list[float]) -> None:
        """Have jobs of these lengths sent, and wait for the sender."""
        print(json.dumps([kind, lengths]), file=self._sender.stdin, flush=True)
        self._answer(self._sender)

    def run(self, kind: str, lengths: list[float], cut: float = PATIENCE, *, last: bool = False) -> list[End]:
        """Send jobs, and wait until each has run once. Jobs that start after `cut` seconds do not sleep.

        The site's `last` run does not wait for those jobs.
        """
        file, mark = self._folder / "ends", self._folder / "cut"
        file.write_text("")
        mark.unlink(missing_ok=True)
        if is_backlog := kind == "single":
            self._signal_workers(signal.SIGSTOP)
            self.send(kind, lengths)
            began = time.monotonic()
            self._signal_workers(signal.SIGCONT)
        else:
            began = time.monotonic()
            print(json.dumps([kind, lengths]), file=self._sender.stdin, flush=True)
        while (count := file.read_bytes().count(b"\n")) < len(lengths):
            self._check(began + cut + PATIENCE, f"{count:,} of {len(lengths):,} jobs were executed")
            if time.monotonic() > began + cut:
                mark.touch()
                if last:
                    break
            time.sleep(0.2)
        if count >= len(lengths) and not is_backlog:
            self._answer(self._sender)
        lines = file.read_text().split("\n")[:-1]
        ends = [End(int(n), float(at) - began, int(by)) for n, at, by in map(str.split, lines)]
        if len({end.number for end in ends} & {*range(len(lengths))}) != len(ends):
            raise NotMeasuredError(f"of {len(lengths):,} jobs {len(ends):,} were executed, not all of them once")
        return ends

    def _signal_workers(self, number: signal.Signals) -> None:
        for worker in self._workers:
            os.killpg(worker.pid, number)

    def _spawn(self, command: list[str], url: str = "", *, answers: bool = True) -> subprocess.Popen[str]:
        environ = {name: value for name, value in os.environ.items() if not name.startswith("LEVERET_")}
        environ |= {"BENCH_URL": url, "BENCH_THREADS": str(self.threads), "PYTHONPATH": str(FOLDER)}
        environ["PYTHONDONTWRITEBYTECODE"] = ""  # or else each worker compiles all modules
        with (self._folder / "log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE if answers else log,
                stderr=log,
                env=environ,
                cwd=self._folder,
                text=True,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def _answer(self, process: subprocess.Popen[str]) -> str:
        output = process.stdout
        if output and select.select([output], [], [], PATIENCE)[0] and (line := output.readline()):
            return line
        raise NotMeasuredError(f"the sender or the relay does not answer; {last_lines(self._folder / 'log')}")

    def _check(self, deadline: float, state: str) -> None:
        if time.monotonic() > deadline or any(process.poll() is not None for process in self._processes):
            raise NotMeasuredError(f"{state}; {last_lines(self._folder / 'log')}")
