"""Orders that pay by card within a deadline, or else by invoice, and never both. Run it with `python orders.py`."""

import asyncio
import os

import leveret

app = leveret.App(os.environ.get("LEVERET_URL", "sqlite:///orders.db"))

SECONDS_TO_PAY = 2.0


class Bank:
    """Stands for a payment service. It knows each charge by a reference, so a repeated request does no harm."""

    def __init__(self) -> None:
        """Begin without charges."""
        self.charges: dict[str, str] = {}

    async def charge(self, reference: str, seconds: float) -> None:
        """Take the money immediately, and answer later."""
        self.charges.setdefault(reference, "charged")
        await asyncio.sleep(seconds)

    async def void(self, reference: str) -> None:
        """Give a charge back, or refuse it if it has not arrived yet."""
        self.charges[reference] = "void"


bank = Bank()


@app.task
async def order(number: int, bank_seconds: float) -> str:
    """Take the payment, wait for the warehouse, and return how the order was paid."""
    job, paid_by = leveret.current_job(), "card"
    try:
        with job.timeout("payment", SECONDS_TO_PAY):
            await job.step_async("charge", bank.charge, job.id, bank_seconds)
    except TimeoutError:
        await job.undo_async("void", bank.void, job.id)  # the request may have reached the bank
        await job.step_async("invoice", print, "sending an invoice for order", number)
        paid_by = "invoice"
    await job.sleep_async("packing", SECONDS_TO_PAY)  # so each order goes on after its deadline
    return paid_by


def main() -> None:
    """Run one order whose bank answers in time, and one whose bank does not."""
    with app.worker(threads=1):
        for job in [order.send(1, 0), order.send(2, 600)]:
            print(f"paid by {job.result(timeout=60)}; at the bank: {bank.charges[job.id]}")


if __name__ == "__main__":
    main()
