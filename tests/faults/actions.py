"""What operators do during a day, and what breaks. To add something, write a function and add a row to a table."""

from __future__ import annotations

import os
import signal
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import leveret
from leveret._admin.actions.dead_jobs import Selection
from leveret._admin.actions.purge import purge as purge_queue
from leveret._admin.actions.waiting_jobs import cancel_matching
from leveret._admin.jobs.search import Filter
from leveret._base.clock import now
from leveret._tasks.publishing import connection_of

from faults.application import OF_TASKS, name_in
from faults.asking import listed
from faults.cast import children_of
from faults.customers import cancel_campaign, change_plan, chat, crowd, line_up, set_numbers, use_up_quota
from faults.holdups import change_password, cut_off, fill_window, refuse_replies, run_long_job
from faults.lives import REWIND, STARTS_ONCE
from faults.plan import (
    ID_STARTS,
    LOOK_ALIKES,
    QUEUES,
    RETRIES,
    SECONDS,
    TENANT,
    Job,
    Odds,
    plan_batch,
    plan_look_alikes,
    plan_parents,
    plan_send,
    plan_targets,
)
from faults.rules import LAST_SECOND

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from random import Random
    from typing import TypeVar

    from faults.day import Day
    from faults.ledger import Entry
    from faults.lives import Life
    from faults.real_day import RealDay

    T = TypeVar("T")

LONG_OUTAGE = 50
"""The most seconds. A step waits for PostgreSQL for about 30, and longer for a locked SQLite file."""


class Action(NamedTuple):
    """A row of the tables."""

    odds: Odds
    do: Callable[[RealDay, Random], object]


def _some[T](chance: Random, among: Sequence[T]) -> list[T]:
    return chance.sample(among, min(len(among), chance.choice((1, 3, 100))))


# Operators


def pause(day: Day, chance: Random) -> None:
    """Pause a queue for a while."""
    queue = chance.choice(day.queues)
    day.pause(queue)
    day.later(chance.uniform(0.2, 2), lambda: day.resume(queue))


def cancel(day: Day, chance: Random) -> None:
    """Cancel jobs of one send, whatever their state is."""
    if sends := [each for each in day.sends if each[0].handle is not None]:
        day.cancel(_some(chance, chance.choice(sends)))


def cancel_workflow(day: Day, _chance: Random) -> None:
    """Cancel the first jobs that catch that."""
    day.cancel([job for job in day.jobs if "catch" in job.features][:3])


def cancel_all(day: Day, chance: Random, queue: str = "") -> None:
    """Cancel the jobs of a queue by a filter."""
    queue = queue or chance.choice(day.queues)
    with day.doing("cancel", queue=queue), suppress(leveret.NotFound):
        cancel_matching(connection_of(day.app).client(), Filter(queues=[queue], in_store=True), now())


def _await(day: Day, jobs: Sequence[Job], is_there: Callable[[Life], object]) -> bool:
    """Wait until the ledger says something of each job. Give up in time: their queue may be paused or full."""
    for _ in range(15):
        lives = day.story().lives
        if all(is_there(lives[job.name]) for job in jobs):
            return True
        day.wait(0.2)
    return False


def _has_ended(life: Life) -> bool:
    return any(witness == "sender" for _, _, witness in life.ends)


def cancel_parents(day: Day, chance: Random) -> None:
    """Cancel the jobs of a queue in which parents with chosen ids are parked for their children."""
    queue = chance.choice(QUEUES)
    day.send(parents := plan_parents(day.new_name(), queue))
    _await(day, parents, lambda life: any(run.how for run in life.runs))
    day.wait(LAST_SECOND + 0.1)
    cancel_all(day, chance, queue)


def _tenants_filter(day: Day, chance: Random) -> tuple[Filter, list[str]]:
    """Return a filter for one tenant, which may lack the app, and the names of the jobs that it is sure of."""
    known = day.app.tasks if chance.random() < 0.6 else {}
    own = [job for job in day.with_tenants if LOOK_ALIKES[job.look_alike][0] == TENANT]
    meant = Filter(contains=f"tenant={TENANT}", known=known, in_store=True)
    return meant, [job.name for job in own if known or job.by_keywords]


