"""Wrote jobs.json, store.sqlite, and all that messages.jsonl has: the release's write.py, on RabbitMQ with a store.

It adds scheduled and dead jobs, which this release keeps in the store.
"""

import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

here = Path(__file__).parent
sys.path.insert(0, str(here.parent))
with tempfile.TemporaryDirectory() as folder:
    url = os.environ["RELEASED_URL"] = f"{os.environ['RELEASED_URL']}?results=sqlite:///{folder}/store.db"
    subprocess.run([sys.executable, here.parent / "write.py", url, here / "jobs.json"], check=True)
    from payments import length, pay
    from tasks import app

    known = json.loads((here / "jobs.json").read_text())
    with app:
        with app.worker(queues=["default"]):
            known["dead"] = pay.options(id="order-17").send(17).id
            known["dead without a result"] = pay.options(ignore_result=True).send(18).id
            while len(list(app.jobs(state="dead"))) < 2:
                time.sleep(0.1)
        known["soon"] = length.options(delay=3).send("soon").id
        known["far"] = length.options(delay=36500 * 86_400).send("far").id
    (here / "jobs.json").write_text(json.dumps(known))
    sqlite3.connect(f"{folder}/store.db").execute("VACUUM INTO ?", [str(here / "store.sqlite")])
