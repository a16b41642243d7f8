"""How a job sends its children, waits for them, and reads their ends. `Children` describes it for users."""

from __future__ import annotations

import time
from contextlib import nullcontext
from functools import lru_cache
from itertools import count, islice
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._base.errors import JobDead, JobFailed, NotFound, ResultMismatch, StorageFailed, TimedOut
from leveret._base.job_ids import shown_id
from leveret._base.step_threads import to_store_thread_or_here
from leveret._jobs.job import Ended, Job
from leveret._jobs.outcomes import Outcomes
from leveret._jobs.result_chunks import ChunkReader, Row
from leveret._jobs.states import UNFINISHED
from leveret._jobs.step_values import codec_of, returned_by
from leveret._jobs.steps_format import ENDED, RESULT, STEP, WAIT, Step, read_step
from leveret._structs import Gate
from leveret._types.objects import MOST_CLASSES
from leveret._types.signature import is_hashable
from leveret._workflows.children.descendants import await_descendants, cancelled_children
from leveret._workflows.children.ends import each_child, read_copy, read_ends, read_few, write_copy
from leveret._workflows.children.limits import SharedLimit, inherited_headers, shared_limits
from leveret._workflows.replay.deadlines import earliest
from leveret._workflows.waiting import final, of_deadline
from leveret._workflows.waits import check_may_wait, deadline, due_time, timeout_of

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator
    from contextlib import AbstractContextManager

    from leveret._jobs.step_values import Codec
    from leveret._workflows.children.ends import End
    from leveret._workflows.run import Run
    from leveret._workflows.steps import Steps
    from leveret._workflows.waits import Timeout

__all__ = ["Group", "Later", "call", "start", "tracers"]

_FEW = 100
_LARGEST_COPY = 1 << 20
_MOST_COPIED = 32 << 20
"""The children of a group whose ends are copied, the bytes of a copy, and those of a job's copies. Each run reads other
ends from their own gate."""
_AFTER_REPLAY = 2000
"""Milliseconds after which a parent looks again for the end of a child that was replayed."""

tracers: list[Callable[[str, bool], AbstractContextManager[Callable[[Any], Any]]]] = []
"""What `leveret.otel` adds. It gets the step's name and whether there may be many children, and gives a function that
makes a `Sender` carry the trace."""


_reader_of = lru_cache(MOST_CLASSES)(ChunkReader)


def start(steps: Steps, name: str, jobs: Iterable[Any]) -> Group:
    """Do what `CurrentJob.start` describes."""
    return _group(steps, name, steps.replay.begin("start", name), jobs)


def _group(steps: Steps, name: str, stored: Step | None, jobs: Iterable[Any], timeout: int | None = None) -> Group:
    """Send the children unless their step is stored. A `call` has a `timeout`, in milliseconds."""
    is_new = stored is None
    if stored is None:
        try:
            with tracers[0](name, timeout is None) if tracers else nullcontext(None) as carrying:
                stored = _send(steps, name, jobs, carrying, 0 if timeout is None else now() + timeout)
        except BaseException:
            steps.journal.add_steps(-1)
            raise
        steps.run.advance()
    return Group(steps, name, stored, is_new=is_new)


def call(steps: Steps, name: str, job: Any, timeout: Timeout) -> Any:
    """Do what `CurrentJob.call` describes."""
    check_may_wait(steps, "wait for a child")
    stored = steps.replay.begin("start", name, for_result=True)
    if stored is not None and stored.kind == "step":  # earlier code has done the child's work itself
        spec = _spec_of_child(steps.run, name, job, None)
        return steps.journal.value("start", name, stored, codec_of(returned_by(spec.function) if spec.typed else Any))
    return _group(steps, name, stored, (job,), timeout_of(steps, "start", name, 1, timeout)).result(timeout)