def cancel_tenant(day: Day, chance: Random) -> None:
    """Cancel the jobs of a tenant among others whose arguments look alike."""
    day.send(plan_look_alikes(chance, day.new_name(), delay=3))
    meant, names = _tenants_filter(day, chance)
    with day.doing("cancel", jobs=names, by_filter=True):
        cancel_matching(connection_of(day.app).client(), meant, now())


def change_tenants_dead(day: Day, chance: Random) -> None:
    """Replay or delete the dead jobs of a tenant among others whose arguments look alike."""
    day.send(jobs := plan_look_alikes(chance, day.new_name(), fails=1))
    _await(day, jobs, _has_ended)
    meant, names = _tenants_filter(day, chance)
    if dead := {name_in(job.args): job for job in listed(day, "dead")}:  # the ids leave out jobs that die later
        meant = meant._replace(
            queues=sorted({job.queue for job in dead.values()}), ids=[job.id for job in dead.values()]
        )
        found, action = Selection(connection_of(day.app).client(), meant), chance.choice(("replay", "drop"))
        for name in (names := [name for name in names if name in dead]):
            day.ledger.note("saw", name, by="an operator", state="dead")
            (day.folder / f"mended-{name}").touch()
        with day.doing(action, jobs=names):
            found.run_again() if action == "replay" else found.drop()


def replay_reused_id(day: Day, chance: Random) -> None:
    """Give the id of a dead job to another one, which then waits or has succeeded. The dead job must not run again."""
    name = day.new_name()
    options = {"queue": chance.choice(QUEUES), "max_retries": 0, "id": f"{chance.choice(ID_STARTS)}-{name}"}
    first = Job(f"{name}-0", ["id"], options, fails=1)
    later = Job(f"{name}-1", ["id"], options | {"delay": chance.choice((0.01, 2))})
    day.send([first], loses_id=True)
    if not _await(day, [first], _has_ended):
        return
    if dead := {name_in(job.args): job for job in listed(day, "dead") if name_in(job.args) == first.name}:
        day.send([later])
        day.wait(chance.choice((0, 0.5)))
        with day.doing("replay in vain", jobs=[first.name]):
            selection(day, dead).run_again()
        with day.doing("drop", jobs=[first.name]):  # other actions would take the id for its own
            selection(day, dead).drop()


def purge(day: Day, chance: Random, queue: str = "") -> None:
    """Purge a queue."""
    queue = queue or chance.choice(day.queues)
    with day.doing("purge", queue=queue), suppress(leveret.NotFound):
        purge_queue(connection_of(day.app).client(), queue)


def _dead(day: Day, chance: Random) -> dict[str, leveret.JobInfo]:
    """Return some dead jobs by their names."""
    chosen = {name_in(job.args): job for job in _some(chance, list(listed(day, "dead")))}
    for name in chosen:
        day.ledger.note("saw", name, by="an operator", state="dead")
    return chosen


def selection(day: Day, jobs: dict[str, leveret.JobInfo]) -> Selection:
    """Select dead jobs."""
    meant = Filter(queues=sorted({job.queue for job in jobs.values()}), ids=[job.id for job in jobs.values()])
    return Selection(connection_of(day.app).client(), meant)


def replay(day: Day, chance: Random) -> None:
    """Mend the cause of some dead jobs, and replay them."""
    if jobs := _dead(day, chance):
        for name in jobs:
            (day.folder / f"mended-{name}").touch()
        with day.doing("replay", jobs=[*jobs]):
            selection(day, jobs).run_again()


def drop(day: Day, chance: Random) -> None:
    """Delete some dead jobs."""
    if jobs := _dead(day, chance):
        with day.doing("drop", jobs=[*jobs]):
            selection(day, jobs).drop()


def mark_done(day: Day, chance: Random) -> None:
    """Mark some dead jobs as done."""
    for name, job in [*_dead(day, chance).items()][:5]:
        with day.doing("mark done", jobs=[name]):
            day.app.mark_done(job.id, name)


