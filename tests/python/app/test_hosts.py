"""What other code in the process does to Leveret. At night, tests/hosts has the real servers and libraries."""

from __future__ import annotations

import subprocess
import sys
import time

import leveret
import pytest

AS_UWSGI = """
import atexit, ctypes, sys, leveret
app = leveret.App(sys.argv[1])
c = ctypes.PyDLL(None)
getattr(c, "__cxa_atexit")(ctypes.pythonapi.Py_Finalize, None, None)
app.send_task("first", queue="mail")
atexit.register(lambda: leveret.App(sys.argv[1]).send_task("last", ["é"], queue="mail"))
c.exit(0)
"""


def test_a_program_that_ends_python_in_a_handler_of_exit_can_send_to_the_last(app, url):
    subprocess.run([sys.executable, "-c", AS_UWSGI, url], check=True, timeout=120)
    assert [(queue.name, queue.ready) for queue in app.queues()] == [("mail", 2)]


def test_waits_end_while_the_functions_of_time_stand_still(app, monkeypatch):
    @app.task
    def nap() -> None:
        leveret.current_job().sleep("a while", 0.01)

    monkeypatch.setattr(time, "monotonic", lambda: 1.0)
    monkeypatch.setattr(time, "time_ns", lambda: 10**18)
    job = nap.send()
    with pytest.raises(TimeoutError):
        job.result(0.01)
    with app.worker():
        job.result(60)