def _send(steps: Steps, name: str, jobs: Iterable[Any], carrying: Callable[[Any], Any] | None, until: int) -> Step:
    if hasattr(jobs, "positional") or not hasattr(jobs, "__iter__"):
        why = f"it needs an iterable of task.args(…), not {type(jobs).__name__}; for one child write [task.args(…)]"
        raise steps.run.refusal("start", name, why, TypeError)
    client = getattr(steps.run.client, "__wrapped__", steps.run.client)  # an eager test engine wraps it
    sender = _core.ChildSender(client, steps.run.id, steps.run.gate, steps.run.since)
    children = 0
    last = spec = only = None
    shared: list[SharedLimit] = []
    for job in jobs:
        task = getattr(job, "sender", None)
        if task is None or task is not last or spec is None:
            last, spec = task, _spec_of_child(steps.run, name, job, carrying)
            shared = shared_limits(steps.run, spec)
        try:
            one = spec.prepared(job.positional, job.keywords)
            line = one.line()
        except (TypeError, ValueError) as error:
            error.add_note(f'It is child {children} of "{name}", counted from 0. No child was sent.')
            raise
        for limit in shared:
            limit.check(name, one)
        sender.add(spec.name, line, one.envelope)
        only = None if children else (one.envelope.queue, spec.name)
        children += 1
    if children == 0:
        return steps.journal.put(STEP + name, Step("start", **steps.around(name)))
    stored = Step("start", group=sender.group(), children=children, until=until, only=only, **steps.around(name))
    for copy in _take_copies(steps):
        sender.keep(*copy)
    steps.journal.version.store()
    steps.catch.protect(name, stored.group)
    key, value = STEP + name, msgspec.json.encode(stored)
    with steps.loop.postponing_timeouts():
        is_new = steps.journal.other_runs.before_write(key)
        status, detail = sender.finish(key, value)
    _check_opening(steps.run, name, status, detail)
    steps.journal.other_runs.after_write(key, value, None if status == "opened" else detail, is_new=is_new)
    return stored if status == "opened" else read_step(detail)


def _check_opening(run: Run, name: str, status: str, detail: bytes) -> None:
    if status == "cancelled":
        raise run.cancellation()
    if status == "id_taken":
        raise ValueError(
            f'cannot start the children "{name}" of "{run.job.task}": the id "{shown_id(detail.decode())}" belongs '
            "to an unfinished job, or to two children; none was sent; choose another id, or wait for that job"
        )
    if status == "incomplete":
        raise StorageFailed(
            f'cannot start the children "{name}" of "{run.job.task}": the store has dropped the first ones, which it '
            "keeps for a day; none was sent; make the iterable faster"
        )


def _take_copies(steps: Steps) -> Iterable[tuple[str, bytes]]:
    copies, steps.journal.copies = steps.journal.copies, {}
    return copies.items()


def _spec_of_child(run: Run, name: str, job: Any, carrying: Callable[[Any], Any] | None) -> Any:
    """Return the `Spec` with which a child is sent. Raises TypeError or ValueError if it cannot be a child."""
    task = getattr(job, "sender", None)
    if task is None:
        why = f"each child must be task.args(…), not {type(job).__name__}"
        raise run.refusal("start", name, why, TypeError)
    if inherited := inherited_headers(run, task._spec):  # noqa: SLF001 - as below
        task = task.options(headers=inherited)
    spec = (task if carrying is None else carrying(task))._spec  # noqa: SLF001 - `spec_of` would close a circle of imports
    connection, settings = (spec.route or spec.find_route()).connection, spec.settings
    why = ""
    if settings.ordered:
        why = "is ordered"
    elif settings.once is not None and settings.once.claims:
        why = "has an idempotency key"
    elif settings.transaction is not None and settings.transaction.required:
        why = "has transaction="
    elif connection is not run.connection and connection.broker_url() != run.connection.broker_url():
        why = f"belongs to an app with another broker, {connection.url}"
    if why:
        raise run.refusal("start", name, f'a child cannot be a job that {why}, as "{spec.name}"; send it in a step')
    return spec