def erase(day: Day, chance: Random) -> None:
    """Erase some jobs whose sender has seen their end."""
    lives = day.story().lives
    seen = [job for job in day.jobs if any(by == "sender" for _, _, by in lives[job.name].ends)]
    if jobs := _some(chance, [job for job in seen if not lives[job.name].times_of("replay", "drop", "erase")])[:10]:
        with day.doing("erase", jobs=[job.name for job in jobs]):
            day.app.erase([job.id for job in jobs])
        for job in jobs:
            job.handle = day.app.job(job.id)  # the sender's own still has the result


def tell(day: Day, chance: Random) -> None:
    """Tell jobs a value, whether they wait for it yet or not, or have got one before."""
    day.tell(_some(chance, [job for job in day.jobs if "receive" in job.features]))


def send_again(day: Day, chance: Random) -> None:
    """Send other jobs with the idempotency keys of earlier ones."""
    lives = [life for life in day.story().lives.values() if "idempotency_key" in life.planned.options]
    lives = [life for life in lives if "replace" not in life.planned.features and not life.entries["sent again"]]
    for life in _some(chance, lives)[:3]:
        features = [name for name in life.planned.features if name in {*OF_TASKS, "native"}]  # keys are by task
        options = {name: value for name, value in life.planned.options.items() if name not in {"id", "delay"}}
        job = Job(f"{life.name}-again", [*features, *({"ignore_result"} & {*options})], options)
        ended = any(at < time.monotonic() - 1 for at, _, _ in life.ends) and not life.actions and not life.faults
        (sent,) = day.send([job])
        day.ledger.note("sent again", life.name, duplicate=sent.handle.duplicate, ended=ended)


@contextmanager
def _all_paused(day: Day) -> Iterator[None]:
    day.pause(*day.queues)
    day.wait(0.5)
    yield
    for queue in day.queues:
        day.resume(queue)


def _send_backlog(day: Day, chance: Random) -> None:
    """Send a batch that stays queued if its queue is paused, so that counts of jobs and of messages differ."""
    day.send(plan_batch(chance, f"backlog{len(day.sends)}", day.plan, 0))


def look(day: Day, chance: Random) -> None:
    """Look at all jobs as they are, or with a backlog in paused queues."""
    if chance.random() < 0.3:
        day.stand_still()
        return
    with _all_paused(day):
        _send_backlog(day, chance)
        day.stand_still()


def clear_up(day: Day, chance: Random) -> None:
    """Pause all queues, do several things to their jobs, and look at the outcome."""
    with _all_paused(day):
        for action in (_send_backlog, replay, cancel, drop, purge):
            if chance.random() < 0.5:
                action(day, chance)
        day.stand_still()


def restart(day: RealDay, chance: Random) -> None:
    """Stop a worker cleanly and start another, perhaps several times in a row."""
    for _ in range(chance.choice((1, 1, 1, 4))):
        day.stop_worker(chance.choice(day.workers))
        day.await_worker(day.start_worker())
        day.wait(0.1)


def fewer_workers(day: RealDay, chance: Random) -> None:
    """Stop a worker cleanly, unless it is the only one."""
    if len(day.workers) > 1:
        day.stop_worker(chance.choice(day.workers))


