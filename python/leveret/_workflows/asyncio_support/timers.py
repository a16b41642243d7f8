"""The hooks in an event loop, and what they record of its timers.

The loop keeps its task factory, and each timer calls its own callback. A callback runs in a copy of the context in
which its timer was set, so there `last_timer` is that timer.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import time
import traceback
import weakref
from contextvars import ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from leveret._workflows.asyncio_support.branches import branch_of, here, make_task, watched
from leveret._workflows.asyncio_support.internals import EXPIRING
from leveret._workflows.asyncio_support.postponing import postpone
from leveret._workflows.asyncio_support.timeout_scopes import Alarm, Scope, Scopes, run_scopes
from leveret._workflows.replay.call_sites import Stack, function_of, stack_of
from leveret._workflows.replay.calls import inside_step, is_within, tick

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

__all__ = [
    "EARLY",
    "Timer",
    "drop_timer",
    "observe",
    "run_holder",
    "seconds_left",
    "timer_or",
    "timers_around",
    "watch",
]

last_timer: ContextVar[Timer | None] = ContextVar("leveret.last_timer")
_dropped_at = ContextVar("leveret.timer_dropped_at", default=-1)
EARLY = 0.02
"""Seconds by which the coarse clock of an event loop may fire a timer early."""
_timers: ContextVar[tuple[Timer, ...]] = ContextVar("leveret.timers", default=())
_cancelled_at: ContextVar[Stack] = ContextVar("leveret.cancelled_at", default=())
"""In the callback by which anyio delivers a cancellation later: where a task has asked for that."""
_WAIT_FOR = getattr(asyncio.wait_for, "__code__", None)  # a test may have put a mock in its place


class _Holder(Protocol):
    """What the hooks ask a run: see leveret._workflows.asyncio_support.passed_deadlines."""

    def hold(self, scope: Scope, since: int) -> bool: ...
    def turn_of(self, task: asyncio.Task[Any]) -> asyncio.Future[None] | None: ...


run_holder: ContextVar[Callable[[], _Holder | None] | None] = ContextVar("leveret.holder", default=None)
"""A weak reference. Set once the caller's task, or one above it, has used the journal."""


class Timer:
    """A timer of the event loop."""

    handle: Callable[[], asyncio.Handle | None] | None = None
    """A weak reference, because the handle's context has this object."""
    scope: Scope | None = None
    when = 0.0
    """By `time.monotonic`."""
    has_fired = False
    """Known only for a timeout of asyncio."""
    calls = 0
    """How many calls of the job are going on in its scope."""
    fired_in_call = False
    """Until it cancels. The caller of `asyncio.wait` does that later, when the call may have finished."""
    between_calls: Callable[[], None] | None = None
    """Called if it fires while there are none."""
    cancel_scope = 0
    """The `id` of the cancel scope of anyio that has begun after its deadline."""

    def __init__(self, owner: object = None, end: Callable[[], object] | None = None) -> None:
        """Create it. Only a timeout of asyncio has the object that stands for it, and the function that ends it."""
        self.made = tick()
        self.owner = owner
        self._end = end

    @property
    def is_set(self) -> bool:
        """Whether it may still fire."""
        handle = self.handle and self.handle()
        return not (self.has_fired or handle is None or handle.cancelled())

    def fire(self) -> None:
        """End a timeout of asyncio now. Other timers are left alone."""
        if self._end is None:
            return
        self.has_fired, self.fired_in_call = True, self.calls > 0
        if handle := self.handle and self.handle():
            handle.cancel()
        if self.between_calls is not None and not self.calls:
            self.between_calls()
        token = last_timer.set(self)
        self._end()
        last_timer.reset(token)

    def on_due(self, callback: Callable[..., object], *args: object) -> None:
        """Call its callback, now or after the results in its scope are stored. The event loop calls this."""
        scope, handle = self.scope, self.handle and self.handle()
        if scope and handle and scope.is_held:
            again = partial(self._resume, handle, partial(callback, *args))
            scope.resume = partial(asyncio.get_running_loop().call_soon, again, context=copy_context())
        elif scope and handle and (scope.storing or scope.has_stored):
            postpone(scope, handle, partial(callback, *args))
        else:
            callback(*args)

    def _resume(self, handle: asyncio.Handle, callback: Callable[[], object]) -> None:
        if not handle.cancelled():
            self.on_due(callback)

    def has_raised(self, error: BaseException) -> bool:
        """Return whether an exception is the TimeoutError of this timeout."""
        innermost = [frame for frame, _ in traceback.walk_tb(error.__traceback__)][-1:]
        return any(each is self.owner for frame in innermost for each in frame.f_locals.values())