class Group:
    """The children of one `start`, in one run of their parent."""

    def __init__(self, steps: Steps, name: str, stored: Step, *, is_new: bool) -> None:
        """Create it for a stored step. `is_new`: this run has sent the children."""
        self.steps = steps
        self._run = steps.run
        self.name = name
        self.children = stored.children
        self._group = stored.group
        self._gate = _core.ends_gate(stored.group)
        self._is_new = is_new
        self._until, self._only = stored.until, stored.only
        self._few: list[End] | None = None
        """All ends, if they are at hand and final."""
        self._copy = b""
        """The same, if they are among the parent's entries."""
        self.waits = count(1)
        self._readers: dict[str, tuple[Any, ChunkReader]] = {}

    def ids(self) -> Iterator[str]:
        """Do what `Children.ids` describes."""
        children = each_child(self._run.client, self._group) if self.children else ()
        return (shown_id(child) for child, _ in children)

    def ends(self, timeout: Timeout, number: int = 0) -> Iterator[Ended[Any]]:
        """Do what `Children.ends` describes."""
        gate = self._wait(timeout, number)
        if gate.failed and not gate.sealed:
            self._run.client.seal_gate(self._gate)
        return self._ends()

    def _ends(self) -> Iterator[Ended[Any]]:
        with self.steps.recording_outage():
            yield from (self._ended(*each) for each in self._rows())

    def results(self, timeout: Timeout, number: int = 0) -> Iterator[Any]:
        """Do what `Children.results` describes."""
        gate = self._wait(timeout, number)
        if gate.failed:
            self._raise_first_failure(gate)
        return self._values()

    def result(self, timeout: Timeout) -> Any:
        """Return the result of the only child, and record how later runs get it without any of this."""
        value = next(self.results(timeout))
        if self._copy and self._few is not None and len(self._few) == 1 and not self.steps.journal.classes.found:
            reader = self._reader(self._few[0].task)[1]
            self.steps.journal.entries.calls[self.name] = reader.parser(self._copy, self._copy.index(b"\n") + 1)
        return value

    def as_step(self, codec: Codec, timeout: Timeout) -> Any:
        """Return the result of the only child to a step that has taken the place of its `call`."""
        results = self.results(timeout)
        if codec is codec_of(Any):
            return next(results)
        (end,) = self._few or read_ends(self._run.client, self._group, self.name)
        return self.steps.journal.value("step", self.name, read_step(end.row), codec)

    def _values(self) -> Iterator[Any]:
        try:
            with self.steps.recording_outage():
                yield from (outcomes.value(0, line, row) for outcomes, line, row in self._rows())
        except ResultMismatch as error:
            raise final(error) from None

    def _raise_first_failure(self, gate: Gate) -> None:
        for outcomes, line, row in self._rows(only_failed=True):
            failure = outcomes.failure(0, line, row)
            if isinstance(failure, JobDead) and not gate.sealed:
                # `dead replay --all` returns the parent together with the child. No gate opens for a second end.
                # RabbitMQ hides a queued job, but the store has the marker of its replay.
                child = self._run.client.look_up(outcomes.job_id(0, line), starts=False)
                if child.state in UNFINISHED or (child.state == "pending" and child.traced):
                    raise self._run.waiting(f'for a replayed child of "{self.name}"', now() + _AFTER_REPLAY)
                page, _ = self._run.client.read_entries(self._gate, [outcomes.job_id(0, line)])
                if not all(failed for _, _, failed, _ in page):
                    continue  # it has succeeded just now
            if not gate.sealed:
                self.steps.replay.caught.add(self._gate)
            raise final(failure)

    def _wait(self, timeout: Timeout, number: int) -> Gate:
        """Return the gate of the ends when all children have ended."""
        number = number or next(self.waits)
        check_may_wait(self.steps, "wait for children")
        self.steps.run.waits.add(f"{self.name}{WAIT}{number}")
        with self.steps.catch.waiting(f"{self.name}{WAIT}{number}", self._group):
            gate = self._gate_of_ends(timeout, number)
            if gate.failed and self.steps.catch.is_on:
                await_descendants(self._run, dict(cancelled_children(self._run.client, gate)))
            return gate

    def _gate_of_ends(self, timeout: Timeout, number: int) -> Gate:
        steps = self.steps
        limit = timeout_of(steps, "start", self.name, number, timeout)
        if self.children == 0:
            return self._final([])
        if self._is_new and self._until:  # a `call`: if its child has ended, the job leaves the gate immediately
            self._park_in_time(number, limit)
        key, ended = f"{RESULT}{number} {self.name}", f"{ENDED}{number} {self.name}"
        if copy := steps.journal.read(key):
            self._copy = copy
            return self._unless_cancelled(self._final(read_copy(copy)))
        if steps.journal.read(ended) is not None:
            raise self._timed_out()
        few = read_few(steps.run.client, self._group, self.children, self._only) if self.children <= _FEW else None
        gate = self._read_gate() if few is None or any(end.failed for end in few) else self._final(few)
        if gate.entries < self.children:
            self._park_in_time(number, limit)
            steps.journal.put(ended, Step(timed_out=True))
            self._unless_cancelled(gate)
            raise self._timed_out()
        self._unless_cancelled(gate)
        if not self._until and steps.loop.blocks(f"{self.name}{WAIT}{number}"):
            deadline(steps, "start", self.name, number, limit)  # so that no later run times out past these children
        if few is not None and gate.sealed and gate.failed == sum(end.failed for end in few):
            self._few = few
            self._store_copy(key, few)
        return gate

    def _timed_out(self) -> Exception:
        job = self._run.job
        remedy = f"they go on; see why with `leveret jobs why {job.id}`, or give new jobs a longer timeout"
        error = final(TimedOut(f'the children "{self.name}" of "{job.task}" have not all ended in time; {remedy}'))
        return of_deadline(error, block.name) if (block := earliest()) and block.has_passed else error

    def _final(self, ends: list[End]) -> Gate:
        """Use ends that cannot change any more, and return a gate that has them."""
        self._few = ends
        failed = sum(end.failed for end in ends)
        return Gate(self._gate, self._run.id, self._run.gate, len(ends), failed, sealed=True, children=len(ends))

    def _read_gate(self) -> Gate:
        found = self._run.client.read_gates(names=[self._gate])
        if not found and self._is_new:  # a failover has lost their step too, so the next run sends them again
            raise self._run.waiting(f'to send its children "{self.name}" again', now())
        if not found:
            why = "the store has lost them; send a new job"
            raise final(NotFound(f'cannot wait for the children "{self.name}": {why}'))
        return found[0]

    def _unless_cancelled(self, gate: Gate) -> Gate:
        if gate.failed and self._run.job.cancelled:  # its cancelled children are no failures to act on
            raise self._run.cancellation()
        return gate

    def _park_in_time(self, number: int, timeout: int) -> None:
        """Raise `Waiting`, unless the deadline of this wait has passed."""
        steps, name = self.steps, self.name
        until = self._until if number == 1 and self._until else deadline(steps, "start", name, number, timeout)
        if now() < (due := due_time(until)):
            raise steps.run.waiting(f'for its children "{name}"', due, self._gate, self.children)

    def _store_copy(self, key: str, ends: list[End]) -> None:
        if any("\n" in end.task for end in ends):
            return
        copy, totals = write_copy(ends), self.steps.journal.entries.totals
        if len(copy) <= _LARGEST_COPY and totals[RESULT] + len(copy) <= _MOST_COPIED:
            for earlier in _take_copies(self.steps):
                self.steps.journal.write(*earlier)
            self.steps.journal.copies = {key: copy}  # the next start stores it, or later runs read this group again
            totals[RESULT] += len(copy)
            self._copy = copy

    def _reader(self, task: str) -> tuple[Any, ChunkReader]:
        """Return the type of a task's results, and their reader."""
        if task not in self._readers:
            returns = self._run.spec.returns_of(task)
            self._readers[task] = returns, _reader_of(returns) if is_hashable(returns) else ChunkReader(returns)
        return self._readers[task]

    def _rows(self, *, only_failed: bool = False) -> Iterator[tuple[Outcomes, int, Row[Any]]]:
        """Yield the `Outcomes`, the line and the outcome of each child."""
        connection = self._run.connection
        client = connection.client()
        outcomes = None
        for id_, queue, task, failed, text in (
            read_ends(client, self._group, self.name) if self._few is None else self._few
        ):
            if only_failed and not failed:
                continue
            root, _, number = id_.rpartition("/")
            line, (returns, reader) = int(number), self._reader(task)
            if outcomes is None or outcomes.messages[0][0] != root:
                outcomes = Outcomes(connection, client, task, queue, returns, [(root, line)], wanted=True, stored=True)
            rows: dict[int, Row[Any]] = {}
            with self.steps.journal.classes.reading(self.name) if b'"value_type"' in text else nullcontext():
                reader.read(text, line, rows)
            if not failed and text.count(b"{") > 1:  # its result has an object
                codec_of(returns).name_dropped(read_step(text), rows[line].result)
            yield outcomes, line, rows[line]

    @staticmethod
    def _ended(outcomes: Outcomes, line: int, row: Row[Any]) -> Ended[Any]:
        job: Job[Any] = Job(outcomes, 0, line)
        state: Any = row.state
        try:
            return Ended(job, state, outcomes.value(0, line, row), None)
        except (JobFailed, ResultMismatch) as error:
            return Ended(job, state, None, error.with_traceback(None))


class Later:
    """What `ends_async` and `results_async` return: it can be awaited, and iterated."""

    def __init__(self, group: Group, wait: Callable[[Timeout, int], Iterator[Any]], timeout: Any) -> None:
        self._group = group
        self._wait = wait
        self._timeout = timeout

    async def __aiter__(self) -> AsyncIterator[Any]:
        """Wait for the children, and yield their values."""
        values = await self._values(iter)
        while some := await to_store_thread_or_here(_take, values):
            for value in some:
                yield value

    async def _values(self, read: Callable[[Iterator[Any]], Any]) -> Any:
        group, number = self._group, next(self._group.waits)
        group.steps.run.waits.add(name := f"{group.name}{WAIT}{number}")
        return await group.steps.awaiting("results", lambda *_: read(self._wait(self._timeout, number)), name)

    def __await__(self) -> Generator[Any, None, list[Any]]:
        """Wait for the children, and return their values."""
        return self._values(list).__await__()


def _take(values: Iterator[Any]) -> list[Any]:
    """Return the next values. They are few if reading takes long, because they may be large."""
    taken: list[Any] = []
    until = time.monotonic() + 0.02
    for value in islice(values, 32):
        taken.append(value)
        if time.monotonic() > until:
            break
    return taken