OPERATORS = {
    "pause": Action(Odds(2), pause),
    "cancel": Action(Odds(3), cancel),
    "cancel a workflow": Action(Odds(1, "sql"), cancel_workflow),
    "cancel all": Action(Odds(1, "sql"), cancel_all),
    "cancel parked parents": Action(Odds(0.7, "sql"), cancel_parents),
    "cancel a tenant": Action(Odds(1, "sql"), cancel_tenant),
    "change a tenant's dead jobs": Action(Odds(0.7), change_tenants_dead),
    "replay a reused id": Action(Odds(0.7, "store"), replay_reused_id),
    "purge": Action(Odds(0.7), purge),
    "replay": Action(Odds(3), replay),
    "drop": Action(Odds(1), drop),
    "mark done": Action(Odds(1.5, "store"), mark_done),
    "erase": Action(Odds(1, "store"), erase),
    "tell": Action(Odds(1, "sql"), tell),
    "send again": Action(Odds(1.5, "store"), send_again),
    "set numbers": Action(Odds(2.5, "sql"), set_numbers),
    "change a plan": Action(Odds(1.5, "sql"), change_plan),
    "line up": Action(Odds(1.5, "sql"), line_up),
    "a crowd": Action(Odds(3, "sql"), crowd),
    "use up a quota": Action(Odds(2, "sql"), use_up_quota),
    "cancel a campaign": Action(Odds(1, "sql"), cancel_campaign),
    "a chat": Action(Odds(1, "sql"), chat),
    "look": Action(Odds(1.5), look),
    "clear up": Action(Odds(1), clear_up),
    "more workers": Action(Odds(1, "processes"), lambda day, _chance: day.start_worker()),
    "fewer workers": Action(Odds(1, "processes"), fewer_workers),
    "restart": Action(Odds(1.5, "processes"), restart),
    "a long job": Action(Odds(0.6, "processes", once=True), run_long_job),
    "a waiting batch": Action(Odds(0.4, "processes", once=True), fill_window),
}


# Faults


@contextmanager
def _fault(day: Day, name: str, kind: str) -> Iterator[None]:
    """Note a fault. Its kind is "kill", "outage" (workers may be cut off, and go on) or REWIND."""
    since = time.monotonic()
    try:
        yield
    finally:
        day.ledger.note("fault", name=name, kind=kind, since=since)


def kill_worker(day: RealDay, chance: Random) -> None:
    """Kill a worker. It is started again."""
    with _fault(day, "worker killed", "kill"):
        chance.choice(day.workers).signal(signal.SIGKILL)


def kill_child(day: RealDay, chance: Random) -> None:
    """Kill the process in which a worker runs its jobs."""
    pid = chance.choice(day.workers).pid
    with _fault(day, "worker's child killed", "kill"), suppress(ProcessLookupError):
        for child in children_of(pid) if pid else ():
            os.kill(child, signal.SIGKILL)


def stall_worker(day: RealDay, chance: Random) -> None:
    """Suspend a worker with its children."""
    worker = chance.choice(day.workers)
    with _fault(day, "worker stalls", "outage"):
        worker.signal_all(signal.SIGSTOP)
        day.wait(chance.uniform(0.05, 1.5))
        worker.signal_all(signal.SIGCONT)


def stop_impatiently(day: RealDay, chance: Random) -> None:
    """End a stopping worker's grace period by a second signal."""
    worker = chance.choice(day.workers)
    with _fault(day, "a stop outlasts its grace", "kill"):
        day.stop_worker(worker)
        day.wait(0.3)
        worker.signal(signal.SIGTERM)
        worker.retire(60)
    day.start_worker()


def send_crash(feature: str, day: RealDay, chance: Random) -> None:
    """Send a job that kills its process or its whole worker in each attempt, beside a slow and harmless one."""
    queues = chance.sample(QUEUES, 2)
    for name, features, seconds in (("harmless", [], 1.5), ("culprit", [feature], 0.3)):
        day.send([Job(name, features, {"queue": queues.pop(), "max_retries": RETRIES}, seconds)])


def break_broker(prefixes: tuple[str, ...], day: RealDay, chance: Random) -> None:
    """Cause one of the faults of brokers.py whose name has one of these beginnings."""
    faults = {name: fault for name, fault in day.broker.faults().items() if name.startswith(prefixes)}
    (name,) = chance.choices([*faults], [weight for weight, _ in faults.values()])
    with _fault(day, name, "outage"):
        faults[name][1](chance, day.wait)
        day.wait(0.5 if "cut" in name else 0)  # it happens when the bytes come
        day.broker.heal()


def fail_over(day: RealDay, _chance: Random) -> None:
    """Let a synchronous replica take over."""
    with _fault(day, "failover", "outage"):
        day.broker.fail_over()


