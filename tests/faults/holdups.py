"""Actions that hold up one worker or one sender. Each lasts until the other jobs have started, or rule 9 is broken."""

from __future__ import annotations

import re
import time
from contextlib import contextmanager
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

import pika

from faults.application import Site, note_sending
from faults.ledger import LONG
from faults.lives import STARTS_ONCE
from faults.plan import QUEUES, RETRIES, Job, plan_targets
from faults.progress import IN_TURN, PULSE, RECOVERY, allowed, late_jobs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from random import Random

    from support.proxy import ProxyProcess

    from faults.cast import Actor
    from faults.real_day import RealDay

WINDOW = 70
"""More messages than a worker prefetches."""
ORDERED_QUEUES = 16
SILENT_STORE = 15.0
"""Seconds after which a worker gives up a store that does not answer."""
PATIENCE = 150.0
"""Seconds. Only if no worker is ever idle does rule 9 not end a wait before."""
_LOGINS = {"amqp": ("guest", "guest"), "postgresql": ("app", "unchecked"), "redis": ("default", "unchecked")}


def _plain(day: RealDay, queue: str, count: int, *features: str, seconds: float = 0) -> list[Job]:
    name, options = day.new_name(), {"queue": queue, "max_retries": RETRIES}
    return [Job(f"{name}-{number}", [*features], options, seconds) for number in range(count)]


def _await_starts(day: RealDay, jobs: Sequence[Job], *, or_breach: bool = True) -> None:
    deadline = time.monotonic() + PATIENCE
    while True:
        story = day.story()
        waiting = [job.name for job in jobs if not (story.lives[job.name].runs or story.lives[job.name].ends)]
        if not waiting or (or_breach and any(late_jobs(story))):
            return
        assert time.monotonic() < deadline, f"{len(waiting)} jobs do not start, such as {waiting[0]}"
        day.doze()


def _send_and_await(day: RealDay, jobs: Sequence[Job]) -> None:
    day.send(jobs)
    _await_starts(day, jobs)


def _resume_all(day: RealDay) -> None:
    for queue in [*day.paused]:
        day.resume(queue)


def _stop_all_but(day: RealDay, worker: Actor) -> None:
    for other in [each for each in day.workers if each is not worker]:
        day.stop_worker(other)


@contextmanager
def _paused(day: RealDay, queue: str) -> Iterator[None]:
    day.pause(queue)
    day.wait(0.5)
    yield
    _resume_all(day)


@contextmanager
def _fault(day: RealDay, name: str, victim: Actor | None = None) -> Iterator[None]:
    since, spared = time.monotonic(), [worker.pid for worker in day.workers if worker is not victim]
    day.held_up = victim
    yield
    day.ledger.note("fault", name=name, kind="outage", since=since, spared=spared)
    day.held_up = None


