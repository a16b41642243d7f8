"""Keeps a job on its way when code outside its steps is slow in one run, and fast in another.

- A block that has timed out before its first call may or may not have calls. Its place is kept with the next new call.
  Until a later run has met that call, no new call is the first in such a block: it times out again.
- Each step is kept with the blocks around it. A run fails if a new timeout has taken it past such a step.

So a block without calls binds no run. `Timeouts` repeats the timeouts that have followed a call.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import TYPE_CHECKING, Protocol

import msgspec

from leveret._base.blocking import new_lock
from leveret._jobs.steps_format import STEP
from leveret._workflows.asyncio_support.branches import is_older_sibling, is_within
from leveret._workflows.asyncio_support.call_sites import may_be_same
from leveret._workflows.asyncio_support.replay_order import LAST
from leveret._workflows.asyncio_support.timeout_scopes import blocks_around, inside_step, run_blocks
from leveret._workflows.asyncio_support.timers import EARLY
from leveret._workflows.journal.step_errors import KeptError, with_error
from leveret._workflows.lazy import lazy_property
from leveret._workflows.waiting import leaves

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret._workflows.asyncio_support.branches import Branch
    from leveret._workflows.asyncio_support.replay_order import Turns
    from leveret._workflows.asyncio_support.timeout_scopes import Block
    from leveret._workflows.journal.entries import Kept
    from leveret._workflows.replay.failures import Call, Failures

__all__ = ["Ways", "with_blocks"]

_SUFFIX = "\tafter timeouts"
"""Follows the name of a call in the key of the places that have timed out before it."""


class _Steps(Protocol):
    """What is needed of `Steps`."""

    failures: Failures

    @property
    def kept(self) -> Kept: ...
    @property
    def client(self) -> Client: ...
    def read(self, key: str) -> bytes | None: ...


class _Enclosed(msgspec.Struct):
    """A member of a kept step."""

    blocks: list[tuple[str, str]] = []
    """The place and the first call of each."""


def with_blocks(members: bytes) -> bytes:
    """Add the caller's blocks to the JSON object of a step."""
    found = [(each.place, each.first) for each in blocks_around()]
    return b'%s,"blocks":%s}' % (members[:-1], msgspec.json.encode(found)) if found else members


def _follows(call: Call, block: Block) -> bool:
    if block.step != inside_step.get() or is_older_sibling(block.branch, block.ended):
        return False
    if is_within(call.branch, block.branch):
        return True
    task = block.branch[-1].task and block.branch[-1].task()
    return task is None or task.done()


