"""Jobs that wait. Its apps name brokers in memory, so a worker must take its own from `--url` or LEVERET_URL."""

from __future__ import annotations

import asyncio
import os

import leveret

app = leveret.App("memory://waiting", defaults={"queue": os.environ["WAITING_QUEUE"]})
other = leveret.App("memory://other")


@app.task(max_retries=0)
def double(number: int) -> int:
    """Fail for negative numbers."""
    if number < 0:
        raise ValueError(number)
    return 2 * number


@app.task
async def pair(number: int) -> int:
    """Wait for two children at the same time."""
    job = leveret.current_job()
    return sum(await asyncio.gather(*(job.call_async(name, double.args(number)) for name in "ab")))


@app.task
def flow(numbers: list[int]) -> tuple[list[int | None], str]:
    """Use each kind of step."""
    job = leveret.current_job()
    ends = job.start("parts", [*map(double.args, numbers), pair.args(5)]).ends()
    job.sleep("short", 0.05)
    return [end.result for end in ends], job.step("upper", str.upper, job.receive("word"))


@app.task
def tree(name: str, depth: int) -> None:
    """Wait for a child, which waits for its own. The last one waits for a value."""
    job = leveret.current_job()
    if depth:
        job.call("child", tree.options(id=f"{name}x").args(f"{name}x", depth - 1))
    job.receive("never")


@app.task
def approval(_foreign: object = None) -> str:
    """Keep a step, and wait for a value."""
    return leveret.current_job().step("first", str, "kept ") + leveret.current_job().receive("word", type=str)
