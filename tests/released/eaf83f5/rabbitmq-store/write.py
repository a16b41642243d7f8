"""Wrote jobs.json, store.sqlite, and all that messages.jsonl has: the release's write.py, on RabbitMQ with a store."""

import os
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

here = Path(__file__).parent
with tempfile.TemporaryDirectory() as folder:
    url = f"{os.environ['RELEASED_URL']}?results=sqlite:///{folder}/store.db"
    subprocess.run([sys.executable, here.parent / "write.py", url, here / "jobs.json"], check=True)
    sqlite3.connect(f"{folder}/store.db").execute("VACUUM INTO ?", [str(here / "store.sqlite")])
