"""On PostgreSQL and SQLite, a wait reads the results that it needs, and not those of all earlier sends."""

import asyncio
from contextlib import closing
from pathlib import Path

import leveret
import pytest
from support.processes import PATIENCE
from system.postgresql.test_round_trips import Relay

pytestmark = pytest.mark.more

SIZE = 400_000


@pytest.fixture(params=["sqlite", "postgresql"])
def sender(request, url_on):
    """A task, a function that runs its jobs, and one that says how many bytes its app has read."""
    url = url_on(request.param)

    def task_of(app):
        @app.task(name="export")
        def export(size: int) -> str:
            return "x" * size

        return export

    with leveret.App(url) as working:
        task_of(working)
        if request.param == "sqlite":
            with leveret.App(url) as app:
                yield task_of(app), working.worker, lambda: int(Path("/proc/self/io").read_text().split()[1])
            return
        port = request.getfixturevalue("postgres").port
        with closing(Relay(port)) as relay, leveret.App(url.replace(f":{port}", f":{relay.port}")) as app:
            yield task_of(app), working.worker, lambda: relay.received


@pytest.mark.parametrize("holds_jobs", [False, True])
def test_the_first_results_are_read_without_the_earlier_ones(sender, holds_jobs):
    export, worker, read = sender
    earlier = [export.send(SIZE) for _ in range(10)]
    if not holds_jobs:
        earlier.clear()
    small = [export.send(size) for size in (1, 2, 3)]
    worker().run_until_idle(PATIENCE)

    before = read()
    assert [job.result(PATIENCE) for job in small] == ["x", "xx", "xxx"]
    assert read() - before < SIZE
    assert [len(job.result(PATIENCE)) for job in earlier] == [SIZE] * len(earlier)


def test_results_that_come_later_reach_threads_and_coroutines_that_look_them_up(sender):
    export, worker, _ = sender
    export.send(0)

    async def wait_for(jobs):
        return await asyncio.wait_for(asyncio.gather(*jobs), PATIENCE)

    with worker():
        assert export.options(delay=0.2).send(1).result(PATIENCE) == "x"
        assert asyncio.run(wait_for([export.options(delay=0.2).send(n) for n in (2, 3)])) == ["xx", "xxx"]
        jobs = [export.send(n) for n in range(40)]  # from the 32nd on, the app watches its address
        assert [len(job.result(PATIENCE)) for job in jobs] == list(range(40))
