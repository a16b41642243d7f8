"""Run by test_released.py on a virtual host that has what messages.jsonl has: python read.py [facts].

With `facts` it checks only pauses and schedules, and needs only their stream.
"""

import datetime as dt
import json
import os
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

from tasks import ENDS, RAN, app, note, schedules, until, values

known = json.loads(Path(__file__).with_name("jobs.json").read_text())
ids = known["ids"]
PAUSED = {"held": None, "held-late": None, "held-until": dt.datetime(2126, 1, 1, tzinfo=dt.UTC)}
FREQUENT = ("often", "paused")
ONLY_FACTS = sys.argv[1:] == ["facts"]
QUEUES = ["default", "retries", "books", "wide", "ranked", "ticks", "lunch", "resumed", "pause-over", *PAUSED]


def same(found, expected):
    assert found == expected, f"found {found}, expected {expected}"


def dead(*words):
    command = ["leveret", "dead", *words, "--url", os.environ["RELEASED_URL"], "--json"]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def ran():
    """Return what has run, without the jobs of schedules, whose number depends on the date."""
    return sorted((each for each in RAN if each[0] not in {"often", "lunch"}), key=lambda each: each[0])


def check_facts():
    different = schedules().items() ^ known["schedules"].items()
    if ONLY_FACTS:
        # These two have an old and a new state. After a snapshot, the release itself may take the old one's times.
        for name in FREQUENT:
            same(schedules()[name].split(" | ")[:5], known["schedules"][name].split(" | ")[:5])
        different = {each for each in different if each[0] not in FREQUENT}
    assert not different, sorted(different)
    for queue in ("resumed", "pause-over", *PAUSED):
        app.task(name=queue, queue=queue)(lambda: None)  # so that app.queues() lists it
        if ONLY_FACTS:
            note.options(queue=queue).send("creates the queue")
    same({queue.name: queue.paused_until for queue in app.queues() if queue.paused and "." not in queue.name}, PAUSED)


def check_dead_jobs():
    jobs = {job["id"]: job for job in dead("list", "default")["jobs"]}
    same(set(jobs), {ids["dead"], ids["dead-high"], ids["dead-in-batch"]})
    for label in ("dead", "dead-high", "dead-in-batch"):
        job = jobs[ids[label]]
        same((job["task"], job["reason"]), ("note", "exception"))
        assert f"ValueError: {label} is broken ü" in job["error"], job


def check_jobs():
    expected = [
        ("plain", 1, {}),
        ("no-result", 2, {}),
        ("headers", 3, {"tenant": "cay", "n": [1, None]}),
        ("typed", {1: Decimal("1.50"), "day": dt.date(2026, 12, 26), "raw": b"\x00"}, {}),
        ("chosen", 4, {}),
        ("limits", 5, {}),
        ("delayed", 6, {}),
        ("delayed-today", 9, {}),
        ("low", 7, {}),
        ("high", 8, {}),
        ("retried", ("once more", 1), {"tenant": "bob"}),
        ("resumed", None, {}),
        ("pause-over", None, {}),
        *[("batch", n, {}) for n in range(100)],
        *[("sharded", n, {}) for n in range(4)],
        *[("partly", n, {}) for n in (0, 2)],
        *[("ann", n, {}) for n in (0, 1, 2)],
        *[("bob", n, {}) for n in (0, -1, -2)],
    ]
    note.options(delay=0.1).send("delayed-today", 9)
    ends = {label: "cancelled" for label in ids if label.startswith(("cancelled", "terminated"))}
    ends |= {"expired": "expired", "chosen": "succeeded", "retried": "succeeded", "asked": "succeeded"}
    until(lambda: all(ids[label] in ENDS for label in ends), "notices of the ends")
    same({label: ENDS[ids[label]] for label in ends}, ends)
    until(lambda: len(ran()) >= len(expected), "the waiting jobs run")
    until(lambda: values("often"), "a schedule goes on")
    same(sorted(ran(), key=repr), sorted(expected, key=repr))
    same((values("ann"), values("bob")), ([0, 1, 2], [0, -1, -2]))
    same((values("often")[0], values("lunch")[0]), ((1, "ü"), 12))


def check_replay_and_resume():
    RAN.clear()
    dead("replay", "--queue", "default", "--all", "--yes")
    until(lambda: len(ran()) >= 3, "replayed jobs run")
    same(ran(), [("dead", dt.date(2026, 12, 26), {"tenant": "ann"}), ("dead-high", None, {}), ("dead-in-batch", 2, {})])
    until(lambda: ENDS.get(ids["dead"]) == "succeeded", "the notice of a replayed job")

    RAN.clear()
    for queue in PAUSED:
        app.resume(queue)
    app.schedules.resume("paused")
    labels = {"held", "held-high", "held-late", "held-until", "paused"}
    until(lambda: {label for label, _, _ in ran()} >= labels, "paused queues and schedules go on")
    same({label for label, _, _ in ran()}, labels)


with app:
    check_facts()
    if not ONLY_FACTS:
        check_dead_jobs()
        with app.worker(queues=QUEUES):
            check_jobs()
            check_replay_and_resume()
