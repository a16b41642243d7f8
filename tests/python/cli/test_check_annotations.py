"""Tasks whose annotations name what is imported only for type checkers."""

from __future__ import annotations

import subprocess
import sys

import pytest

TASKS = """
import dataclasses
from typing import TYPE_CHECKING

import leveret

if TYPE_CHECKING:
    from collections.abc import Sequence
    from decimal import Decimal

app = leveret.App("sqlite:///jobs.db")

@dataclasses.dataclass
class Order:
    number: int
    lines: Sequence[int]

@app.native
def work(id: int, value: Decimal = 3) -> Decimal: ...

@app.task(unique_until="end")
def total(prices: Sequence[int], extra: list[Decimal], times: int = 1) -> Decimal:
    return (sum(prices) + sum(extra)) * times

@app.task
def count(order: Order) -> int:
    return order.number + len(order.lines)
"""
PROGRAM = """
import tasks

with tasks.app.worker():
    print(tasks.total.send([1, 2], [3], times=2).result(60), tasks.count.send(tasks.Order(7, [1, 2])).result(60))
"""


@pytest.fixture
def python(tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)

    def run(*words):
        done = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert "Traceback" not in done.stderr
        return done.stdout

    return run


def test_they_are_checked_against_plugins(python, demo_plugin) -> None:
    assert "3 in apps" in python("-m", "leveret", "check", "tasks:app", demo_plugin)


@pytest.mark.long("starts three programs, one of them a worker")
def test_they_are_sent_and_run(python) -> None:
    assert python("-c", PROGRAM) == "12 9\n"
    python("-m", "leveret", "send", "total", "[[1], [2]]")
    assert python("-m", "leveret", "worker", "tasks:app", "--burst").startswith("succeeded 1,")
