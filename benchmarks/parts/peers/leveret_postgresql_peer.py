"""Leveret on PostgreSQL: as on the other brokers, and it can send in a transaction."""

from leveret_peer import close, send, send_many, work
from transactions import committed

__all__ = ["close", "send", "send_in_transaction", "send_many"]


def send_in_transaction(number: int) -> float:
    """Send a job in a transaction of the application."""
    return committed(lambda connection: work.options(transaction=connection).send(number, number % 25))
