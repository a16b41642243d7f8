"""An application's own transactions, with psycopg: the same for Leveret and Procrastinate."""

import functools
import threading
import time
lazy from collections.abc import Callable

import psycopg
from effects import POOLED, URL


@functools.cache
def _connection_of(_thread: int) -> psycopg.Connection:
    # PgBouncer before 1.21 loses prepared statements.
    return psycopg.connect(URL, prepare_threshold=None) if POOLED else psycopg.connect(URL)


def committed(send: Callable[[psycopg.Connection], object]) -> float:
    """Send in a transaction on this thread's connection; return the time at which it asked for the commit."""
    connection = _connection_of(threading.get_ident())
    send(connection)
    began = time.perf_counter()
    connection.commit()
    return began
