"""Wrote jobs.json, and all that messages.jsonl has. tests/released/recording.py ran it, with this release installed."""

import datetime as dt
import json
from decimal import Decimal
from pathlib import Path

from leveret import cron, every
from tasks import BROKEN, ENDS, again, app, book, note, schedules, until, values

CENTURY = dt.timedelta(days=36500)
ids = {}


def send(label, value=None, **options):
    job = note.options(**options).send(label, value=value)
    ids[label] = job.id
    return job


with app:
    # What a worker leaves: dead jobs, the states of schedules, and a job that waits for its retry.
    BROKEN.update(["dead", "dead-high", "dead-in-batch"])
    app.schedules.add("often", every(seconds=1, overlap=True), note.options(queue="ticks").args("often", (1, "ü")))
    app.schedules.add("paused", every(seconds=1, overlap=True), note.options(queue="ticks").args("paused"))
    app.schedules.pause("paused")
    app.schedules.add("lunch", cron("0 12 29 2 *", tz="Europe/Berlin"), note.options(queue="lunch").args("lunch", 12))
    app.schedules.add("removed", every(days=1), note.args("removed"))
    with app.worker(queues=["default", "ticks"]):
        send("dead", dt.date(2026, 12, 26), headers={"tenant": "ann"})
        send("dead-high", priority="high", max_retries=0)
        ids["dead-in-batch"] = note.send_many([("fine", 1), ("dead-in-batch", 2)])[1].id
        until(lambda: all(ENDS.get(ids[label]) == "dead" for label in BROKEN), "jobs die")
        until(lambda: values("often") and all(each.next for each in app.schedules.list()), "schedules run")
    ids["asked"] = app.schedules.run("lunch").id
    retried = again.options(headers={"tenant": "bob"}).send("once more")
    ids["retried"] = retried.id
    with app.worker(queues=["retries"]):
        until(lambda: values("asked-for-retry"), "the first attempt fails")
    app.worker(queues=["default", "ticks"]).run_until_idle(timeout=60)

    # Jobs that wait.
    send("plain", 1)
    send("no-result", 2, ignore_result=True)
    send("headers", 3, headers={"tenant": "cay", "n": [1, None]})
    send("typed", {1: Decimal("1.50"), "day": dt.date(2026, 12, 26), "raw": b"\x00"})
    send("chosen", 4, id="order-17")
    send("limits", 5, max_crashes=1, expires=CENTURY, deadline=600, soft_limit=600)
    send("expired", expires=0.001)
    send("delayed", 6, delay=0.3)
    send("far", delay=dt.timedelta(days=100))
    send("low", 7, queue="ranked", priority="low")
    send("high", 8, queue="ranked", priority="high")
    note.send_many([("batch", n) for n in range(100)])
    for n in range(4):
        note.options(queue="wide", shards=2).send("sharded", n)
    for amount in range(3):
        book.send_many([("ann", amount), ("bob", -amount)])

    # Cancellations.
    send("cancelled").cancel()
    send("terminated").cancel(terminate=True)
    send("cancelled-chosen", id="order-18").cancel()
    send("cancelled-delayed", delay=0.3).cancel()
    send("cancelled-high", queue="ranked", priority="high").cancel()
    partly = note.send_many([("partly", n) for n in range(3)])
    partly[1].cancel()
    ids["cancelled-in-batch"] = partly[1].id
    whole = note.send_many([("cancelled-batch", n) for n in range(3)])
    whole.cancel()
    ids.update({f"cancelled-batch-{n}": job.id for n, job in enumerate(whole)})

    # Pauses.
    for queue in ("held", "held-until", "held-late", "resumed", "pause-over"):
        send(queue, queue=queue)
    send("held-high", queue="held", priority="high")
    app.pause("held")
    app.pause("held-until", until=dt.datetime(2126, 1, 1, tzinfo=dt.UTC))
    app.pause("pause-over", until=dt.datetime.now(dt.UTC) + dt.timedelta(seconds=1))
    app.pause("resumed")

    # A change of over 512 KiB takes several messages, and 4 MiB of changes lead to a snapshot of all facts.
    for _ in range(7):
        app.client().set_facts([("filler", b"x" * 600_000)])
        app.client().facts(0)
    app.client().set_facts([("filler", None)])

    # Changes after the snapshot.
    app.pause("held-late")
    app.resume("resumed")
    app.schedules.remove("removed")
    known = {"ids": ids, "schedules": schedules()}
Path(__file__).with_name("jobs.json").write_text(json.dumps(known, indent=1) + "\n")