def drop_timer() -> None:
    """Record that no earlier timer causes what the caller does next."""
    last_timer.set(None)
    _dropped_at.set(tick())


def timer_or(unseen: Timer | None) -> Timer | None:
    """Return the caller's timer, or else `unseen`, unless the caller has dropped its timers since that was made."""
    return last_timer.get(None) or (unseen if unseen and unseen.made > _dropped_at.get() else None)


def timers_around() -> list[Timer]:
    """Return the timers around the caller that stored failures count, the innermost first."""
    return [each for each in reversed(_timers.get()) if each.is_set]


def seconds_left(timers: Iterable[Timer]) -> float | None:
    """Return when the first timer fires, or would have if its scope had not been left."""
    return min((0 if each.has_fired else max(0, each.when - time.monotonic()) for each in timers), default=None)


class _Cancel:
    """Stands for the method `cancel` of a task, and records the scope that has timed out."""

    then: Callable[[], None] | None = None
    held: tuple[asyncio.Future[Any] | asyncio.Handle, ...] = ()
    """Cancelled with the task: the work and the timer of its held `wait_for`, or its turn as a watchdog."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self._task = weakref.ref(task)
        self._earlier = None if getattr(task.cancel, "__self__", None) is task else task.cancel  # of the program

    def __call__(self, *args: Any, **kwargs: Any) -> bool:
        task = self._task()
        if task is None or (run_holder.get() and _holds_wait_for(task)):
            return False
        if not (self._earlier or partial(task.__class__.cancel, task))(*args, **kwargs):
            return False
        for each in self.held:
            each.cancel()
        timer, caller, coroutine = last_timer.get(None), asyncio.current_task(task.get_loop()), task.get_coro()
        if timer and timer.scope and (timer.has_fired if timer.owner else timer.when <= time.monotonic() + EARLY):
            timer.scope.end()
        elif caller and inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            Scope(stack_of(caller)).end()  # a timeout with no time left needs no timer
        if here() and inside_step.get() is None and (stack := stack_of(caller) if caller else _cancelled_at.get()):
            _record_alarm(stack, task, timer.scope if timer else None)
        if self.then is not None:
            self.then()
        return True


def _hold(scope: Scope | None, since: int = 0) -> bool:
    """Hold a timeout that has no time, and return True, if the caller's run has stored outcomes in it."""
    holder = (reference := run_holder.get()) and reference()
    return bool(holder and scope and scope.step is None and holder.hold(scope, since or scope.made))


