"""A small shop: tasks for the pictures of the guide, and for work on the dashboard. Some of their jobs fail."""

from __future__ import annotations

import random
import time

import leveret
from leveret import cron, every

app = leveret.App()


class MailboxFullError(Exception):
    """The customer's mail server refused a mail."""


class UnreadableImageError(ValueError):
    """A file's content does not match the image format in its name."""


def _work(seconds: float) -> None:
    time.sleep(random.lognormvariate(0, 0.6) * seconds)


@app.task(queue="mails", max_retries=2, backoff=1)
def confirm_order(order: int, *, to: str) -> str:
    """Mail a customer that the order has arrived."""
    _work(0.03)
    if to.endswith("@old.example"):
        raise MailboxFullError(f"552 5.2.2 <{to}>: mailbox full")
    return f"sent for order {order}"


@app.task(queue="images", max_retries=0)
def resize(path: str, width: int) -> str:
    """Make a product's picture smaller."""
    _work(0.15)
    if path.endswith(".heic"):
        raise UnreadableImageError(f"cannot read {path}: expected JPEG, PNG or WebP, found HEIC")
    return path.replace(".", f"-{width}.")


@app.task(queue="reports", schedule=cron("0 6 * * mon", tz="Europe/Berlin"))
def sales_report(month: str = "this month") -> int:
    """Sum up a month's sales."""
    job = leveret.current_job()
    for part in range(40):
        job.set_progress(part / 40, f"{month}: reading sales, part {part + 1} of 40")
        _work(2)
    return 40


@app.task(queue="reports", schedule=every(seconds=30))
def update_stock() -> None:
    """Ask the warehouse what is left."""
    _work(0.5)


@app.task(queue="reports", schedule=cron("30 2 * * *", tz="Europe/Berlin"))
def delete_old_carts() -> None:
    """Delete carts that nobody has paid for a month."""
    _work(0.5)


@app.task(queue="exports")
def export_invoices(month: str) -> None:
    """Write a month's invoices for the accountant."""


def customers() -> None:
    """Order, upload and ask for reports, until the process is stopped."""
    with app:
        for month in ("October", "November"):
            sales_report.send(month)
        export_invoices.send("November")  # no worker takes from this queue
        confirm_order.options(delay=3600).send(1, to="remind@shop.example")
        print("the shop is open", flush=True)
        order = 48_200
        while True:
            order += 1
            host = random.choices(("mail.example", "old.example"), (250, 1))[0]  # noqa: S311
            confirm_order.send(order, to=f"customer{order}@{host}")
            if order % 3 == 0:
                ending = random.choices(("jpg", "heic"), (100, 1))[0]  # noqa: S311
                resize.send_many((f"products/{order}.{ending}", width) for width in (320, 640, 1280))
            _work(0.1)


if __name__ == "__main__":
    customers()
