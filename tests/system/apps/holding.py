"""Jobs for the tests of partial outages, which also run next to Redis or without a store."""

import os
import time
from pathlib import Path

import leveret

app = leveret.App()


@app.task(max_retries=1, backoff=0.01)
def child(n: int) -> int:
    """Report progress, and fail once for 1."""
    job = leveret.current_job()
    job.set_progress(0.5)
    if n == 1 and job.retry_count == 0:
        raise ArithmeticError(n)
    return n


@app.task(max_retries=0)
def hold(n: int, file: str = ".") -> int:
    """Run until the file exists, and fail for a negative number."""
    with Path("notes").open("a") as notes:
        notes.write(f"hold {n}\n")
    while not Path(file).exists():
        time.sleep(0.01)
    if n < 0:
        raise ArithmeticError(n)
    return n


if "postgresql" in os.environ["LEVERET_URL"]:

    @app.task(limit=leveret.at_most(3))
    def export(n: int) -> int:
        """Need a permit."""
        return hold(n)
