"""Python jobs that compute a given number of steps of the generator in worker_sim.cpp."""

import leveret

app = leveret.App()


@app.task(ignore_result=True)
def steps(value: int, count: int, end: int) -> None:
    """Compute the steps. The job is dead if its result differs from the one its sender expects."""
    x = value
    for _ in range(count):
        x = (x * 1664525 + 1013904223) % 2**32
    if x != end:
        raise leveret.Reject("computed something else")
