"""A task whose jobs die."""

from tasks import app


@app.task(max_retries=0)
def pay(amount: int) -> int:
    raise ValueError(amount)
