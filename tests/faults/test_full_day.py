"""A day of the model test keeps the rules beside 800,000 other jobs."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.nightly("fills a broker with 800,000 jobs")


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_a_day_in_a_full_broker_breaks_no_rule(setup: str) -> None:
    command = [sys.executable, Path(__file__).with_name("full_day.py"), setup]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr[-3000:]