def _work_without_time() -> asyncio.Future[Any] | None:
    """Return what the caller cancels, if it is a `wait_for` that has no time, and therefore no timer."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code is _WAIT_FOR:
            work, seconds = frame.f_locals.get("fut"), frame.f_locals.get("timeout")
            return work if seconds is not None and seconds <= 0 and asyncio.isfuture(work) else None
        if not str(frame.f_globals.get("__name__")).startswith(("asyncio.", __name__)):
            break
    return None


def _holds_wait_for(cancelled: asyncio.Task[Any]) -> bool:
    """Give such a `wait_for` a timer that cancels its work later, and return True, if that timer is held."""
    loop = cancelled.get_loop()
    if (work := _work_without_time()) is None or (caller := _own_task(loop)) is None:
        return False
    if work in (hook := observe(caller)).held:  # at another task of its `gather`
        return True
    timer = Timer(work, work.cancel) if work is cancelled else Timer()
    scope = timer.scope = _open_scope(caller)
    if scope is None or not _hold(scope, max((each.made for each in branch_of(cancelled)), default=0)):
        return False
    scope.late_timer, end = (timer, timer.fire) if timer.owner else (None, work.cancel)
    handle = _register(loop, timer, scope.began, lambda: loop.call_soon(timer.on_due, end))

    def leave(_work: object) -> None:
        hook.held = ()
        handle.cancel()
        scope.release()

    hook.held = work, handle
    work.add_done_callback(leave)
    return True


def _record_alarm(stack: Stack, cancelled: asyncio.Task[Any], last: Scope | None) -> None:
    """Record a cancellation if its caller may be a watchdog. `last` is the scope of the caller's last timer."""
    mine, its, scopes = here(), branch_of(cancelled), run_scopes.get()
    own = last if last is not None and last.branch == mine else None
    if scopes is None or is_within(its, mine) or (own is not None and own.when > time.monotonic() + EARLY):
        return
    if function := function_of(stack):
        depth = sum(one is other for one, other in zip(mine, its, strict=False))
        since = min(each[depth].made for each in (mine, its) if len(each) > depth)
        scopes.add_alarm(Alarm(function, mine, mine[:depth], since, tick(), own is None or own.has_no_time))


def observe(task: Any) -> _Cancel:
    """Record the cancellations of a task from now on."""
    if not isinstance(task.cancel, _Cancel):
        task.cancel = _Cancel(task)
    return task.cancel


def _own_task(loop: asyncio.AbstractEventLoop) -> asyncio.Task[Any] | None:
    """Return the caller's task, and observe it."""
    if (task := asyncio.current_task(loop)) is not None:
        observe(task)
        if (scopes := run_scopes.get()) is None or not (scopes.task() is task or here()):
            run_scopes.set(Scopes(None if here() else task))
    return task


def _open_scope(task: asyncio.Task[Any]) -> Scope | None:
    """Return the scope of a new timer. The soft time limit, which is around all of the program, has none."""
    scope, scopes = Scope(stack_of(task)), run_scopes.get()
    if scopes is None or not (scope.stack or scope.branch):
        return None
    first = (newest := scopes.newest.setdefault(task, {})).get((scope.stack, False))
    newest[scope.stack, first is not None and first.is_open] = scope
    if scope.branch and scope.step is None and (function := function_of(scope.stack)):
        alive, branch = scopes.sleepers.setdefault(function, set()), scope.branch
        if branch not in alive:
            alive.add(branch)
            task.add_done_callback(lambda _: alive.discard(branch))
    return scope


def _counted(callback: Any, args: tuple[Any, ...]) -> Timer:
    """Return the timer for a callback in `EXPIRING`. Stored numbers count those of other libraries too."""
    timer = Timer()
    if str(getattr(callback, "__module__", "")).startswith("asyncio."):
        owner = args[0] if args else callback.__self__
        if rescheduled := next((each for each in _timers.get() if each.owner is owner), None):
            return rescheduled
        timer = Timer(owner, partial(callback, *args))
    _timers.set((*reversed(timers_around()), timer))
    return timer


def _register(loop: Any, timer: Timer, when: float, set_timer: Callable[[], Any]) -> Any:
    if task := _own_task(loop):  # one that a callback sets continues the timer of that callback
        last_timer.set(timer)
        timer.scope = timer.scope or _open_scope(task)
    handle = set_timer()
    timer.when = when
    timer.handle = weakref.ref(handle) if type(handle).__weakrefoffset__ else lambda: handle
    if timer.scope is not None:
        timer.scope.handle, timer.scope.when = timer.handle, timer.when
    return handle


def _begins_too_late(scope: Any, loop: Any) -> bool:
    """Return whether the caller is entering a cancel scope of anyio after its deadline, and has no timer for it."""
    timer = last_timer.get(None)
    if timer and timer.is_set and timer.when <= time.monotonic() and not (timer.scope and timer.scope.is_held):
        return False
    frames = (frame for frame, _ in traceback.walk_stack(inspect.currentframe()))
    is_over = getattr(scope, "deadline", math.inf) <= loop.time()
    return is_over and any(each.f_code.co_qualname == "CancelScope.__enter__" for each in frames)


