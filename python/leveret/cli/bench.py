"""`leveret bench`: rates of publishing and draining on this machine."""

import time
from typing import Any

import click

from leveret import _core
from leveret._admin.actions.purge import reset
from leveret._structs import WorkerOptions
from leveret._tasks.publishing import connection_of
from leveret.cli import _common
from leveret.cli.demo import demo_plugin, print_rates, rate, throwaway_url

QUEUE = "leveret-bench"
PATIENCE = 3600.0


@click.command("bench", epilog="Example: leveret bench --url amqp://localhost --jobs 1000000 --threads 4")
@click.option("--url", metavar="URL", help="The broker. Default: a SQLite file in a temporary directory.")
@_common.count_option("--jobs", "The number of jobs.", default=1_000_000, most=_common.MOST_JOBS)
@_common.count_option("--threads", "The worker's threads.", default=4, most=_common.MOST_THREADS)
@click.option(
    "--results", type=click.Choice(["on", "off"]), default="off", show_default=True, help="Whether results are stored."
)
@_common.count_option("--shards", "Spread the queue over this number of the broker's queues.", default=1, most=256)
@click.option("--python", is_flag=True, help="Measure Python handlers, coroutines, single sends and the start instead.")
@click.option(
    "--rounds",
    type=_common.count(1_000),
    metavar="ROUNDS",
    help="With --python: the number of measurements. Default: 5.",
)
@_common.as_json
def command(
    url: str | None,
    jobs: int,
    threads: int,
    results: str,
    shards: int,
    python: bool,
    rounds: int | None,
    as_json: bool,
) -> int:
    """Measure how many jobs this machine sends and runs in a second. The jobs do nothing.

    Compare only figures of the same machine and hour. With --python, the exit code is 1 if a worker did not run every
    job once.
    """
    if python:
        if shards > 1:
            raise ValueError("--python cannot be combined with --shards: its jobs go to one queue")
        return _python(url, jobs, rounds or 5, threads, results, as_json=as_json)
    if rounds is not None:
        raise ValueError("--rounds needs --python")
    plugin = demo_plugin()
    with throwaway_url(url, "leveret-bench-") as broker:
        report = run(broker, str(plugin), jobs, threads, shards, results=results == "on")
    if as_json:
        _common.emit(report)
    else:
        spread = f", {shards} shards" if shards > 1 else ""
        title = f"{report['url']}, {threads} threads, results {results}{spread}"
        print_rates(report, ["publish", "drain"], title)
    return 0


def _python(url: str | None, jobs: int, rounds: int, threads: int, results: str, *, as_json: bool) -> int:
    from leveret.cli import _bench_python

    if results == "on":
        raise ValueError("--python cannot be combined with --results on: its jobs have no results")
    if url is not None:
        url = _common.shared_url(url)
    with throwaway_url(url, "leveret-bench-") as broker, _common.Progress(shown=not as_json) as bars:
        report = _bench_python.run(broker, jobs, rounds, threads, bars, named=url is not None)
    if as_json:
        _common.emit(report)
    else:
        _bench_python.show(report)
    _bench_python.check(report)
    return 0


def run(url: str, plugin: str, number: int, threads: int, shards: int, *, results: bool) -> dict[str, Any]:
    """Measure; raise ClickException if the worker did not run every job."""
    import leveret

    # Shards stay when a run is over, and workers would find them.
    queue = QUEUE if shards == 1 else f"{QUEUE}-{shards}"
    with leveret.App(url) as app:

        @app.native(queue=queue, shards=shards, ignore_result=not results)
        def noop() -> None:
            raise NotImplementedError

        broker = connection_of(app).client()
        reset(broker, queue, shards)  # what a killed bench left
        began = time.perf_counter()
        sent = len(noop.send_many(() for _ in range(number)))
        published = time.perf_counter() - began

        worker = _core.Worker(WorkerOptions(url, [plugin], [queue], threads, burst=True))
        worker.start()
        finished = worker.wait_finished(PATIENCE)
        counts = worker.stop(10.0)
        reset(broker, queue, shards)
        shown = app.url
    if not finished:
        raise click.ClickException(f"the worker did not run all jobs of {queue} within {PATIENCE:.0f} s")
    if (sent, counts["succeeded"], counts["dead"]) != (number, number, 0):
        raise click.ClickException(
            f"of {number} jobs {sent} were sent, {counts['succeeded']} succeeded and {counts['dead']} are dead"
        )
    return {
        "url": shown,
        "jobs": number,
        "threads": threads,
        "results": results,
        "shards": shards,
        "publish": rate(number, published),
        "drain": rate(counts["succeeded"], counts["seconds"]),
    }