class Ways:
    """The two rules in one run."""

    def __init__(self, steps: _Steps, met: set[str]) -> None:
        """Create it. `met` always has the names that the run has used."""
        self._steps = steps
        self._met = met
        self._lock = new_lock()
        self._ended: list[Block] = []
        """Those from which the run has not gone on yet."""
        self._repeats: Counter[tuple[Branch, str]] = Counter()
        self._handled: dict[str, BaseException] = {}
        """By the calls with kept places that only plain steps have followed: what the handler was handling."""

    @lazy_property
    def ahead(self) -> dict[str, list[str]]:
        """The places that have timed out in earlier runs, by the call after them. The entries must have been read."""
        failures = self._steps.failures
        names = {each for each in self._steps.kept.failed if each.endswith(_SUFFIX)}
        failures.unmet.difference_update(names)
        return {each.removesuffix(_SUFFIX): entry.places for each in names if (entry := failures.earlier(each))}

    @lazy_property
    def _enclosed(self) -> dict[str, list[tuple[str, str]]]:
        """The blocks of the kept steps."""
        kept, read = self._steps.kept, msgspec.json.Decoder(_Enclosed).decode
        kept.read_all(self._steps.client)
        return {name: read(kept.values[STEP + name]).blocks for name in kept.times}

    def _is_new(self, call: Call) -> bool:
        return call.name not in self._steps.kept.failed and self._steps.read(call.key) is None

    # Going on from a timeout

    def is_due(self, call: Call) -> bool:
        """Tell whether `go_on` must come before a call."""
        if call.method != "step":
            self._handled.clear()
        return bool(call.name and (self._before(call) or self._had_no_timer(call)))

    def _before(self, call: Call) -> list[Block]:
        with self._lock:
            while (blocks := run_blocks.get()) and blocks.ended:
                if (block := blocks.ended.popleft()).step in {None, inside_step.get()}:
                    self._ended.append(block)
            self._ended = [each for each in self._ended if not each.may_end]
            return [each for each in self._ended if _follows(call, each)]

    def _had_no_timer(self, call: Call) -> bool:
        """Tell whether the handler is handling a timeout whose time was over at its start. It may have any place."""
        error, blocks = call.handled, run_blocks.get()
        if not (isinstance(error, TimeoutError) and isinstance(error.__context__, asyncio.CancelledError)):
            return False
        return not (blocks and blocks.has_timed_out) and self._steps.failures.is_from_outside(error)

    def go_on(self, call: Call) -> None:
        """Keep the timeouts from which a call goes on. Raise if one has hidden a kept step. Blocks."""
        is_new, known = self._is_new(call), self.ahead.get(call.name, [])
        unused, new = known.copy(), list[str]()
        if is_new and self._had_no_timer(call):
            self._check_hidden(call, None)
        for block in self._before(call):
            if not block.first and (same := next((each for each in unused if may_be_same(each, block.place)), None)):
                unused.remove(same)
            elif is_new:
                self._check_hidden(call, block)
                new += [] if block.first else [block.place]
            else:  # the run may still meet all steps of that place
                continue
            block.may_end = True
        if new:
            entry = with_error(KeptError(places=known + new), TimeoutError())
            self._steps.failures.store(call.name + _SUFFIX, entry)
        if (known or new) and call.method == "step" and call.handled is not None:
            self._handled[call.name] = call.handled

    def _check_hidden(self, call: Call, block: Block | None) -> None:
        """Raise if a timeout has taken the run past a kept step. None stands for any block."""
        for name, blocks in self._enclosed.items():
            for place, first in () if name in self._met else blocks:
                if block is None or (block.first in {"", first} and may_be_same(place, block.place)):
                    raise self._stop(call, name)
        if block is not None and block.first:  # an earlier run may have left it in time, and gone on
            times = self._steps.kept.times
            newest = max(times.values(), default=0)
            if name := next((each for each, at in times.items() if at == newest and each not in self._met), ""):
                raise self._stop(call, name)

    def _stop(self, call: Call, kept: str) -> RuntimeError:
        """Return the error that this call and all later ones raise. A retry may be faster."""
        error = RuntimeError(
            f'cannot go on to "{call.name}": an earlier run of the job has come to "{kept}", and this run would take '
            "another way, because a timeout has ended in only one of them; put all that takes time inside the timeout "
            "into steps, or move the timeout into the step's function"
        )
        call.is_dropped = True
        self._steps.failures.note_outage(_SUFFIX, error)
        return error

    def take_back(self, error: BaseException) -> None:
        """Forget the timeout with which the run has ended, as `Failures.judge` does. Blocks."""
        for name, handled in self._handled.copy().items():
            is_cancellation = isinstance(handled, asyncio.CancelledError)
            if any(
                each in leaves(handled) or (is_cancellation and each.__context__ is handled) for each in leaves(error)
            ):
                self._steps.failures.store(name + _SUFFIX, KeptError())

    def close(self) -> None:
        """Drop the exceptions."""
        self._handled.clear()

    # Calls in a block

    def _owed(self, block: Block) -> str | None:
        """Return the unmet call to which the timeout of a block has led."""
        if block.first:
            return None
        calls = [name for name, places in self.ahead.items() for each in places if may_be_same(each, block.place)]
        if not block.is_repeated and self._repeats[block.branch, block.place] >= len(calls):
            return None  # a deployment has removed that call
        return next((each for each in calls if each not in self._met), None)

    async def repeat(self, call: Call, turns: Turns) -> None:
        """Let the blocks around a new call time out, if an earlier run has not come to any call in them."""
        if not self.ahead or not (call.branch or blocks_around()):
            return
        call.is_dropped = True  # if it is cancelled here
        await turns.take(LAST)
        for block in filter(self._owed, reversed(blocks_around())):
            self._repeats[block.branch, block.place] += not block.is_repeated
            block.is_repeated = True
            for timer in call.timers:
                if timer.block is block and timer.is_set:
                    timer.fire()
            with turns.away():
                while block.is_open and time.monotonic() < block.when + EARLY:  # noqa: ASYNC110 - a timer has no event
                    await asyncio.sleep(EARLY)
                await asyncio.sleep(2 * EARLY)
            await turns.take(LAST)
        self._steps.failures.check_store()
        call.is_dropped = False

    def enter(self, call: Call) -> None:
        """Note a call in its blocks. Raise if it is in a thread, where `repeat` cannot help. Its entry must be read."""
        for block in blocks_around():
            is_new = self._is_new(call)
            if is_new and not block.is_repeated and (then := self._owed(block)):
                raise self._stop(call, then)
            block.first = block.first or call.name
            block.may_end |= is_new or bool(call.earlier and call.earlier.cancelled_after)
