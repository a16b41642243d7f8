"""Part `around`: what an application pays for headers and for hearing of each job's end, compared with results.

A worker with one thread drains trivial Python jobs, from large messages and from a message for each job. The rates
count from its first delivery to its last settlement. The processor time is that of the worker, with its start. A stored
result is of no use until a program reads it, so one row includes that.
"""

from __future__ import annotations

import functools
import os
import subprocess
import tempfile
import uuid
from pathlib import Path
from typing import IO, TYPE_CHECKING, cast

import leveret
from measure import LEVERET, PYTHON, ROOT, Contender, NotMeasuredError, Row, answer_of, compare, used_so_far

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.rabbitmq_node import RabbitNode

SIZES = {
    "in messages of 64 KiB, SQLite": (2_000_000, 65_536),
    "in a message each, SQLite": (30_000, 1),
    "in messages of 64 KiB, RabbitMQ": (1_000_000, 65_536),
    "in a message each, RabbitMQ": (10_000, 1),
}
"""The number of jobs, and `batch_bytes`."""
PROGRAM = ROOT / "benchmarks/parts/around/jobs.py"
NOTHING = "nothing"
READ = "results read"
AROUND = {
    NOTHING: "no headers, no middleware, no results",
    "headers": "Middleware.sending sets one header",
    "results": "each job's result is stored",
    READ: "the program that sent the jobs reads their results, too",
    "ended": "Middleware.ended hears of each job",
}


def drain(
    folder: Path, around: str, jobs: int, batch_bytes: int = 65_536, node: RabbitNode | None = None
) -> tuple[float, float]:
    """Send jobs, and return how many of them a worker runs a second, and the processor seconds for all."""
    name = uuid.uuid4().hex
    counted = folder / name
    environ = {
        **{key: value for key, value in os.environ.items() if not key.startswith("LEVERET_")},
        "LEVERET_URL": node.add_vhost(name) if node else f"sqlite:///{folder}/{name}.db",
        "BENCH_AROUND": around,
        "BENCH_BATCH_BYTES": str(batch_bytes),
        "BENCH_HEARD": str(counted),
        "PYTHONPATH": str(PROGRAM.parent),
    }
    sender = [PYTHON, str(PROGRAM), str(jobs)]
    worker = [LEVERET, "worker", "jobs:app", "--processes", "1", "--threads", "1", "--burst", "--json"]
    with subprocess.Popen(sender, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        cast("IO[str]", program.stdout).readline()
        before = used_so_far([])
        answer = answer_of(worker, environ=environ)
        used = used_so_far([]) - before
        read = [float(number) for number in program.communicate("\n")[0].split()]
    if node:
        node.ctl("eval", f'rabbit_vhost:delete(<<"{name}">>, <<"bench">>)')
    ran, took, heard = answer["succeeded"], str(answer["seconds"]), counted.read_text()
    if int(str(ran)) < jobs or (around == "ended" and int(heard) != jobs):
        raise NotMeasuredError(f"of {jobs:,} jobs {ran:,} ran, and {int(heard):,} ends were heard of")
    if around == READ and (not read or read[2] != jobs):
        raise NotMeasuredError(f"of {jobs:,} results {read[2:]} were read")
    return jobs / (float(took) + sum(read[:1])), used + sum(read[1:2])


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        contenders = []
        for size, (jobs, batch_bytes) in SIZES.items():
            for name, note in AROUND.items():
                row = Row("around", f"trivial Python jobs {size}", name, leveret.__version__, "suite.py around", jobs)
                row.reference, row.note = NOTHING, note
                broker = node if size.endswith("RabbitMQ") else None
                run = functools.partial(drain, Path(temporary), name, jobs, batch_bytes, broker)
                contenders.append(Contender(row, run))
        return compare(contenders, rounds, say)
