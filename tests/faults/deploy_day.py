"""A day on which a second release of the application is rolled out, and perhaps rolled back."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

import leveret
from leveret.cli import _unread_check
from support.processes import LEVERET

from faults.actions import selection
from faults.cast import environment
from faults.changes import NEW, OLD
from faults.deploy_rules import DEAD, TAKEOVER, left_behind, refusal
from faults.lives import MISFIT
from faults.plan import QUEUES, RETRIES, Job
from faults.real_day import RESTLESS, RealDay
from faults.releases import RELEASES, arguments, declare

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from faults.brokers import FaultyBroker
    from faults.cast import Actor
    from faults.changes import Deployment, Move
    from faults.ledger import Entry
    from faults.plan import Plan
    from faults.rules import Breach

NEED_REST = {"look", "clear up"}
"""Actions that such a day lacks: schedules and returned jobs move until its end."""
_WARNING = re.compile(r"^.*\b(job_returned|newer_version|queue_not_read|field_dropped)\b.*$", re.MULTILINE)


class DeployDay(RealDay):
    """The planned day goes on, and the tasks that change get jobs before and after each move of the rollout."""

    worker_options = ()

    def __init__(self, plan: Plan, folder: Path, broker: FaultyBroker, slack: float, deployment: Deployment) -> None:
        """Prepare it, with a broker that runs."""
        steps = [step for step in plan.steps if step.action not in NEED_REST]
        super().__init__(replace(plan, steps=steps), folder, broker, slack)
        (folder / RELEASES).write_text(json.dumps(deployment.tasks))
        self.ledger.note("releases", tasks=deployment.tasks)
        self._deployment = deployment
        self._chance = Random(deployment.seed)
        self._of_senders = self._of_new_workers = OLD
        self._releases: dict[Actor, int] = {}
        self._warnings: set[str] = set()
        self._tasks: dict[tuple[int, int], Any] = {}
        for number, codes in enumerate(deployment.tasks):
            for release in (OLD, NEW):
                if codes[release].name:
                    self._tasks[number, release] = declare(self.site, codes[release], release)
                    del self.app.tasks[codes[release].name]  # this process is the senders of both releases
        own = sorted({code.queue for codes in deployment.tasks for code in codes if code.name} - {*QUEUES})
        self.queues += own
        self._paused = [queue for queue in own if self._chance.random() < 0.3]
        self.later(0, self._begin)
        for move in deployment.moves:
            self.later(move.time, partial(self._move, move))

    def patience(self) -> float:
        """Add the time after which a returned job comes back."""
        return super().patience() + (33 if "rabbitmq" in self.plan.has else 16)

    # Senders

    def _send_to_each_task(self, *, may_delay: bool = True) -> None:
        for number, release in self._tasks:
            if release == self._of_senders:
                self.send(self._plan_jobs(number, may_delay=may_delay))

    def _plan_jobs(self, number: int, *, may_delay: bool) -> list[Job]:
        chance, codes = self._chance, self._deployment.tasks[number]
        code, name = codes[self._of_senders], f"task{number}-{next(self._numbers)}"
        has = {
            "send_many": chance.random() < 0.5 and not code.unique,
            "order": code.ordered,
            "strict": code.strict,
            "limit": any(each.is_limited for each in codes),
            "receive": code.is_workflow,
            MISFIT: any(refusal(code, each) == DEAD for each in codes),
        }
        options = {"task": number, "release": self._of_senders, "queue": code.queue, "max_retries": code.retries}
        options |= {"delay": chance.uniform(1, 10)} if chance.random() < 0.35 and may_delay and not code.strict else {}
        if chance.random() < 0.2 and not (code.ordered or code.strict):
            options["priority"] = chance.choice(("high", "low"))
        return [
            Job(
                f"{name}-{place}",
                [feature for feature in has if has[feature]],
                options | {"key": chance.randrange(8 if code.unique else 2)},
                seconds=chance.choice((0, 0.02, 0.1)),
                fails=chance.choice((0, 0, 0, 0, 1, 2, RETRIES + 1)),
            )
            for place in range(3)
        ]

    def _sender(self, job: Job) -> Any:
        if "task" not in job.options:
            return super()._sender(job)
        options = {name: job.options[name] for name in job.options.keys() & {"delay", "priority"}}
        return self._tasks[job.options["task"], job.options["release"]].options(**options)

    def _arguments(self, job: Job, **changes: Any) -> tuple[Any, ...]:
        if "task" not in job.options:
            return super()._arguments(job, **changes)
        code = self._deployment.tasks[job.options["task"]][job.options["release"]]
        return tuple(arguments(code, job.name, asdict(job)).values())

    def note_end(self, name: str, state: str, error: object = None) -> None:
        """Also note why a job is dead."""
        if isinstance(error, leveret.JobDead):
            self.ledger.note("died", name, reason=error.reason)
        super().note_end(name, state, error)

    # Workers

    def programs(self, release: int | None = None) -> list[str]:
        """Return those of a release, by default of the one that is being rolled out."""
        return [
            f"faults.releases:release{self._of_new_workers if release is None else release}",
            *super().programs()[1:],
        ]

    def start_worker(self, url: str = "") -> Actor:
        """Start one with the release that is being rolled out."""
        worker = super().start_worker(url)
        self._releases[worker] = self._of_new_workers
        return worker

    def _note_warnings(self) -> None:
        found = {each[0]: each[1] for log in self._logs.values() for each in _WARNING.finditer(log.read_text())}
        if NEW not in self._releases.values():  # so no worker can know the queues of the new senders
            found[_unread_check.status(self.url, [])[1]] = "queue_not_read"
        for line in found.keys() - self._warnings:
            self.ledger.note("warned", event=found[line], line=line)
        self._warnings |= found.keys()

    # The rollout

    def _begin(self) -> None:
        """Pause some queues, so that their jobs wait through the whole rollout."""
        self._send_to_each_task()
        for queue in self._paused:
            self.app.pause(queue)

    def _check(self, release: int) -> None:
        if "sql" not in self.plan.has:
            return
        since, command = time.monotonic(), [LEVERET, "check", *self.programs(release), "--waiting", "--json"]
        done = subprocess.run(
            [*command, "--url", self.url], stdout=subprocess.PIPE, cwd=self.folder, env=environment(), check=False
        )
        problems = Counter[str]()
        for problem in json.loads(done.stdout)["problems"]:
            problems[problem["task"]] += problem["jobs"]
        self.ledger.note("checked", release=release, since=since, code=done.returncode, problems=problems)

    def _replace_senders(self, release: int) -> None:
        self._of_senders = release
        self.ledger.note("moved", who="senders", release=release)

    def _others(self, release: int) -> list[Actor]:
        return [worker for worker in self.workers if self._releases[worker] != release]

    def _replace_worker(self, release: int) -> None:
        """Stop a worker of the other release, before or after its successor starts."""
        self._of_new_workers = release
        for worker in self._others(release)[:1]:
            if stops_first := self._chance.random() < 0.5:
                self.stop_worker(worker)
                self._send_to_each_task()
            self.await_worker(self.start_worker())
            self.ledger.note("moved", who="a worker", release=release)
            if not stops_first:
                self._send_to_each_task()
                self.stop_worker(worker)

    MOVES = {"check": _check, "senders": _replace_senders, "a worker": _replace_worker}  # noqa: RUF012 - constant

    def _move(self, move: Move) -> None:
        self._send_to_each_task()
        self.MOVES[move.what](self, move.release)

    def end(self) -> None:
        """Finish the rollout, and see what its release leaves behind. Then let the other release run that."""
        release = self._of_senders
        while self._others(release):  # operators have added workers
            self._replace_worker(release)
        for worker in self._stopping:
            worker.retire(300)
        for queue in self._paused:
            self.app.resume(queue)
        self.ledger.note("deployed", release=release)
        self._send_to_each_task(may_delay=False)
        self.tell(job for job in self.jobs if "receive" in job.features)
        with self._asking:
            self._settle()
        for schedule in self.app.schedules.list():
            with suppress(leveret.NotFound):
                self.app.schedules.pause(schedule.name)
        self._start_rescuer(1 - release)
        super().end()
        self._note_warnings()

    def _settle(self) -> None:
        """Wait until nothing is left behind, or nothing has run for long."""
        began = time.monotonic()
        if any(code.every for codes in self._deployment.tasks for code in codes):
            self.wait(TAKEOVER + self.slack + 2)  # a schedule that should have ended gets the time to show itself
        while True:
            self._note_warnings()
            story = self.story()
            last = max([began, *(each.time for each in story.entries if each.what in {"left", "fault"})])
            if not left_behind(story) or time.monotonic() > min(last, began + RESTLESS) + self.patience():
                break
            self.wait(1)
        self.ledger.note("settled")

    def _start_rescuer(self, release: int) -> None:
        """Follow the warnings' advice. The other rules then show that no job was lost while it could not run."""
        codes = [code for both in self._deployment.tasks if both[release].name for code in both if code.name]
        queues = {f"--queue={code.queue}" for code in codes} | {f"--ordered={c.queue}" for c in codes if c.ordered}
        for worker in self.workers[1:]:  # a returned job finds the right worker by chance
            self.stop_worker(worker)
        self._of_new_workers, self.worker_options = release, ("--no-schedules", *sorted(queues))
        self.await_worker(self.start_worker())

    def look(self, *, last: bool, alive: Iterable[int] = ()) -> tuple[list[Entry], list[Breach]]:
        """First drop the dead jobs of schedules, which the ledger cannot count."""
        for queue in {code.queue for codes in self._deployment.tasks for code in codes if code.every}:
            with suppress(leveret.NotFound):
                dead = self.app.jobs(state="dead", queue=queue)
                if ticks := {job.id: job for job in dead if job.kwargs.get("name") == "tick"}:
                    selection(self, ticks).drop()
        return super().look(last=last, alive=alive)