def take_store_down(day: RealDay, chance: Random) -> None:
    """Take RabbitMQ's store away for longer than rule 2 reaches back. Perhaps messages return during that time."""
    day.send(plan_send(chance, day.new_name(), day.plan, 0.8))
    with _fault(day, "store: down", "outage"), day.broker.down():
        day.wait(chance.uniform(0.1, 1))
        if chance.random() < 0.5:
            kill_worker(day, chance)
        day.wait(LAST_SECOND + day.slack)


def _go_on_in_vain(day: RealDay, chance: Random) -> None:
    if chance.random() < 0.5:
        day.send(plan_send(chance, "lost", day.plan, 0.3))
    day.wait(chance.uniform(0.3, 1.5))


def fail_over_with_loss(day: RealDay, chance: Random) -> None:
    """Let an asynchronous replica take over, which lacks the last commits."""
    with _fault(day, "asynchronous failover", REWIND):
        day.broker.stop_replication()
        _go_on_in_vain(day, chance)
        with day.disconnected():
            day.broker.fail_over()


def restore_backup(day: RealDay, chance: Random) -> None:
    """Restore a backup: on PostgreSQL under running workers, on SQLite without them, as the manual demands."""
    with _fault(day, "backup restored", REWIND):
        day.broker.back_up()
        _go_on_in_vain(day, chance)
        count = day.kill_workers() if "sqlite" in day.plan.has else 0
        with day.disconnected():
            day.broker.restore()
    for _ in range(count):
        day.start_worker()


# Aimed kills. A kill at a random time hardly ever meets the milliseconds in which a job moves.


def _send_and_follow(day: Day, jobs: Sequence[Job]) -> Iterator[tuple[Entry, Entry, str]]:
    """Send jobs, and yield whenever a handler of any job begins or leaves. Give up in time: queues may be paused.

    Yields the job's entry `sending`, the run's entry `began`, and "began" or how the handler has left.
    """
    entries, deadline = day.ledger.read(), time.monotonic() + SECONDS
    planned = {each.job: each for each in entries if each.what == "sending"}
    runs = {each.run: each for each in entries if each.what == "began"}
    day.send(jobs)
    while time.monotonic() < deadline:
        for entry in day.ledger.news():
            if entry.what == "sending":
                planned[entry.job] = entry
            elif entry.what in {"began", "left"}:
                yield planned[entry.job], runs.setdefault(entry.run, entry), getattr(entry, "how", "began")
        time.sleep(0.0005)


def _kill_after(day: RealDay, chance: Random, name: str, runs: Iterator[Entry], seconds: float) -> None:
    """Kill the worker of the first of the runs, some time after it is yielded. Without a run, kill any worker."""
    worker = next((worker for run in runs for worker in day.workers if worker.pid == run.worker), None)
    if worker is None:
        kill_worker(day, chance)
        return
    day.wait(seconds)
    with _fault(day, f"worker killed {name}", "kill"):
        worker.signal(signal.SIGKILL)


def _move_of(planned: Entry, run: Entry, how: str) -> str:
    if how == "raised":
        return "retry" if run.attempt < planned.options["max_retries"] else "death"
    if how == "began" and STARTS_ONCE & {*planned.features}:
        return "payment"
    return "parking" if how == "waits" else ""


def kill_at(move: str, day: RealDay, chance: Random) -> None:
    """Kill a worker while it stores a move of any job, or runs a payment. Send some jobs that will make this move."""
    wanted = {
        "parking": [chance.choice(("sleep", "children"))],
        "payment": ["payment" if "payment" in day.plan.features else "max_crashes"],
    }
    jobs = plan_targets(chance, day.new_name(), day.plan, *wanted.get(move, ()))
    for job in jobs[::2]:
        job.seconds = 0.3
        job.fails = {"retry": 1, "death": RETRIES + 1}.get(move, 0)
        job.options |= {"max_retries": 0} if move == "death" else {}
    # A move takes a few round trips. That of a job in a batch waits for a checkpoint.
    longest = chance.choice((0.002, 0.01, 0.1)) if day.plan.network == "loopback" else 0.15
    runs = (run for planned, run, how in _send_and_follow(day, jobs) if _move_of(planned, run, how) == move)
    _kill_after(day, chance, f"at a {move}", runs, chance.uniform(0, longest))


