"""A day with real workers and a real broker. model.py runs each in a process of its own."""

from __future__ import annotations

import json
import os
import re
import signal
import threading
import time
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import cached_property
from random import Random
from typing import TYPE_CHECKING, Any

import leveret
import leveret.dashboard
from support.compiled import compiled
from support.processes import LEVERET, until
from support.proxy import ProxyProcess

from faults.application import OWN_URL, SETTINGS, Site
from faults.asking import NATIVE, WAYS, answers
from faults.brokers import FaultyHost, FaultyPair, FaultyPostgres, FaultyRabbit, FaultyRedis, FaultySqlite
from faults.cast import Actor, children_of
from faults.day import Day
from faults.ledger import GATES, HOLD, LEDGER, Entry
from faults.lives import Story
from faults.plan import NETWORKS, RETRIES
from faults.progress import PULSE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from faults.brokers import FaultyBroker
    from faults.day import Sent
    from faults.plan import Plan

OWN_NODE = "break RabbitMQ's server"
"""A day with this action cannot share its RabbitMQ node."""
REPLICAS = {"fail over": "synchronous", "fail over with loss": "asynchronous"}
PATIENCE = 12.0
"""Seconds without any run after which the answers must be right. Workers report every 5 s."""
LEASE = 35.0
"""Seconds after which a killed worker's jobs start again if SQLite's sidecar, which shows the kill, was deleted."""
QUIET = 0.4
"""Seconds without any run after which the jobs may be at rest."""
RESTLESS = 150.0
"""Seconds without a planned run after which the jobs that still run go round in circles."""
ASKS_EVERY = 0.1
_REFUSED = re.compile(r"^(\S+Z) warning job_dead job=(\S+) .* allows no second start", re.MULTILINE)
STARTED = "  stop "
"""Of the last line that a worker prints before it takes jobs."""


def broker_of(plan: Plan, folder: Path, virtual_host: str) -> FaultyBroker:
    """Return what a day needs. `virtual_host` is a URL on the RabbitMQ node that days share."""
    replica = next((kind for action, kind in REPLICAS.items() if action in plan.actions), None)
    databases = {
        "sqlite": lambda: FaultySqlite(folder),
        "postgresql": lambda: FaultyPostgres(replica),
        "redis": FaultyRedis,
    }
    if "rabbitmq" not in plan.has:
        return databases[plan.setup]()
    rabbit = FaultyRabbit() if OWN_NODE in plan.actions else FaultyHost(virtual_host)
    return FaultyPair(rabbit, databases[plan.store]()) if plan.store else rabbit


