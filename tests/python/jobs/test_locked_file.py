"""A send keeps its deadline while another program has locked the SQLite file."""

from __future__ import annotations

import contextlib
import sqlite3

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
