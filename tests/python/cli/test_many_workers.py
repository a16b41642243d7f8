"""`leveret top` and `leveret inspect workers` stay readable with many workers, whose hosts have long names."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Any

from leveret._tasks.publishing import connection_of
from support.processes import leveret as command

if TYPE_CHECKING:
    from pathlib import Path

    import leveret

WORKERS = 200
STORE = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.executemany("INSERT INTO report VALUES('worker', ?, ?, ?, ?)", [line.split("\\t") for line in sys.stdin])
db.commit()
"""


def report(number: int, now: int, **fields: Any) -> dict[str, Any]:
    """Return what a worker reports that runs one job. Two of a host have the same process id, as in containers."""
    host = f"production-eu-central-images-{number // 2:03}.internal.example.com"
    job = {"id": f"order-{number}", "task": "resize", "since": now - 1000 * number}
    ends = {"succeeded": 10 * number, "retried": 0, "dead": 0, "cancelled": 0}
    return {
        "name": f"{host}:7",
        "host": host,
        "pid": 7,
        "version": "1",
        "state": "running",
        "queues": ["default", "default.ordered.*"],
        "tasks": "resize",
        "threads": 8,
        "started": now - 1_000_000 - number,
        **ends,
        "running": [job],
        "measures": {"tasks": {}, "queues": {}, "failures": [], "samples": []},
        **fields,
    }


def test_many_workers_are_summed_up_and_told_apart(app: leveret.App, url: str, tmp_path: Path) -> None:
    connection_of(app).client().declare("default")
    now = time.time_ns() // 1_000_000
    reports = [report(number, now) for number in range(WORKERS)]
    reports += [report(WORKERS, now, state="stopped")]
    rows = "".join(f"{n}\t{now}\t{now + 3_600_000}\t{json.dumps(one)}\n" for n, one in enumerate(reports))
    subprocess.run([sys.executable, "-c", STORE, tmp_path / "jobs.db"], input=rows, text=True, check=True, timeout=240)

    seen = json.loads(command("top", "--once", "--interval", "0.2", "--json", "--url", url).stdout)
    assert len(seen["workers"]) == WORKERS
    assert "measures" not in seen["workers"][0]
    assert max(worker["jobs_per_s"] for worker in seen["workers"]) == 2.0
    assert {worker["failures_per_s"] for worker in seen["workers"]} == {0.0}

    table = command("top", "--once", "--interval", "0.2", "--url", url).stdout
    assert "200 workers, 200 jobs on 1,600 threads" in table
    assert "ordered" not in table
    lines = [line for line in table.splitlines() if "resize" in line]
    assert "order-199" in lines[0], "what has run longest comes first"
    assert "example.com" not in lines[0]
    assert "images-099:7" in lines[0]
    inspected = command("inspect", "workers", "--url", url).stdout
    assert max(map(len, inspected.splitlines())) < 140
    assert len(app.workers()) == WORKERS
