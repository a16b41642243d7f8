"""Publishes jobs to Celery's broker, in a place and a format in which its workers will run them."""

from __future__ import annotations

from contextlib import nullcontext
from functools import cache, partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

from leveret import _core
from leveret.celery._migrate.brokers import is_rabbitmq
from leveret.celery._migrate.celery_workers import has_had_workers, running_workers
from leveret.celery._migrate.confirms import Confirms
from leveret.celery._migrate.formats import FORMATS, accepted, body_in
from leveret.celery._migrate.queue_facts import state_of
from leveret.celery._migrate.redis_lists import Redis

if TYPE_CHECKING:
    from leveret.celery._migrate.redis_keys import RedisKeys
    from leveret.celery._migrate.report import Report

_FIRST_DELAY, _DELAYED_DELIVERY, _DELAY_BITS = "celery_delayed_27", "celery_delayed_delivery", 28
"""Where Celery's delayed delivery begins and ends, and the words of a routing key that give its seconds."""
_GIVE_STEPS = "give Celery's priority_steps and sep with --transport-options"


class Returning(NamedTuple):
    """A job in Celery's protocol 2."""

    queue: str
    headers: dict[str, Any]
    args: list[Any]
    kwargs: dict[str, Any]
    priority: int
    due: int
    """Milliseconds since 1970, or 0."""


