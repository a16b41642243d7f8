"""Finds the unfinished jobs of a broker that new code would refuse or leave behind. It only reads."""

from __future__ import annotations

import shlex
from collections import Counter
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.argument_check import ArgumentCheck
from leveret._admin.jobs.lookup import has_place
from leveret._admin.jobs.stored import job_of, messages
from leveret._admin.jobs.versions import highest_versions, versions_at
from leveret._admin.queues.listing import known_queues
from leveret._admin.queues.notes import DECLARED, notes_of
from leveret._admin.queues.workers import workers
from leveret._admin.wording import counted
from leveret._base.clock import now
from leveret._base.errors import Unsupported
from leveret._base.job_ids import shown_id
from leveret._base.queue_names import ALL_ORDERED, STRICT, as_reported, is_notice, is_ordered, main_queue
from leveret._jobs.states import FINISHED
from leveret._options.limits import gates_of
from leveret._tasks.registry import AnyApp, ordered_queues
from leveret._tasks.schedule import application_of
from leveret._tasks.spec import spec_of
from leveret._types.arguments import JobLine, arguments, parameters_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from leveret._core import Client

_PAGE = 1000
"""Messages of one question to the broker, and jobs of one."""
_STATES = ("parked", "scheduled", "queued", "running")
"""In the order in which jobs move, so that one that becomes due during the check is not missed."""
_FOREIGN = "without a task, from other programs"
_NATIVE = "of C++ tasks"
_NO_KEY = "for which the function of the ordering key has failed"


class Problem(NamedTuple):
    """Jobs of one task and queue that cannot run for the same reason."""

    reason: str
    task: str
    queue: str
    jobs: int
    example: str
    """The id of one of them."""
    what: str
    """The cause for that job, and the remedy."""


class Report(NamedTuple):
    """The result of a check."""

    jobs: int
    problems: list[Problem]
    """Those with the most jobs come first."""
    unseen: list[str]
    """What was not checked."""


class _Line(JobLine):
    task: str = ""
    id: str | None = None
    expires_at: int | None = None
    foreign_object: Any = None


class _Job(NamedTuple):
    id: str
    message: str
    text: bytes
    line: _Line
    gate: str
    headers: dict[str, str]


class _Fault(NamedTuple):
    reason: str
    what: str
    detail: str = ""
    """Faults of one reason that differ in it are counted apart."""


_read_line = msgspec.json.Decoder(_Line).decode


