"""A signal ends `--only-schedules` while the import of its app hangs."""

import signal

import pytest
from support.processes import PATIENCE, Worker

IN_PYTHON = "while True: time.sleep(0.05)"
IN_C = "lock = ctypes.create_string_buffer(64)\nwhile True: ctypes.CDLL(None).pthread_mutex_lock(lock)"


@pytest.mark.parametrize(("number", "hang"), [(signal.SIGTERM, IN_C), (signal.SIGINT, IN_PYTHON)], ids=["term", "int"])
def test_a_signal_ends_a_scheduler_whose_import_hangs(tmp_path, number, hang):
    (tmp_path / "tasks.py").write_text(f"import ctypes, os, time\nos.write(2, b'importing\\n')\n{hang}")
    with Worker("tasks:app", "--only-schedules", banner=False, cwd=tmp_path) as scheduler:
        scheduler.wait_log("importing")
        scheduler.process.send_signal(number)
        assert scheduler.process.wait(PATIENCE) != 0
