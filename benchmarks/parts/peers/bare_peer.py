"""The least SQL that stores a job, claims it and stores its result. As a program, this file is its worker.

It is a limit, not a task queue: it polls, retries nothing, and never returns the jobs of a worker that has died.
"""

import json
import time

import psycopg
from effects import URL, effects, ran

TABLES = """
CREATE TABLE job (id bigserial PRIMARY KEY, taken boolean NOT NULL DEFAULT false, args text NOT NULL);
CREATE TABLE result (id bigint PRIMARY KEY, value text NOT NULL)"""
ROUND = """
WITH stored AS (INSERT INTO result SELECT * FROM unnest(%(ids)s::bigint[], %(values)s::text[])),
     ended AS (DELETE FROM job WHERE id = ANY (%(ids)s::bigint[]))
UPDATE job SET taken = true
WHERE id = ANY (ARRAY(SELECT id FROM job WHERE NOT taken ORDER BY id LIMIT %(most)s FOR UPDATE SKIP LOCKED))
RETURNING id, args"""
BATCH = 200
PAUSE = 0.02
"""Seconds after a batch that was not full."""
cursor: psycopg.Cursor


def open() -> None:  # noqa: A001 - what site_senders.py calls
    """Connect. The first sender creates the tables."""
    global cursor  # noqa: PLW0603 - made here, because a connection does not survive a fork
    cursor = psycopg.connect(URL, autocommit=True).cursor()
    if effects.read()[0] == 0:
        cursor.execute(TABLES)


def send(number: int) -> int:
    """Send a job."""
    args = json.dumps([number, number % 25])
    return cursor.execute("INSERT INTO job (args) VALUES (%s) RETURNING id", [args], prepare=True).fetchone()[0]


def results(sent: list[int], seconds: float) -> list[int]:
    """Wait for the results."""
    query, deadline = "SELECT value FROM result WHERE id = ANY (%s) ORDER BY id", time.monotonic() + seconds
    while cursor.execute(query, [sent]).rowcount < len(sent) and time.monotonic() < deadline:
        time.sleep(PAUSE)
    return [json.loads(value) for (value,) in cursor]


def serve() -> None:
    """Run jobs until this process is ended."""
    db = psycopg.connect(URL, autocommit=True)
    done: dict[int, str] = {}
    while True:
        jobs = db.execute(ROUND, {"ids": [*done], "values": [*done.values()], "most": BATCH}, prepare=True)
        done = {job: json.dumps(ran(json.loads(args)[0])) for job, args in jobs}
        if len(done) < BATCH:
            time.sleep(PAUSE)


if __name__ == "__main__":
    serve()
