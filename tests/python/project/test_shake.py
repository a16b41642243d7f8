"""scripts/shake pauses the processes of a command, and changes nothing else that they can see."""

from __future__ import annotations

import subprocess
import sys

from support.paths import ROOT

# The child answers each signal with a byte. The parent sends signals until it has seen the child paused three times.
SIGNALS = """
import os, signal, sys
from pathlib import Path
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
reader, writer = os.pipe()
child = os.fork()
if child == 0:
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    signal.signal(signal.SIGRTMIN, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGRTMIN])
    while True:
        signal.pause()
def wait_paused():
    while Path(f"/proc/{child}/stat").read_text().rpartition(") ")[2][0] != "t":
        os.sched_yield()
for _ in range(3):
    wait_paused()
    os.kill(child, signal.SIGRTMIN)
    os.read(reader, 1)
wait_paused()
os.kill(child, signal.SIGSTOP)
assert os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1])
wait_paused()
os.kill(child, signal.SIGKILL)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
sys.exit(7)
"""


def shake(code):
    command = [sys.executable, ROOT / "scripts/shake", sys.executable, "-c", code]
    return subprocess.run(command, check=False, capture_output=True, text=True)


def test_a_paused_process_gets_its_signals_and_its_parent_sees_it_stop_and_die():
    done = shake(SIGNALS)
    assert (done.returncode, done.stderr) == (7, "")


def test_a_run_without_a_pause_fails():
    done = shake("pass")
    assert done.returncode == 1
    assert "no process was paused" in done.stderr
