"""DBOS's side of `waiting.py workflows`: dbos_peer.py URL SERVER_PID JOBS. Prints the server's processor seconds."""

import json
import sys

from dbos import DBOS
from measure import processor_seconds


@DBOS.step()
def same(n: int) -> int:
    """Do nothing."""
    return n


@DBOS.workflow()
def stepper(steps: int) -> None:
    """Do steps that do nothing."""
    for n in range(steps):
        same(n)


def main() -> None:
    """Run the workflows from a queue, as Leveret does."""
    url, server, jobs = sys.argv[1:]
    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})
    DBOS.launch()
    queue = DBOS.register_queue("flows", worker_concurrency=8, polling_interval_sec=0.1)
    before = 0.0
    for count in (20, int(jobs)):
        before = processor_seconds([int(server)])
        for job in [queue.enqueue(stepper, 10) for _ in range(count)]:
            job.get_result()
    seconds = processor_seconds([int(server)]) - before
    DBOS.destroy()
    print(json.dumps({"seconds": seconds}))


if __name__ == "__main__":
    main()
