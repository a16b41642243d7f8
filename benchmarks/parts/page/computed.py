"""A worker on memory:// that runs the quickstart's jobs, 1,000 steps each: `computed.py PLUGIN THREADS JOBS`."""

import json
import sys

import leveret
from leveret import _core
from leveret._structs import WorkerOptions

plugin, threads, jobs = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
with leveret.App("memory://") as app:

    @app.native(name="work", queue="bench", ignore_result=True)
    def work(id: int, value: int = 3) -> int:  # noqa: A002 - the quickstart's signature
        """Run in C++."""
        raise NotImplementedError

    work.send_many((number, number % 25) for number in range(jobs))
    # Time from the first delivery to the last settlement, because a burst worker checks its empty queues twice before
    # it exits.
    worker = _core.Worker(WorkerOptions("memory://", [plugin], ["bench"], threads, burst=True))
    worker.start()
    worker.wait_finished(600.0)
    counts = worker.stop(10.0)
    if counts["succeeded"] != jobs:
        sys.exit(f"of {jobs} jobs {counts['succeeded']} succeeded")
    print(json.dumps({"seconds": counts["seconds"]}))
