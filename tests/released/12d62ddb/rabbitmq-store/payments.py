"""A task whose jobs die, and one whose jobs are scheduled."""

from tasks import app


@app.task(max_retries=0)
def pay(amount: int) -> int:
    raise ValueError(amount)


@app.task(queue="later")
def length(text: str) -> int:
    return len(text)