class RealDay(Day):
    """Senders and operators reach the broker directly, and workers through its proxies."""

    worker_options: tuple[str, ...] = ("--no-schedules",)

    def __init__(self, plan: Plan, folder: Path, broker: FaultyBroker, slack: float) -> None:
        """Prepare it, with a broker that runs."""
        super().__init__(plan, folder, Site(folder, broker.direct_url, plan.declared), slack)
        (folder / SETTINGS).write_text(json.dumps({"url": broker.url, "features": plan.declared}))
        if "sql" in plan.has:
            (folder / GATES).touch()
        self.url = broker.direct_url
        self.broker = broker
        self.workers: list[Actor] = []
        self.held_up: Actor | None = None
        """The worker that does not count as healthy."""
        self.pulses: list[Entry] = []
        """They enter the ledger when the day is over, because a ledger that grows means that jobs move."""
        self._proxies = ExitStack()
        self._read_all_queues: set[Actor] = set()
        self._stopping: list[Actor] = []
        self._logs: dict[Actor, Path] = {}
        self._suspected: set[str] = set()
        self._asking = threading.RLock()
        self._over = threading.Event()
        self._connections = ExitStack()

    def live(self) -> None:
        """Start the workers, live through the day, and end them."""
        self.broker.tell(NETWORKS[self.plan.network])
        threads = [threading.Thread(target=each) for each in (self._ask_all_day, self._pulse_all_day)]
        self._connect()
        for thread in threads:
            thread.start()
        try:
            for worker in [self.start_worker() for _ in range(self.plan.workers)]:
                self.await_worker(worker)
            super().live()
        finally:
            self._over.set()
            for thread in threads:
                thread.join()
            self.note_all(self.pulses)
            self.pulses.clear()
            self.kill_workers()
            self._proxies.close()
            self._connections.close()

    def wait(self, seconds: float) -> None:
        """Sleep."""
        time.sleep(seconds)

    def wait_for(self, is_there: Callable[[Story], object]) -> None:
        """Count the time without any run in pulses, of which a busy machine makes fewer."""
        began, patience = time.monotonic(), self.patience()
        while not is_there(story := self.story()):
            moved = max([began, *(each.time for each in story.entries if each.what in {"began", "left", "fault"})])
            if PULSE * sum(pulse.since > min(moved, began + RESTLESS) for pulse in self.pulses) > patience:
                return
            self.doze()

    def doze(self) -> None:
        """Sleep for a second without asking for states, which would make long waits costly."""
        with self._asking:
            time.sleep(1)

    def story(self) -> Story:
        """Add the pulses, and the starts that workers have refused."""
        noted = self.ledger.read()
        return Story(sorted([*self.pulses, *noted, *self._refusals(noted)], key=lambda entry: entry.time))

    def _refusals(self, noted: list[Entry]) -> Iterator[Entry]:
        """Only a log tells when a job has died without a run, if no sender waits for it."""
        names = {entry.id: entry.job for entry in noted if entry.what == "sent"}
        offset = time.time() - time.monotonic()
        for log in [*self._logs.values()]:
            for stamp, job_id in _REFUSED.findall(log.read_text()):
                if job_id in names:
                    refused = datetime.fromisoformat(stamp).timestamp() - offset
                    yield Entry(time=refused, what="refused", job=names[job_id])

    def _pulse_all_day(self) -> None:
        """Each pulse needs the processor and the disk, so it is late when workers and servers are."""
        since = time.monotonic()
        with (self.folder / "pulse").open("wb", buffering=0) as file:
            while not self._over.wait(PULSE):
                file.write(b".")
                os.fdatasync(file)
                workers = ({*self.workers} & self._read_all_queues) - {self.held_up}
                healthy = [children_of(pid) for each in workers if (pid := each.pid) and each.has_printed(STARTED)]
                fields = {"since": since, "healthy": healthy, "paused": [*self.paused]}
                since = time.monotonic()
                self.pulses.append(Entry(time=since, what="pulse", job="", **fields))

    # Workers

    def new_proxy(self, port: int) -> ProxyProcess:
        """Start a proxy that lasts until the day's end."""
        return self._proxies.enter_context(ProxyProcess(port))

    def programs(self) -> list[str]:
        """Return the apps and plugins that a worker loads."""
        apps = [f"faults.application:app{n}" for n in range(len(self.site.apps))]
        return apps + ([str(compiled(NATIVE))] if "native" in self.plan.declared else [])

    def start_worker(self, url: str = "") -> Actor:
        """Start a worker, which is started again whenever it exits. `url` replaces that of the other workers."""
        words = ["env", f"{OWN_URL}={url}", str(LEVERET), "worker", *self.programs(), *self.worker_options]
        words += ["--threads", str(self.plan.threads), "--concurrency", "4", "--grace", "300"]
        log = self.folder / f"worker{len(self._logs)}.log"
        log.touch()
        self.workers.append(Actor(lambda: [*words, "--log-level", "info"], log))
        self._logs[self.workers[-1]] = log
        if not any(word.startswith("--queue") for word in words):
            self._read_all_queues.add(self.workers[-1])
        return self.workers[-1]

    def await_worker(self, worker: Actor) -> None:
        """Wait until a worker takes jobs."""
        log = self._logs[worker]
        until(lambda: time.sleep(0.03) or STARTED in log.read_text(), f"the worker of {log} has started")

    def stop_worker(self, worker: Actor) -> None:
        """Ask a worker to stop."""
        self.ledger.note("stops", worker=worker.pid)
        self.workers.remove(worker)
        self._stopping.append(worker)
        worker.dismiss()

    def kill_workers(self) -> int:
        """Kill all workers for good. Return how many were not stopping."""
        count = len(self.workers)
        for worker in (*self.workers, *self._stopping):
            worker.dismiss()
            worker.signal_all(signal.SIGKILL)
            worker.retire(60)
        self.workers.clear()
        return count

    def _read_logs(self) -> None:
        lines = {line for log in [*self._logs.values()] for line in log.read_text().splitlines() if "suspects" in line}
        for line in lines - self._suspected:
            if "moved_to_suspects" in line:
                self.ledger.note("quarantine", line=line)
        self._suspected = lines

    # Senders

    def _connect(self) -> None:
        for app in self.site.apps:
            self._connections.enter_context(app)

    @cached_property
    def dashboard(self) -> Any:
        """The dashboard's WSGI application."""
        site = leveret.dashboard.site(self.app, history=self.folder / "history")
        self._connections.callback(lambda: vars(self).pop("dashboard").close())
        return site

    @contextmanager
    def disconnected(self) -> Iterator[None]:
        """Close all connections of senders and operators. Afterwards they know their jobs only by the ids."""
        with self._asking:
            self._connections.close()
            yield
            self._connect()
            for jobs in self.sends:
                for job in jobs:
                    job.handle = self.app.job(job.id)
                if "ignore_result" not in jobs[0].features:
                    self.watch(jobs)

    def watch(self, jobs: list[Sent]) -> None:
        """Wait on a thread."""
        threading.Thread(target=self._watch, args=[{job.id: job for job in jobs}], daemon=True).start()

    def _watch(self, left: dict[str, Sent]) -> None:
        while left and not self._over.is_set():
            try:
                for ended in self.app.as_completed([job.handle for job in left.values()]):
                    self.note_end(left.pop(ended.job.id).name, ended.state, ended.failure)
            except leveret.Closed:
                return
            except leveret.BrokerUnavailable:
                time.sleep(0.2)
            except leveret.NotFound as error:
                if len(left) == 1:
                    self.note_end(left.popitem()[1].name, "", error)
                while left:  # side by side, because each wait takes over a second to give up
                    self.watch([left.popitem()[1]])

    def watch_chain(self, name: str, result: Any) -> None:
        """Wait on a thread."""

        def wait() -> None:
            while not self._over.is_set():
                try:
                    result.get()
                except leveret.Closed, leveret.BrokerUnavailable:
                    time.sleep(0.2)
                    continue
                except Exception as error:  # noqa: BLE001 - a task's own, or the reason why it has not run
                    self.note_end(name, "", error)
                else:
                    self.note_end(name, "succeeded")
                return

        threading.Thread(target=wait, daemon=True).start()

    def _ask_all_day(self) -> None:
        chance = Random(0)
        ways = [name for name, way in WAYS.items() if way.in_motion and {*way.needs.split()} <= self.plan.has]
        while not self._over.wait(ASKS_EVERY):
            self._read_logs()
            with self._asking:
                jobs = [chance.choice(chance.choice(self.sends[-3:] + self.sends[:1]))] if self.sends else []
                for way in ways:
                    self.note_all(answers(self, way, jobs))

    # Rest

    def stand_still(self, *, last: bool = False) -> None:
        """Look until the answers are right, or nothing has run for long. Before the day's end, handlers are held."""
        for worker in self._stopping:
            worker.retire(300)
        if not last:
            (self.folder / HOLD).touch()
        with self._asking:
            self.note_all(self._look_patiently(last=last))
        (self.folder / HOLD).unlink(missing_ok=True)

    def patience(self) -> float:
        """Return the seconds without any run after which the answers must be right."""
        faults = {fault.name for fault in self.story().faults}
        # Without its sidecar, SQLite knows dead workers only by their leases. A restore removes it too.
        lacks_sidecar = any("sidecar lost" in name for name in faults)
        lacks_sidecar |= "sqlite" in self.plan.has and "backup restored" in faults
        healing = LEASE if lacks_sidecar else self.broker.heals_within
        return PATIENCE + 4 * self.slack + (healing if faults else 0)

    def _look_patiently(self, *, last: bool) -> list[Any]:
        ledger = self.folder / LEDGER
        size, since, pause = 0, 0.0, QUIET
        patience = self.patience()
        deadline = time.monotonic() + (0 if self.story().others["restless"] else RESTLESS + patience)
        while time.monotonic() < deadline or time.monotonic() < (deadline := self._last_planned_run() + RESTLESS):
            time.sleep(0.1)
            if size != (size := ledger.stat().st_size):
                since, pause = time.monotonic(), QUIET
            elif (quiet := time.monotonic() - since) > pause:
                alive = {child for worker in self.workers if (pid := worker.pid) for child in children_of(pid)}
                pause = min(quiet + 2, 1.6 * quiet + 0.3)
                if last and quiet < patience and self._is_busy(alive):
                    continue
                entries, breaches = self.look(last=last, alive=alive)
                if entries and (not breaches or quiet > patience):
                    return entries
        self.ledger.note("restless")
        return []

    def _last_planned_run(self) -> float:
        """Return when it began. One thread that is 50 ms away needs minutes for a day's payments."""
        return max((run.began for life in self.story().lives.values() for run in life.runs[: 1 + RETRIES]), default=0)

    def _is_busy(self, alive: set[int]) -> bool:
        return any(not run.how and run.process in alive for life in self.story().lives.values() for run in life.runs)
