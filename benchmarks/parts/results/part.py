"""Part `results`: results read a second, in one loop, by programs in C++ and in Python.

The jobs finish before the loop begins, so only reading is measured. Both programs must read the same results.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import leveret
from measure import LEVERET, PYTHON, ROOT, Contender, NotMeasuredError, Row, answer_of, compare

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from support.rabbitmq_node import RabbitNode

JOBS = 100_000
PROGRAMS = ROOT / "benchmarks/parts/results"


def _compile(folder: Path) -> None:
    words = answer_of([LEVERET, "config", "--json"])
    program = [str(PROGRAMS / "read.cpp"), "-o", str(folder / "read")]
    command = ["g++", "-std=c++17", "-O2", *words["cflags"].split(), *program, *words["libs"].split()]
    subprocess.run(command, check=True)
    source = ROOT / "examples/quickstart/worker_sim.cpp"
    subprocess.run(
        [LEVERET, "build", str(source), "-o", str(folder / "work.so")], check=True, stdout=subprocess.DEVNULL
    )


def read(command: Sequence[str], url: str, plugin: Path) -> tuple[float, None]:
    """Return how many results a second a program reads."""
    environ = {**os.environ, "LEVERET_URL": url}
    with subprocess.Popen(
        [*command, str(JOBS)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environ
    ) as program:
        assert program.stdin is not None  # noqa: S101 - for the type checker
        assert program.stdout is not None  # noqa: S101 - likewise
        program.stdout.readline()
        answer_of([LEVERET, "worker", str(plugin), "--threads", "2", "--burst", "--json"], environ=environ)
        answer, _ = program.communicate("go\n")
    if program.returncode != 0:
        raise NotMeasuredError("its program failed")
    return JOBS / float(answer.split()[0]), None


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    rows: list[Row] = []
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        folder = Path(temporary)
        _compile(folder)
        languages = {"Python": [PYTHON, str(PROGRAMS / "read.py")], "C++": [str(folder / "read")]}
        for broker, url in (("SQLite", f"sqlite:///{folder}/jobs.db"), ("RabbitMQ", node.url)):
            contenders = []
            for name, command in languages.items():
                row = Row(
                    "results", f"results in one loop, {broker}", name, leveret.__version__, "suite.py results", JOBS
                )
                row.reference, row.unit = "Python", "results/s"

                def once(command: Sequence[str] = command, at: str = url) -> tuple[float, None]:
                    return read(command, at, folder / "work.so")

                contenders.append(Contender(row, once))
            rows += compare(contenders, rounds, say, [])
    return rows
