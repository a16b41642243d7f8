"""The tasks of `leveret bench --python`. They do no work, so only the overhead is measured."""

import asyncio

import leveret

NAP_SECONDS = 0.01

app = leveret.App()


@app.task(name="bench_add", ignore_result=True)
def add(x: int, y: int) -> None:
    """Take two numbers, and do nothing with them."""
    del x, y


@app.task(name="bench_nap", ignore_result=True)
async def nap() -> None:
    """Wait as for an answer over a network."""
    await asyncio.sleep(NAP_SECONDS)
