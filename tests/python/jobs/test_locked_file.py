"""A send keeps its deadline while another program has locked the SQLite file."""

from __future__ import annotations

import contextlib
import sqlite3
import subprocess
import sys

import leveret
import pytest


@pytest.mark.parametrize("queue", ["used", "new"])
def test_the_first_send_of_a_program_fails_at_its_deadline_and_names_the_lock(tmp_path, queue):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with leveret.App(url) as earlier:
        earlier.send_task("first", queue="used")
    with (
        leveret.App(url, publish_deadline=0.2) as app,
        contextlib.closing(sqlite3.connect(tmp_path / "jobs.db", isolation_level=None, timeout=60)) as other,
    ):
        other.execute("BEGIN IMMEDIATE")
        with pytest.raises(leveret.BrokerUnavailable, match=rf'cannot declare "{queue}": .* has been locked for'):
            app.send_task("refused", queue=queue)
        other.execute("ROLLBACK")
        assert [job.task for job in app.jobs()] == ["first"]


INTERRUPTED = """
import leveret, signal, sqlite3
app = leveret.App("sqlite:///jobs.db", publish_deadline=3)

@app.task(name="mail")
def mail(): ...

mail.send()
signal.signal(signal.SIGALRM, signal.default_int_handler)
other = sqlite3.connect("jobs.db")
other.execute("BEGIN IMMEDIATE")
try:
    signal.setitimer(signal.ITIMER_REAL, 0.5)
    mail.send()
except KeyboardInterrupt:
    print("interrupted")
other.close()
"""


def test_ctrl_c_during_a_send_that_fails_reaches_its_caller(tmp_path):
    words = [sys.executable, "-c", INTERRUPTED]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "interrupted\n", done.stderr
