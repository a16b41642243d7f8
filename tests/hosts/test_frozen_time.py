"""Users' tests stop time. Each case has a process of its own, because it matters what is imported by then."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from support.processes import PATIENCE


@pytest.mark.parametrize(("year", "when"), [("2001", "before"), ("2090", "during")])
@pytest.mark.parametrize("library", ["freezegun", "time-machine"])
def test_times_arrive_and_waits_end_while_time_stands_still(library, year, when, tmp_path):
    program = Path(__file__).with_name("frozen.py")
    subprocess.run([sys.executable, program, library, year, when], cwd=tmp_path, timeout=PATIENCE, check=True)