class Publisher:
    """Celery's side of the way back."""

    def __init__(self, conf: Any, report: Report, celery: Any, origin: str | None, *, needs_reader: bool) -> None:
        """With `needs_reader`, a job stays if Celery's workers do not read its queue. Raises ValueError.

        `origin` is the virtual host or database from which the site has moved, if that is not this one.
        """
        self._origin = origin
        self._conf, self._report, self._celery, self._needs_reader = conf, report, celery, needs_reader
        self._channel = celery.channel()
        self._producer = import_module("kombu").Producer(self._channel)
        self._is_amqp = is_rabbitmq(celery)
        redis = None if self._is_amqp else Redis(celery, conf, [], only=False)
        self._has_priorities = redis is None or self._knows_lists(redis.keys)
        self._doubts_plain_list = redis is not None and not self._has_priorities and not redis.reads_plain_lists()
        self._is_unused = redis is not None and not redis.keys.used_prefixes
        self._has_had_workers = self._is_amqp and has_had_workers(celery, conf)
        self._state = cache(partial(state_of, celery))
        self._confirms = Confirms(self._channel) if self._is_amqp else None
        self._batch: list[dict[str, Any]] = []
        if not self._has_priorities:
            self._channel.priority_steps = [0]
        # A worker of a quorum queue that holds jobs with an ETA takes no others.
        self._delays_natively = self._is_amqp and state_of(celery, _FIRST_DELAY) is not None
        self._declared: set[str] = set()
        self._workers = running_workers(celery, conf, by_plain_list=not self._has_priorities)
        self._accepted = accepted(conf)

    def _knows_lists(self, keys: RedisKeys) -> bool:
        """Tell whether the names of the lists for priorities are known. Raises ValueError if that of no list is."""
        given, others = self._celery.transport_options, keys.used_prefixes - {keys.prefix}
        if others and not keys.is_prefix_sure:
            raise ValueError(
                f'cannot migrate: Celery has queues there under the key prefix "{min(others)}"; '
                'give the global_keyprefix of this site with --transport-options, or "" if it has none'
            )
        self._report.note(*keys.doubts())
        steps = given.get("priority_steps")
        knows_sep = not keys.has_other_sep and bool(keys.used_prefixes or "sep" in given)
        if steps and 0 not in steps and not knows_sep:
            raise ValueError(
                "cannot migrate with priority_steps that lack 0: give Celery's sep with --transport-options"
            )
        return bool(steps) and knows_sep

    def _check_place(self, queue: str) -> None:
        """Raise ValueError if something shows that a later worker may not find the jobs."""
        if self._is_unused:
            raise ValueError("Celery has never used this Redis database; check its URL, or start a Celery worker")
        if self._origin is not None:
            place = "virtual host" if self._is_amqp else "Redis database"
            raise ValueError(
                f'the site has moved from the {place} "{self._origin}", not from this one; check its URL, or start a '
                "Celery worker"
            )
        if self._has_had_workers and self._needs_reader and not self._state(queue):
            raise ValueError(
                "Celery's workers have never read its queue in this virtual host; check its URL, start a worker, or "
                "name the queue with -Q"
            )
        if self._doubts_plain_list:
            raise ValueError(
                f"nothing shows that Celery reads the plain list of its queue; start a Celery worker, or {_GIVE_STEPS}"
                """; if it has no such settings, give '{"priority_steps": [0, 3, 6, 9]}'"""
            )

    def _format(self, queue: str, task: str) -> str:
        """Return the format for a job. Raises ValueError if a worker may delete the job, or none would get it."""
        readers = [each for each in self._workers if each.formats and (each.queues is None or queue in each.queues)]
        for each in readers:
            if each.tasks is not None and task not in each.tasks:
                raise ValueError(f"{each.name} lacks its task, and would delete it; let a Leveret worker finish it")
        if not readers and not all(each.formats for each in self._workers):
            raise ValueError(
                "a Celery worker does not answer, so it may accept no format that is installed here; run the command "
                "again when it is idle, or stop it and give the app its accept_content"
                + ("" if self._is_amqp else f"; if its priority_steps lack 0, {_GIVE_STEPS}")
            )
        if not self._workers:
            self._check_place(queue)
        if self._workers and not readers and self._needs_reader:
            raise ValueError("no Celery worker reads its queue; start one, or name the queue with -Q")
        asked = readers or self._workers
        found = [name for name in FORMATS if all(name in each.formats for each in asked)] if asked else self._accepted
        if not found:
            raise ValueError("Celery accepts no format that is installed here; add json to its accept_content")
        if not asked:
            self._report.note(f"no Celery worker answers; the jobs are in {found[0]}, by the app's accept_content")
        return found[0]

    def add(self, job: Returning) -> None:
        """Add a job to the batch, except in a dry run. Raises TypeError or ValueError if it must stay."""
        about = body_in(self._format(job.queue, job.headers["task"]), job.args, job.kwargs)
        if job.priority and not self._has_priorities:
            self._report.note(
                "jobs with a priority go to the plain list of their queue, which Celery reads first; to keep "
                f"priorities, {_GIVE_STEPS}"
            )
        if self._report.dry_run:
            return
        if self._is_amqp and job.queue not in self._declared:  # on Redis, workers read a list without any binding
            self._declare(job.queue)
        key, delay = job.queue, min((job.due - _core.wall_clock()) // 1000, 2**_DELAY_BITS - 1)
        if self._delays_natively and delay > 0:
            about["exchange"] = _FIRST_DELAY
            key = import_module("kombu.transport.native_delayed_delivery").calculate_routing_key(delay, key)
        about |= {"priority": job.priority, "headers": job.headers, "correlation_id": job.headers["id"]}
        self._batch.append(about | {"routing_key": key})

    def publish(self) -> set[int]:
        """Wait until the broker has stored the batch. Return the places of the jobs that it has refused."""
        batch, self._batch = self._batch, []
        with self._confirms.together(len(batch)) if self._confirms else nullcontext(list[bool]()) as stored:
            for about in batch:
                self._producer.publish(delivery_mode=2, **about)
        return {place for place, is_stored in enumerate(stored) if not is_stored}

    def _declare(self, name: str) -> None:
        """Create a queue as the app's Celery workers would. One that exists stays as it is, whatever its type."""
        conf, kombu = self._conf, import_module("kombu")
        if not self._state(name):
            self._report.note(f"Celery had no queue {name} there, so it was created; if it should exist, check the URL")
            kind = {"x-queue-type": "quorum"} if conf.get("task_default_queue_type") == "quorum" else {}
            given = next((each for each in conf.task_queues or () if getattr(each, "name", "") == name), None)
            queue = (given or kombu.Queue(name, queue_arguments=kind))(self._channel)
            queue.max_priority = queue.max_priority or conf.task_queue_max_priority
            queue.declare()
        if self._delays_natively:  # with "#", the queue "mail" would also get the jobs for "bulk.mail"
            self._channel.queue_bind(name, _DELAYED_DELIVERY, "*." * _DELAY_BITS + name)
        self._declared.add(name)