def run_long_job(day: RealDay, chance: Random) -> None:
    """Let quick jobs widen a worker's prefetch. Its next jobs then last, while other workers go through a backlog."""
    if len(day.workers) == 1:
        day.start_worker()
    for worker in day.workers:
        day.await_worker(worker)
    queue, day.held_up = chance.choice(QUEUES), chance.choice(day.workers)
    (day.folder / LONG).write_text(str(day.held_up.pid))
    # Where jobs return to their place, the backlog must outlast the longest wait.
    lasts = 1 if "rabbitmq" in day.plan.has else 2.5 * allowed(day.slack)
    backlog = _plain(day, queue, 2 * WINDOW, "long", seconds=lasts * day.plan.threads * (len(day.workers) - 1) / WINDOW)
    with _paused(day, queue):
        day.send(_plain(day, queue, WINDOW))
        day.send(backlog)
    _await_starts(day, backlog if "rabbitmq" in day.plan.has else backlog[: WINDOW // 2])
    if "order" in day.plan.features:  # the worker with the long jobs has the turn of some keys
        ordered = _plain(day, QUEUES[0], ORDERED_QUEUES, "order", IN_TURN)
        _send_and_await(day, [replace(job, options=job.options | {"key": job.name}) for job in ordered])
    (day.folder / LONG).unlink()
    day.held_up = None


def fill_window(day: RealDay, chance: Random) -> None:
    """Send more jobs than a worker collects to a batch task whose calls never fill, and then other jobs."""
    _resume_all(day)
    _stop_all_but(day, chance.choice(day.workers))
    _send_and_await(day, _plain(day, QUEUES[0], 1))
    waiting = _plain(day, QUEUES[0], 2 * WINDOW + 10, "batch", "digest")
    day.send(waiting)
    _send_and_await(day, _plain(day, QUEUES[0], 3))
    _await_starts(day, waiting, or_breach=False)


def refuse_replies(day: RealDay, chance: Random) -> None:
    """Let RabbitMQ refuse the results for another sender, as it does if the server with its reply queue is down."""
    queue, unread = chance.choice(QUEUES), day.new_name()
    # For all who ask, a job whose result is refused is like one without a result.
    jobs = _plain(day, queue, WINDOW * len(day.workers), *([] if day.plan.store else ["ignore_result"]))
    with pika.BlockingConnection(pika.URLParameters(day.url.partition("?")[0] + "?heartbeat=0")) as connection:
        channel = connection.channel()
        with _paused(day, queue):
            with Site(day.folder, day.url, []).app as sender:
                sender.send_task("nothing", queue=unread)
                for job in jobs:
                    note_sending(day.ledger, asdict(job))
                    sent = sender.tasks["work"].options(**job.options).send(job.name, asdict(job))
                    day.ledger.note("sent", job.name, id=sent.id)
            replies = channel.basic_get(unread, auto_ack=True)[1].reply_to
            channel.queue_delete(replies)
            channel.queue_declare(replies, durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        with _fault(day, "a reply queue refuses"):
            _send_and_await(day, _plain(day, queue, 3))
            _await_starts(day, jobs)
            channel.queue_delete(replies)


def _start_behind_proxies(day: RealDay, part: str) -> tuple[Actor, list[ProxyProcess], str]:
    """Start a worker with proxies of its own before its broker or its store. Also return its user name there."""
    urls, place = day.broker.url.split("?results="), int(part == "store")
    scheme, _, rest = urls[place].partition("://")
    proxies = {port: day.new_proxy(int(port)) for port in re.findall(r"(?<=127\.0\.0\.1:)\d+", rest)}
    address = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(proxies[port[0]].port), rest.rpartition("@")[2])
    user, password = _LOGINS[scheme]
    urls[place] = f"{scheme}://{user}:{password}@{address}"
    worker = day.start_worker("?results=".join(urls))
    day.await_worker(worker)
    return worker, [*proxies.values()], user


def _begin_payments(day: RealDay, victim: Actor) -> None:
    """Try to let a worker begin payments from the store, which last until the file LONG is removed."""
    (day.folder / LONG).write_text(str(victim.pid))
    for _ in range(5):
        jobs = _plain(day, QUEUES[0], day.plan.threads * len(day.workers), "long", "max_crashes", seconds=0.5)
        _send_and_await(day, [replace(job, options=job.options | {"max_crashes": 1, "delay": 0.1}) for job in jobs])
        lives = day.story().lives
        if any(run.worker == victim.pid for job in jobs for run in lives[job.name].runs):
            return


def cut_off(part: str, day: RealDay, chance: Random, how: str = "") -> None:
    """Let one worker lose its "broker" or its "store", while it has jobs and gets more. A file cannot be lost."""
    part = part if day.plan.store in {"postgresql", "redis"} else "broker"
    how = how or chance.choice(("refused", "refused", "silent"))
    victim, proxies, user = _start_behind_proxies(day, part)
    notice = 0 if how != "silent" else SILENT_STORE if part == "store" else RECOVERY
    commands = {"refused": ("refuse", "reset"), "silent": ("blackhole both",), "password": (f"garble {user}", "reset")}
    jobs: list[Job] = []

    def tell(*words: str) -> None:
        for command in words:
            for proxy in proxies:
                proxy.tell(command)

    def send_some() -> None:
        singles = _plain(day, chance.choice(QUEUES), 2 * day.plan.threads * len(day.workers), seconds=0.2)
        for some in (singles, plan_targets(chance, day.new_name(), day.plan)):
            day.send(some)
            jobs.extend(job for job in some if not {"limit", "strict"} & {*job.features})  # the victim has permits

    _resume_all(day)
    if keeps_payments := part == "store" and "sql" in day.plan.has:
        day.held_up = victim
        _begin_payments(day, victim)
    send_some()
    jobs[:] = [job for job in jobs if not (keeps_payments and STARTS_ONCE & {*job.features})]  # it may just begin one
    with _fault(day, f"{part}: lost by one worker ({how})", victim):
        tell(*commands[how])
        day.ledger.note("cut off", worker=victim.pid, part=part, notice=notice)
        (day.folder / LONG).unlink(missing_ok=True)
        send_some()
        if part == "store":
            enough = len(day.pulses) + (notice + allowed(day.slack) + 1) / PULSE
            while len(day.pulses) < enough:
                day.doze()
            send_some()
        _await_starts(day, jobs)
        tell("pass", "accept")
    if how == "password" or chance.random() < 0.5:  # only then does it show whether the worker comes back
        _stop_all_but(day, victim)
        _send_and_await(day, _plain(day, chance.choice(QUEUES), 3))


def change_password(day: RealDay, chance: Random) -> None:
    """Let a server refuse one worker's login for a while. A proxy garbles it, because days share their RabbitMQ."""
    cut_off(chance.choice(("broker", "store")), day, chance, "password")