class DeploymentCheck:
    """One check of a broker's jobs against new code."""

    def __init__(
        self, client: Client, apps: Sequence[AnyApp], plugins: Mapping[str, str], named: Sequence[str]
    ) -> None:
        """Create it. Raises Unsupported if the broker shows no unfinished jobs.

        Args:
            client: The connection.
            apps: The new code.
            plugins: The queues of its C++ tasks, by task.
            named: Only these queues are checked, and workers will read them. All queues if it is empty.
        """
        if not client.abilities().keeps_gates:
            raise Unsupported(
                f"cannot check the waiting jobs at {client.where()}: RabbitMQ does not show them; with a SQL store "
                "(?results=sqlite:///PATH or ?results=postgresql://…), scheduled and parked jobs can be checked"
            )
        specs = {name: spec_of(task) for app in apps for name, task in app.load().items()}
        self._client, self._named = client, named
        self._queues = {**{name: spec.settings.queue for name, spec in specs.items()}, **plugins}
        self._parameters = {
            name: parameters_of(spec.function, name, typed=spec.typed)
            for name, spec in specs.items()
            if not spec.native
        }
        self._arguments = {name: ArgumentCheck(parameters) for name, parameters in self._parameters.items()}
        self._lowered = {
            task: specs[task].policy.version
            for task, highest in highest_versions(client).items()
            if task in self._arguments and specs[task].policy.version < highest
        }
        """The versions of the tasks that have had a higher one. Each of their jobs takes a question to the store."""
        self._read = {*named, *self._queues.values(), *(queue + ALL_ORDERED for queue in ordered_queues(*apps))}
        self._declared, of_others = self._declared_queues(application_of(apps[0]))
        # The new workers take these over: see src/worker/intake/former_queues.hpp.
        self._read |= {*self._declared.keys() - of_others, *self._queues_given_to_workers()}
        self._specs = specs
        self._seen: set[str] = set()  # a job that moves on is found again
        self._unchecked = Counter[str]()
        self._problems: dict[tuple[str, ...], Problem] = {}

    def _declared_queues(self, application: str) -> tuple[dict[str, set[str]], set[str]]:
        """Return the queues that its workers have declared, with their tasks, and those of other applications."""
        own, of_others = dict[str, set[str]](), set[str]()
        for name, value, _ in self._client.facts(0)[2]:
            if name.startswith(DECLARED) and value is not None:
                _, queue, owner = name.split("/", 2)
                if owner != application:
                    of_others.add(queue)
                elif tasks := self._queues.keys() & msgspec.json.decode(value, type=set[str]):
                    own[queue] = tasks
        return own, of_others

    def _queues_given_to_workers(self) -> set[str]:
        """Return the queues that running workers read because of their options, and so will read with any code."""
        return {
            as_reported(queue)
            for worker in workers(self._client)
            for queue in worker.queues
            if main_queue(queue) not in {*worker.task_queues, *map(main_queue, worker.written.get("former_queues", ()))}
        }

    def run(self, progress: Callable[[int, int | None], None]) -> Report:
        """Check the jobs. `progress` gets how many were read, and how many there are."""
        client, shows_all = self._client, self._client.abilities().shows_waiting_jobs
        likely = set[str]() if shows_all else {*map(main_queue, [*self._read, *notes_of(client).existing()])}
        queues = [each for each in known_queues(client, self._named, likely=sorted(likely)) if not is_notice(each.name)]
        total = sum(each.waiting + each.scheduled + (each.parked or 0) + (each.running_jobs or 0) for each in queues)
        for queue in queues:
            jobs = self._jobs(queue.name)
            while page := list(islice(jobs, _PAGE)):
                self._check(queue.name, page)
                progress(len(self._seen), max(total, len(self._seen)) if shows_all else None)
        progress(len(self._seen), len(self._seen))
        unseen = ["changed steps of workflows, which show only when a job runs"]
        unseen += [f"the arguments of {counted(count, 'job')} {kind}" for kind, count in self._unchecked.items()]
        if not shows_all:
            left = max(total - len(self._seen), 0)
            unseen.append(
                f"jobs that are still in RabbitMQ, which does not show them: about {counted(left, 'message')}"
            )
        return Report(len(self._seen), sorted(self._problems.values(), key=lambda each: -each.jobs), unseen)

    def _jobs(self, queue: str) -> Iterator[_Job]:
        for state in _STATES:
            for message in messages(self._client, queue, state, page=_PAGE, in_store=True):
                for number, text in enumerate(message.data.split(b"\n"), 1):
                    if not text.strip():
                        continue
                    try:
                        line = _read_line(text)
                    except msgspec.DecodeError, RecursionError, UnicodeError:
                        line = _Line()  # `_fault` asks the core what it is
                    id_ = (line.task and line.id) or f"{message.id}/{number}"
                    if id_ not in self._seen:
                        self._seen.add(id_)
                        yield _Job(id_, message.id, text, line, message.blocker or message.gate, message.headers)

    def _check(self, queue: str, jobs: list[_Job]) -> None:
        unread, too_new, time = self._unread(queue), self._too_new(jobs), now()
        jobs = [job for job in jobs if job.line.expires_at is None or time < job.line.expires_at]
        moved = self._moved(queue)
        found = [
            (job, fault)
            for job in jobs
            if (
                fault := self._fault(job)
                or too_new.get(job.id)
                or unread
                or moved.get(job.line.task)
                or self._other_key(queue, job)
                or self._rate(job)
            )
        ]
        # A message still has the lines of jobs that were cancelled, or that its worker has finished.
        ids = [job.id for job, _ in found if has_place(job.id)]
        states = self._client.job_states(ids, list({job.message for job, _ in found})) if ids else []
        finished = {id_ for id_, state in zip(ids, states, strict=True) if state in FINISHED}
        main = main_queue(queue)
        for job, (reason, what, detail) in found:
            if job.id not in finished:
                key = reason, job.line.task, main, detail
                known = self._problems.get(key) or Problem(reason, job.line.task, main, 0, shown_id(job.id), what)
                self._problems[key] = known._replace(jobs=known.jobs + 1)

    def _fault(self, job: _Job) -> _Fault | None:
        task = job.line.task
        if not task and (refusal := _core.check_line(job.text)):
            return _Fault("malformed", f"{refusal[1]}; correct the program that sends them")
        if not task or job.line.foreign_object is True:
            self._unchecked[_FOREIGN] += 1
        elif task not in self._queues:
            return _Fault("unknown_task", "the new code has no such task; keep it until these jobs have finished")
        elif task not in self._arguments:
            self._unchecked[_NATIVE] += 1
        else:
            for argument, why in self._arguments[task].faults(job.line):
                return _Fault(
                    "bad_arguments", f"{why}; accept the old arguments until these jobs have finished", argument
                )
        return None

    def _unread(self, queue: str) -> _Fault | None:
        if as_reported(queue) in self._read:
            return None
        option, jobs = ("--ordered", "ordered jobs") if is_ordered(queue) else ("--queue", "jobs")
        what = f"no worker would read the {jobs} of this queue; start one with {option} {main_queue(queue)}"
        return _Fault("queue_not_read", what, option)

    def _moved(self, queue: str) -> dict[str, _Fault]:
        """Return a fault for each ordered task whose new jobs would overtake those in this queue."""
        what = "new jobs would overtake them, because the task has another queue or kind of order; let them finish"
        if (kind := "strict" if STRICT in queue else is_ordered(queue)) is False:
            return {}
        return {
            task: _Fault("order_not_kept", what)
            for task, spec in self._specs.items()
            if spec.settings.ordered and (spec.settings.ordered != kind or self._has_left(task, main_queue(queue)))
        }

    def _has_left(self, task: str, queue: str) -> bool:
        """Tell whether a task may have had this queue. If workers have declared only others, a sender has chosen it."""
        declared = {main_queue(name) for name, tasks in self._declared.items() if task in tasks}
        return self._queues[task] != queue and (queue in declared or self._queues[task] not in declared)

    def _other_key(self, queue: str, job: _Job) -> _Fault | None:
        """Return a fault if a new job with the same arguments would not wait behind this one."""
        spec = self._specs.get(job.line.task)
        turn = _core.turn_of(job.headers) if STRICT in queue else ""
        if spec is None or not spec.settings.ordered or spec.settings.key is None or not (turn or is_ordered(queue)):
            return None
        try:
            key = spec.settings.key(*arguments(job.line, self._parameters.get(job.line.task, ())))
        except Exception:  # noqa: BLE001 - the application's function may need objects that were sent as plain JSON
            self._unchecked[_NO_KEY] += 1
            return None
        if turn:
            is_same = _core.key_of_gate(turn) == _core.limit_key(msgspec.json.encode(key).decode(), "")
        else:
            is_same = queue == _core.ordered_queue(main_queue(queue), key)
        what = "new jobs would overtake them, because the task gives their arguments another key; let them finish"
        return None if is_same else _Fault("order_not_kept", what, "key")

    def _rate(self, job: _Job) -> _Fault | None:
        """Return a fault if the job waits for a rate that its task no longer has."""
        if _core.kind_of_gate(job.gate) is not _core.GateKind.LIMIT or job.line.task not in self._arguments:
            return None
        limit = _core.read_limit_name(job.gate)
        declared = (gates_of(each, job.line.task) for each in self._specs[job.line.task].policy.limits)
        if _core.limit_of_gate(job.gate) in declared:
            return None
        what = (
            "they would go on waiting for a rate that the task no longer has; after the deployment, run leveret limits "
            f"release --name {shlex.quote(limit.name)}"
        )
        return _Fault("former_rate", what, limit.name) if limit.per_ms else None

    def _too_new(self, jobs: list[_Job]) -> dict[str, _Fault]:
        gates = {job_of(job.text, job.id, "", "").steps_gate: job for job in jobs if job.line.task in self._lowered}
        found: dict[str, _Fault] = {}
        for gate, version in versions_at(self._client, list(gates)).items():
            if version > (declared := self._lowered[gates[gate].line.task]):
                what = f"they have begun with version {version}, and the task has {declared}; declare version={version}"
                found[gates[gate].id] = _Fault("newer_version", what, str(version))
        return found
