"""`leveret queues`."""

from __future__ import annotations

import os
import sys
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import click

from leveret._admin.brokers import store_outage
from leveret._admin.queues.listing import Queue, list_queues
from leveret._base.queue_names import main_queue
from leveret.cli import _common, _unread_check

if TYPE_CHECKING:
    from collections.abc import Sequence


_COUNTED_EXACTLY = 10_000
_SIGNAL_SECONDS = 0.1
"""How often the main thread wakes. It must handle all signals, and one that another thread gets does not wake it."""


def queue_columns(queues: Sequence[Queue]) -> dict[str, list[int | str | None]]:
    """Return the columns of a table of queues, by their headings. All counts are of jobs."""
    columns: dict[str, list[int | str | None]] = {
        "queue": [each.name for each in queues],
        "queued": [_queued(each) for each in queues],
        "scheduled": [_jobs(each, each.delayed_jobs, each.delayed) for each in queues],
        "running": [_jobs(each, each.running_jobs, each.running) for each in queues],
        "dead": [_jobs(each, None if each.dead_at_least else each.dead, each.dead) for each in queues],
        "workers": [each.consumers for each in queues],
    }
    if any(each.parked for each in queues):
        columns["parked"] = [_jobs(each, each.parked, None) for each in queues]
    if any(each.paused for each in queues):
        columns["paused"] = [_common.pause_text(each) for each in queues]
    return columns


def _queued(queue: Queue) -> int | str | None:
    return _jobs(queue, queue.ready_jobs if queue.ready else queue.waiting, queue.waiting)


def _jobs(queue: Queue, count: int | None, least: int | None) -> int | str | None:
    """Return a count of jobs, or else the least that it can be. ~ marks one that the broker has not counted again."""
    if count is None:
        return least and f"at least {least:,}"
    return f"~{count:,}" if queue.approximate and count > _COUNTED_EXACTLY else count


def _serve_metrics(address: str, url: str, names: list[str]) -> NoReturn:
    import signal

    from leveret._jobs.connection import close_all
    from leveret._monitoring import broker_metrics, metrics, server

    with suppress(KeyboardInterrupt):
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        server.serve(address, partial(metrics.answer_of_queues, broker_metrics.Watch(alone=True), url, names))
        print(f"The metrics of {_common.shown_url(url)} are at {address}/metrics - press Ctrl-C to stop", flush=True)
        while True:
            time.sleep(_SIGNAL_SECONDS)
    close_all()
    # Threads may still serve requests. Python 3.13 can crash if it shuts down meanwhile: python/cpython#124878.
    os._exit(0)


@click.command("queues", epilog="Example: leveret queues --url amqp://localhost --queue native --json")
@_common.queue_options
@_common.url_option
@click.option("--serve", metavar="HOST:PORT", help="Answer /metrics for Prometheus until Ctrl-C, also without workers.")
@_common.as_json
def command(names: tuple[str, ...], queues: tuple[str, ...], url: str | None, serve: str | None, as_json: bool) -> None:
    """Show how many jobs of QUEUEs are queued, scheduled, running or dead.

    Without names, it shows all queues. RabbitMQ cannot list its queues: there it shows `default`, `native`, those
    that workers read, and other queues of Leveret's programs in which jobs wait. A dash means that the broker
    cannot tell.

    `queued` includes the jobs that workers have received and not started; workers report these every 5 seconds.
    RabbitMQ counts messages, which have one job or many, so there a number may be "at least".

    `parked` counts jobs that wait for a limit, for children, for a value or in a sleep. It appears if there are some.
    """
    if serve:
        _serve_metrics(serve, _common.shared_url(url), [*names, *queues] or ["default", "native"])
    broker = _common.existing_broker(url)
    named, lists = [*names, *queues], broker.abilities().lists_queues
    noted = [] if named or lists else _unread_check.noted_queues(broker, ())[0]
    found = list_queues(broker, named, likely=[main_queue(each.name) for each in noted if each.waiting])
    if outage := store_outage(broker):
        print(
            f"leveret queues: scheduled, parked and dead jobs are not counted, because {_common.plain(outage)}",
            file=sys.stderr,
        )
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queues": [queue.as_json() for queue in found]})
    elif not found:
        unlisted = (
            "" if lists else " that Leveret has used; RabbitMQ cannot list others, so name them: leveret queues NAME"
        )
        print(f"no queues at {broker.where()}{unlisted}")
    else:
        columns = queue_columns(list(filter(_common.in_table, found)))
        _common.print_table(list(columns), list(zip(*columns.values(), strict=True)), title=broker.where())
