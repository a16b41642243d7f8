"""What the release's read.py does not look at: the scheduled and dead jobs that it has left in the store."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

here = Path(__file__).parent
sys.path.insert(0, str(here.parent))
from payments import length, pay  # noqa: E402
from tasks import app  # noqa: E402

known = json.loads((here / "jobs.json").read_text())
old = {known["dead"], known["dead without a result"]}


def await_dead(ids):
    deadline = time.monotonic() + 60
    while (found := {job.id for job in app.jobs(state="dead")}) != ids:
        assert time.monotonic() < deadline, f"found {found}, expected {ids}"
        time.sleep(0.1)


def dead(*words):
    subprocess.run(["leveret", "dead", *words, "--url", os.environ["RELEASED_URL"], "--yes"], check=True)


with app, app.worker(queues=["default", "later"]):
    assert app.job(known["soon"], length).result(timeout=60) == 4
    assert app.job(known["far"]).state() == "scheduled"
    new = pay.send(19).id
    await_dead({*old, new})
    dead("replay", "--queue", "default", "--all")
    await_dead({*old, new})
    assert app.erase(known["dead"]) == 1
    await_dead({known["dead without a result"], new})