def _cancel_soon(loop: Any, set_soon: Any, owner: object, deliver: Callable[[], object]) -> Any:
    """Set the timer of such a cancel scope. It asks twice."""
    if (last := last_timer.get(None)) and last.cancel_scope == id(owner) and last.handle and last.is_set:
        return last.handle()
    timer = Timer()
    timer.cancel_scope = id(owner)

    def on_due() -> None:
        if is_held:
            timer.on_due(deliver)
        else:
            deliver()

    handle = _register(loop, timer, time.monotonic(), partial(set_soon, on_due))
    is_held = _hold(timer.scope)
    return handle


def _turn_of(loop: Any, callback: object) -> asyncio.Future[None] | None:
    """Return what a callback waits for, if it lets a watchdog go on that had no time to sleep."""
    task, holder = asyncio.current_task(loop), (reference := run_holder.get()) and reference()
    if getattr(callback, "__self__", None) is not task or task is None or holder is None:
        return None
    if (turn := holder.turn_of(task)) is not None:
        observe(task).held = (turn,)
    return turn


def _call_soon(loop: Any, set_soon: Any, callback: Any, *args: Any, context: Any = None) -> Any:
    """Stand for `call_soon`, which a timeout of asyncio or anyio uses if its deadline has passed already."""
    owner = getattr(callback, "__self__", None) if context is None else None
    if type(owner).__name__ == "CancelScope":
        if _begins_too_late(owner, loop):
            return _cancel_soon(loop, set_soon, owner, partial(callback, *args))
        if (task := asyncio.current_task(loop)) and here():
            (its := copy_context()).run(_cancelled_at.set, stack_of(task))
            return set_soon(callback, *args, context=its)
    if context is not None and not args and run_holder.get() and (turn := _turn_of(loop, callback)):
        return set_soon(partial(turn.add_done_callback, lambda _: callback(), context=context))
    if not isinstance(owner, asyncio.Timeout):
        return set_soon(callback, *args, context=context)
    timer = _counted(callback, args)
    given = (callback, *args) if timer.owner is None else (timer.fire,)
    handle = _register(loop, timer, time.monotonic(), partial(set_soon, timer.on_due, *given))
    _hold(timer.scope)
    return handle


def watch(loop: Any) -> bool:
    """Record the tasks and timers of an event loop from now on. Return False if that happens already."""
    if loop in watched:
        return False
    watched.add(loop)
    create, set_at, set_later = loop.create_task, loop.call_at, loop.call_later

    def create_task(coro: Any, **options: Any) -> Any:
        if (parent := _own_task(loop)) and not ((timer := last_timer.get(None)) and timer.is_set):
            drop_timer()
        task = make_task(loop, partial(create, coro, **options), options.get("context"))
        if parent:
            observe(task)
        return task

    def call_at(when: float, callback: Any, *args: Any, **options: Any) -> Any:
        timer = _counted(callback, args) if getattr(callback, "__name__", "") in EXPIRING else Timer()
        given = (callback, *args) if timer.owner is None else (timer.fire,)
        due = time.monotonic() + (when - loop.time())  # in this order, or a pause would hide that it is due
        handle = _register(loop, timer, due, partial(set_at, when, timer.on_due, *given, **options))
        if due <= time.monotonic() and getattr(callback, "__name__", "") in EXPIRING:
            _hold(timer.scope)
        return handle

    def call_later(delay: float, callback: Any, *args: Any, **options: Any) -> Any:
        if isinstance(getattr(callback, "__self__", None), Timer):  # from `call_at`
            return set_later(delay, callback, *args, **options)
        timer, due = Timer(), time.monotonic() + delay
        return _register(loop, timer, due, partial(set_later, delay, timer.on_due, callback, *args, **options))

    loop.create_task, loop.call_at, loop.call_soon = create_task, call_at, partial(_call_soon, loop, loop.call_soon)
    if not isinstance(loop, asyncio.BaseEventLoop):  # whose `call_later` uses `call_at`
        loop.call_later = call_later
    return True