def kill_at_each_move(day: RealDay, chance: Random) -> None:
    """Kill at each kind of move in turn. On RabbitMQ a move has several parts, and a kill may come between them."""
    for move in ("retry", "death", "parking")[: 3 if "sql" in day.plan.has else 2]:
        kill_at(move, day, chance)


def kill_in_long_batch(day: RealDay, chance: Random) -> None:
    """Kill a worker that holds a message whose other jobs have finished too long ago for rule 2 to allow a repeat."""
    too_long = LAST_SECOND + day.slack + 0.2
    jobs = plan_batch(chance, day.new_name(), day.plan, too_long + 0.5)
    runs = (run for _, run, _ in _send_and_follow(day, jobs) if run.job == jobs[-1].name)
    _kill_after(day, chance, "in a long batch", runs, too_long)


def outlast_payment(day: RealDay, chance: Random) -> None:
    """Take the SQL database away between two steps of a payment, until the handler has given up storing the second."""
    options = {"queue": chance.choice(QUEUES), "max_retries": 0, "priority": "high"}
    feature, more = ("payment", {}) if "payment" in day.plan.features else ("max_crashes", {"max_crashes": 1})
    day.send([job := Job(day.new_name(), ["steps", feature], options | more, seconds=2)])
    _await(day, [job], lambda life: life.entries["kept"])
    with _fault(day, "store: down for long", "outage"), day.broker.down():
        for _ in range(LONG_OUTAGE):
            day.doze()
            if all(run.how for run in day.story().lives[job.name].runs):
                break


FAULTS = {
    "kill a worker": Action(Odds(6), kill_worker),
    "kill in a long batch": Action(Odds(6), kill_in_long_batch),
    "kill at a payment": Action(Odds(4), partial(kill_at, "payment")),
    "kill at a retry": Action(Odds(2), partial(kill_at, "retry")),
    "kill at a death": Action(Odds(2), partial(kill_at, "death")),
    "kill at a parking": Action(Odds(2, "sql"), partial(kill_at, "parking")),
    "kill at each move": Action(Odds(7, "rabbitmq"), kill_at_each_move),
    "kill a child": Action(Odds(2), kill_child),
    "stall a worker": Action(Odds(1), stall_worker),
    "stop impatiently": Action(Odds(1), stop_impatiently),
    "a job kills its process": Action(Odds(1, once=True), partial(send_crash, "kills process")),
    "a job kills its worker": Action(Odds(1.5, once=True), partial(send_crash, "kills worker")),
    "break the file": Action(Odds(2, "sqlite"), partial(break_broker, ("",))),
    "break the network or a server": Action(Odds(8, "network"), partial(break_broker, ("",))),
    "break RabbitMQ's server": Action(Odds(0.6, "rabbitmq"), partial(break_broker, ("server", "memory"))),
    "take the store down": Action(Odds(4, "rabbitmq store"), take_store_down),
    "a long outage in a payment": Action(Odds(2, "sql network", once=True), outlast_payment),
    "one worker loses the broker": Action(Odds(3, "network"), partial(cut_off, "broker")),
    "one worker loses the store": Action(Odds(6, "rabbitmq store"), partial(cut_off, "store")),
    "a password changes": Action(Odds(3, "network"), change_password),
    "a reply queue refuses": Action(Odds(3, "rabbitmq"), refuse_replies),
    "fail over": Action(Odds(1, "postgresql", once=True), fail_over),
    "fail over with loss": Action(Odds(3, "postgresql", once=True), fail_over_with_loss),
    "restore PostgreSQL": Action(Odds(2, "postgresql", once=True), restore_backup),
    "restore SQLite": Action(Odds(1.5, "sqlite", once=True), restore_backup),
}
ACTIONS = OPERATORS | FAULTS
ADD_A_WORKER = {
    "more workers",
    "a long job",
    "one worker loses the broker",
    "one worker loses the store",
    "a password changes",
}
