"""The rule of final failures: once a job has gone on from the failure of a call, later runs get that failure too.

A call *depends on* each earlier failure of its run, except those next to which it runs as an older sibling, unless
their task has caught them and returned. Before it begins, these failures are stored. One kind is taken back: that with
which the run then ends, if only `step` calls have depended on it. A failure on which nothing depends is never stored,
so the next run tries again.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from concurrent import futures
from enum import IntEnum
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._base.blocking import new_lock
from leveret._base.errors import BrokerUnavailable, JobFailed, SoftTimeLimit, TimedOut
from leveret._jobs.steps_format import AFTER_TIMEOUTS, FAILED
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import StoredError, lost_class, read_entry, with_error
from leveret._workflows.replay.calls import NO_TIME, is_older_sibling, is_within, tick
from leveret._workflows.run import Mistake, Run
from leveret._workflows.waiting import deadline_of, leaves

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.replay.calls import Branch, Call
    from leveret._workflows.replay.catching import Catch

__all__ = ["Failures"]


class _Hold(IntEnum):
    """What has depended on a failure."""

    NOTHING = 0
    STEPS = 1
    MORE = 2
    """An undo, a start or a wait."""


def _hold_of(call: Call) -> _Hold:
    return _Hold.STEPS if call.method == "step" else _Hold.MORE


class _Failure:
    """The exception of a call."""

    def __init__(self, call: Call, error: BaseException, lasted: float, *, was_last: bool) -> None:
        self.call = call
        self.error = error
        self.tick = tick()
        self.had_no_time = time.monotonic() - call.began_at < NO_TIME
        self._tasks = [task for each in call.branch if (task := each.task and each.task())]
        self.is_cancelled = isinstance(error, asyncio.CancelledError)
        # Of nested timeouts that end together, the outermost raises.
        self.timer = next((each for each in reversed(call.timers) if each.has_fired and self.is_cancelled), None)
        self.facts = StoredError(
            at=time.time_ns() // 1000,
            cancelled_after=lasted if self.is_cancelled else 0,
            timeout=0 if self.timer is None else call.timers.index(self.timer) + 1,
            is_found=call.has_found(error),
            was_last=was_last,
        )
        self.hold = _Hold.NOTHING
        """In this run."""
        self.stored, self.may_be_stored, self.lost_class = _Hold.NOTHING, False, ""
        if call.earlier is not None:
            self.repeat(call.earlier)

    def repeat(self, earlier: StoredError) -> None:
        """Record that an earlier run has stored this failure."""
        self.facts = self.call.earlier = earlier
        self.stored, self.may_be_stored = _Hold.MORE if earlier.is_final else _Hold.STEPS, True
        self.lost_class = "" if self.is_cancelled else lost_class(self.error, earlier)

    @property
    def came_too_late(self) -> bool:
        """Whether it is a timer that has cancelled nothing. `asyncio.wait` leaves that to its caller."""
        scope = self.timer and self.timer.owner and self.timer.scope
        return bool(scope and not scope.ended)

    @property
    def may_be_anywhere(self) -> bool:
        """Whether it is a cancellation without a branch. A task that is older than the hooks of its loop has none."""
        return self.is_cancelled and not self.call.branch

    def is_raised_as(self, error: BaseException) -> bool:
        """Return whether an exception is this very failure. A timeout gives a cancellation another type."""
        if error is self.error or not self.is_cancelled:
            return error is self.error
        if (cancellation := _cancellation_in(error)) is None:
            return False
        return cancellation is self.error or (self.timer is not None and self.timer.has_raised(_timeout_in(error)))

    @property
    def is_caught(self) -> bool:
        """Whether a task that it has reached has returned. `exception()` would keep asyncio from logging a lost one."""
        return any(each.done() and not (each.cancelled() or each.get_stack(limit=1)) for each in self._tasks)

    @property
    def is_final(self) -> bool:
        """Whether no retry may change it, if the run ends with it."""
        if self.call.earlier is None or self.stored is _Hold.MORE:
            return self.stored is _Hold.MORE
        # An earlier run has gone on. This one has not caught it as that did, for example because its class is gone.
        return self.hold is _Hold.NOTHING or bool(self.lost_class)


class _Cut(_Failure):
    """A timeout that was seen only as the cancellation of a task."""

    raised: list[BaseException] | None = None
    """What the handler was handling at its first call after the cancellation was over."""
    overtaken = ""
    """The name of a call whose result it may have kept from the handler."""

    def is_raised_as(self, error: BaseException) -> bool:
        return isinstance(error, TimeoutError) and (self.raised is None or any(error is each for each in self.raised))

    def has_ended(self, other: _Failure) -> bool:
        """Return whether it has cancelled a call."""
        is_during = other.is_cancelled and other.call.began < self.tick < other.tick
        return is_during and is_within(other.call.branch, self.call.branch)


class Failures:
    """The failures of one run. Thread-safe. Only `check_timeouts`, `store_due`, `store` and `judge` block."""

    def __init__(self, run: Run, journal: Journal, catch: Catch) -> None:
        self.undone_at = 0
        """The tick of the last undo, or of the last failure that an earlier run has answered with one."""
        self._run = run
        self._journal = journal
        self._catch = catch
        self._began = time.monotonic()
        self._lock = new_lock()
        self._writing = new_lock()
        self._by_name: dict[str, _Failure] = {}
        self._repeats = Counter[str]()
        """How often each name was used again."""
        self._held: tuple[set[_Failure], set[_Failure]] = set(), set()
        """By their `hold`, those that are not final yet."""
        self._tried_again: set[str] = set()
        """The names whose stored failures are still to be taken back."""
        self._outage: tuple[str, BaseException] | None = None
        self._undone: list[BaseException] = []
        """The exceptions that the handler was handling when it began an undo."""

    @property
    def are_settled(self) -> bool:
        """Whether no call would change or raise a failure of this run."""
        return not (any(self._held) or self._outage or self._tried_again)

    @lazy_property
    def _earlier(self) -> set[str]:
        return set(self._journal.entries.failed)

    @lazy_property
    def unmet(self) -> set[str]:
        """The names with a failure of an earlier run that this run has not raised yet."""
        return set(self._earlier)

    def cancelled_since(self, at: int) -> set[str]:
        """Return the names of the calls that were cancelled after a tick, unless an earlier run has stored that too."""
        failures = self._by_name.copy().items()
        return {name for name, each in failures if each.is_cancelled and each.tick > at and name not in self._earlier}

    # Before a call

    def release(self, name: str) -> bool:
        """Return whether the handler may use a name again, because its call has failed. If so, forget that failure."""
        with self._lock:
            if self._outage is not None and self._outage[0] == name:
                self._outage = None
                return True
            failure = self._by_name.get(name)
            if failure is None or failure.hold is _Hold.MORE or failure.facts.is_found:
                return False
            self._repeats[name] += 1
            if name in self._earlier and failure.hold and self._repeats[name] > failure.facts.repeats:
                if failure.facts.is_final:
                    return False
                self._earlier.discard(name)  # the earlier run was interrupted before this try
            self._held[failure.hold].discard(self._by_name.pop(name))
            if failure.may_be_stored and name not in self._earlier:
                self._tried_again.add(name)
            return True

    def check_store(self) -> None:
        """Raise an outage of the store again. The handler must not go on from what later runs would not meet."""
        if (outage := self._outage) is not None:
            raise outage[1]

    def due(self, call: Call) -> list[_Failure] | None:
        """Return the failures on which a call depends, for `store_due`. None if that has nothing to do."""
        handled = call.handled
        if call.is_undo:
            self.undone_at = tick()
            if handled is not None:
                self._undone += leaves(handled)
        if self.are_settled:
            return None
        with self._lock:
            found = [each for held in self._held[: _hold_of(call)] for each in held]
        seen = {id(each) for each in leaves(handled)}
        due = {each for each in found if not is_older_sibling(call.branch, each.call.branch, each.tick)}
        due.update(each for each in found if id(each.error) in seen)
        is_cut_unseen = any(each.may_be_anywhere and each.timer and each.timer.handle is None for each in found)
        if is_cut_unseen or (handled is not None and any(map(_cancellation_in, leaves(handled)))):
            due.update(each for each in found if each.may_be_anywhere)
        # A sibling hears of a failure by being cancelled.
        heard = max((each.tick for each in due if each.is_cancelled and each.timer is None), default=0)
        if isinstance(handled, asyncio.CancelledError) and all(each.error is not handled for each in due):
            heard = tick()
        due.update(each for each in found if each.tick < heard)
        may_undo = call.method in {"undo", "call", "start"} and not self._catch.follows(call)
        may_undo &= not any(map(deadline_of, leaves(handled)))  # which has waited for the other branches
        for each in due:
            if isinstance(each, _Cut) and each.raised is None and not isinstance(handled, asyncio.CancelledError):
                each.raised = list(leaves(handled))
            is_of_several = each.facts.is_found or (each.is_cancelled and each.timer is None)
            if may_undo and is_of_several and not is_within(call.branch, each.call.branch):
                self._run.mistakes.add(Mistake.undo_among_branches)
        due.update(each for each in found if each.is_caught)
        return sorted(due, key=lambda each: each.tick) if due or self._tried_again else None

    def store_due(self, call: Call, due: list[_Failure]) -> None:
        """Store the failures on which a call depends."""
        hold = _hold_of(call)
        self.check_timeouts(call)
        with self._writing:
            for name in self._tried_again.copy():
                self.store(name, StoredError())
                self._tried_again.discard(name)
            for failure in due:
                self._check_class(failure, call)
            for failure in due:
                is_new_timeout = failure.call.method == "timeout" and not failure.stored
                if is_new_timeout and (failure.came_too_late or self._journal.read(call.key) is not None):
                    continue  # only a new call shows whether the run may go on from it: see `Divergence`
                with self._lock:
                    if self._by_name.get(failure.call.name) is not failure or failure.hold >= hold:
                        continue
                    failure.may_be_stored = True
                if failure.stored < hold:
                    self._store(failure, call)
                with self._lock:
                    self._held[failure.hold].discard(failure)
                    failure.hold = hold
                    if hold is _Hold.STEPS and self._by_name.get(failure.call.name) is failure:
                        self._held[hold].add(failure)

    def check_timeouts(self, then: Call, ended: Sequence[tuple[int, Branch]] = ()) -> None:
        """Raise if a timeout has ended a call that has an outcome. `ended` has when and where timeouts had begun."""
        with self._writing:
            with self._lock:
                found = list(self._held[_Hold.NOTHING])
            cuts = [each for each in found if isinstance(each, _Cut)]
            for failure in found:
                around = (at for at, its in ended if failure.may_be_anywhere or is_within(failure.call.branch, its))
                is_inside = any(at < failure.tick for at in around)
                if (
                    failure.timer
                    or (failure.is_cancelled and is_inside)
                    or any(each.has_ended(failure) for each in cuts)
                ):
                    self._check_timeout(failure, then)
            for cut in cuts:
                self._check_cut(cut, then)

    def _check_cut(self, cut: _Cut, then: Call) -> None:
        """Raise if a new cut has cancelled no call, and only kept a result from the handler."""
        if not cut.overtaken or cut.overtaken not in self._run.names or self.earlier(cut.call.name):
            return
        failures = self._by_name.copy()
        has_failed = cut.overtaken in failures or any(map(cut.has_ended, failures.values()))
        if not has_failed and self._journal.read(then.key) is None:
            raise self.diverge(then, cut.overtaken)

    def _check_timeout(self, failure: _Failure, then: Call) -> None:
        call, journal = failure.call, self._journal
        if failure.stored or call.has_waited:
            return
        if (earlier := self.earlier(call.name)) is not None and earlier.cancelled_after:
            failure.repeat(earlier)
            self._meet(call)
        elif earlier is not None or journal.read(call.key) is not None:
            journal.was_read_late = True
            may_read_ahead = journal.can_read_ahead and not journal.is_read_ahead
            if failure.had_no_time and not may_read_ahead:  # as an outage, it would be retried forever
                raise self.diverge(then, call.name)
            raise BrokerUnavailable(f'cannot read what is kept of "{call.name}": a timeout of the handler came first')
        elif self._run.abandoned:  # this run may have stored it
            futures.wait(self._run.abandoned.copy())
            if self._run.client.read_entries(self._run.gate, [call.key])[0]:
                raise self.diverge(then, call.name)

    def pass_over(self, call: Call, stored: str, *, had_no_time: bool) -> Exception:
        """Do what `diverge` does. But it costs no attempt if a run that reads ahead could hold the timeout."""
        error, run, journal = self.diverge(call, stored), self._run, self._journal
        if had_no_time and not journal.is_read_ahead:
            journal.was_read_late = True
            if journal.can_read_ahead and not run.never_twice:
                late = BrokerUnavailable(f'cannot read what is kept of "{stored}": a timeout of the handler came first')
                self._outage = AFTER_TIMEOUTS, late
                return late
        return error

    def diverge(self, call: Call, stored: str) -> RuntimeError:
        """Return the error that this call and all later ones raise. A retry may be faster."""
        self._run.advise_job_timeout()
        goal = f'"{call.name}"' if call.name else "the end of the handler"
        error = RuntimeError(
            f'cannot go on to {goal}: an earlier run of the job has come to "{stored}", and this run would take '
            "another way, because a timeout has ended in only one of them; replace that timeout by "
            "job.timeout(name, seconds), and replay the job"
        )
        call.is_dropped = True
        self.record_outage(AFTER_TIMEOUTS, error)
        return error

    def _check_class(self, failure: _Failure, call: Call) -> None:
        """Raise if a base of the stored class has led the handler to a call that the class itself did not."""
        is_other = failure.lost_class and not failure.hold and failure.facts.then not in {"", call.name}
        if (
            is_other
            and self._journal.read(call.key) is None
            and (gap := self._journal.classes.found.get(failure.lost_class))
        ):
            raise gap.halt(f'it would go on to "{call.name}", where an earlier run went to "{failure.facts.then}"')

    def substituted(self, *, only_followed: bool) -> list[tuple[str, str]]:
        """Return the missing classes of raised failures, each with the step that followed in an earlier run."""
        lost = (each for each in self._by_name.copy().values() if each.lost_class and (each.hold or not only_followed))
        return [(each.lost_class, each.facts.then.partition("\t")[0]) for each in lost if each.facts.then]

    def _store(self, failure: _Failure, then: Call) -> None:
        name, hold = failure.call.name, _hold_of(then)
        failure.facts.then = failure.facts.then or then.name
        if (entry := self.earlier(name)) is None:
            entry = with_error(failure.facts, _cancelled_before(name) if failure.is_cancelled else failure.error)
            entry.repeats = self._repeats[name]
        entry.is_undone = then.is_undo
        entry.is_final = hold is _Hold.MORE
        self.store(name, entry)
        if failure.stored is _Hold.NOTHING:
            self._journal.add_steps(1)
        failure.stored = hold

    def store(self, name: str, entry: StoredError) -> None:
        """Store a failure. An empty one takes it back. The store lets nothing replace a final one."""
        self._journal.write(FAILED + name, msgspec.json.encode(entry), failed=not entry.is_final)

    def earlier(self, name: str) -> StoredError | None:
        """Return the failure that an earlier run has stored under a name. Blocks unless the entries have been read."""
        return read_entry(self._journal.read(FAILED + name) or b"") if name in self._earlier else None

    # After a call

    def record_outage(self, name: str, error: BaseException) -> None:
        """Record that the store was away. Only a call of this name may follow in this run."""
        self._outage = self._outage or (name, error)

    def record(self, call: Call, error: BaseException, **around: Any) -> None:
        """Record the failure of a call, with the members of its entry that describe the timeouts around it."""
        if call.has_found(error) and not call.branch:  # in a branch, its place in the order counts
            return
        failure = _Failure(call, error, time.monotonic() - self._began, was_last=self._run.job.last_attempt)
        if call.earlier is None:
            failure.facts = msgspec.structs.replace(failure.facts, **around)
        self._add(failure)

    def record_cut(self, call: Call, *, after: str, overtaken: str) -> None:
        """Record a cut, with the name of the last call before it."""
        cut = _Cut(call, asyncio.CancelledError(), time.monotonic() - self._began, was_last=False)
        cut.timer, cut.facts.after, cut.overtaken = call.timers[0], after, overtaken
        self._add(cut)

    def _add(self, failure: _Failure) -> None:
        call = failure.call
        with self._lock:
            self._by_name[call.name] = failure
            self._held[_Hold.NOTHING].add(failure)
        self._meet(call)

    def _meet(self, call: Call) -> None:
        if call.earlier is not None:
            self.unmet.discard(call.name)
            self.undone_at = tick() if call.earlier.is_undone else self.undone_at

    def close(self) -> None:
        """Drop the exceptions."""
        for each in (self._by_name, *self._held, self._undone):
            each.clear()
        self._outage = None

    def is_from_outside(self, error: BaseException) -> bool:
        """Return whether no call would raise an exception again, and it is not a cancellation."""
        failures = self._by_name.copy().values()
        return not any(
            isinstance(leaf, asyncio.CancelledError | GeneratorExit | JobFailed | TimedOut)
            or any(each.is_raised_as(leaf) for each in failures)
            for leaf in leaves(error)
        )

    def judge(self, error: BaseException) -> str:
        """Take back the failures with which the run has ended. If one is final, return why no retry can help."""
        ends = list(leaves(error))
        with self._lock:
            failures = [each for each in self._by_name.values() if not (each.facts.is_found or deadline_of(each.error))]
        raised = [each for each in failures if any(map(each.is_raised_as, ends))]
        # If several calls have raised one object, it stands for the last one, and for the steps inside that.
        last = {id(each.error): each.call.began for each in raised}
        raised = [each for each in raised if each.tick > last[id(each.error)]]
        if (lasting := next((each for each in raised if each.is_final), None)) and lasting.call.name:
            why = f'the job has gone on from the failure of "{lasting.call.name}", which each run would get again'
            if gap := self._journal.classes.found.get(lasting.lost_class):
                why += f". {gap.problem}"
            return lasting.facts.origin() + _not_retried(why)
        undone = set(map(id, self._undone))
        if any(id(each) in undone or id(_cancellation_in(each)) in undone for each in ends):
            return _not_retried("the job has begun an undo after this exception")
        first = min((each.tick for each in raised), default=tick())
        timers = {each.timer for each in raised}
        for each in failures:
            is_with_them = each.is_cancelled and (each.timer in timers if each.timer else each.tick > first)
            if each.may_be_stored and each.stored < _Hold.MORE and (is_with_them or each in raised):
                self._run.mistakes.add(Mistake.retried_after_steps)
                with self._writing:
                    self.store(each.call.name, StoredError())
        return ""


def _timeout_in(error: BaseException) -> BaseException:
    """Return the TimeoutError behind the soft limit of a coroutine, or else the exception itself."""
    return (isinstance(error, SoftTimeLimit) and error.__context__) or error


def _cancellation_in(error: BaseException) -> BaseException | None:
    """Return the CancelledError of which a timeout has made an exception."""
    timeout = _timeout_in(error)
    is_one = isinstance(timeout, TimeoutError) and isinstance(timeout.__cause__, asyncio.CancelledError)
    return timeout.__cause__ if is_one else None


def _cancelled_before(name: str) -> TimeoutError:
    """Return the error of a call that an earlier run has cancelled, if this run does not."""
    return TimeoutError(f'an earlier run of the job has cancelled "{name}" and gone on, so it does not run again')


def _not_retried(why: str) -> str:
    return f"It is not retried, because {why}. Work that needs retries of its own is a child: use job.call."
