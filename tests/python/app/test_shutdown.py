"""A program ends with its own exit code, whatever its other threads do inside Leveret at that time."""

import subprocess
import sys

import pytest

# `busy` gives up the interpreter's lock again and again. Python ends the thread when it next wants the lock, which
# happens before the process ends because `SlowToEnd` makes the shutdown take a while.
PRELUDE = """
import dataclasses, sys, threading, time
import leveret

app = leveret.App("memory://shutdown")
inside = threading.Event()

def busy(*args, sleep=time.sleep):
    inside.set()
    while True:
        sleep(0.001)

def in_background(function, *args):
    threading.Thread(target=function, args=args, daemon=True).start()

class SlowToEnd:
    def __del__(self, sleep=time.sleep, out=sys.stdout):
        sleep(0.1)
        out.write("ended")
        out.flush()

sys.modules["slow_to_end"] = SlowToEnd()

@app.task
def echo(value=None):
    return value
"""

PROGRAMS = {
    "the items of send_many": "in_background(echo.send_many, map(busy, [1]))",
    "the encoding of an argument": """
@dataclasses.dataclass
class Order:
    number: int
    def __getattribute__(self, name):
        return busy() if name == "number" else object.__getattribute__(self, name)

in_background(echo.send, Order(1))
""",
    "the wait for a result": """
for _ in range(8):
    in_background(echo.send().result)

import atexit
from leveret._jobs.connection import close_all

def close_and_join():
    close_all()
    for thread in threading.enumerate():
        if thread.name.endswith("(result)"):
            thread.join()

atexit.register(close_and_join)
inside.set()
""",
    "a handler": """
@app.task
def stubborn():
    while True:
        try:
            busy()
        except BaseException:
            pass

app.worker().start()
stubborn.send()
""",
}


@pytest.mark.parametrize("place", PROGRAMS)
def test_a_program_ends_well_while_a_thread_is_in(place):
    program = f"{PRELUDE}\n{PROGRAMS[place]}\nassert inside.wait(30)\nsys.exit(7)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stdout) == (7, "ended"), ended.stderr
    assert "Exception in thread" not in ended.stderr
