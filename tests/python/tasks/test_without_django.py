"""What Django's support changes in programs without Django."""

from __future__ import annotations

import subprocess
import sys
from datetime import UTC, datetime

import leveret
import pytest


def test_handlers_are_not_wrapped_and_send_on_commit_is_refused():
    program = """
import sys, leveret
from leveret._handlers.handler import Handlers
app = leveret.App("memory://")
def work(): ...
task = app.task(work)
with Handlers([app]) as handlers:
    assert [each.function for each in handlers] == [work]
try:
    task.send_on_commit()
except leveret.Unsupported as error:
    print(error)
assert "django" not in sys.modules
"""
    ran = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    assert "Django is not set up" in ran.stdout


def test_with_a_plus_before_the_weekday_both_days_of_a_cron_expression_must_match():
    start = int(datetime(2030, 1, 1, tzinfo=UTC).timestamp() * 1000)
    days = [
        datetime.fromtimestamp(leveret.cron(f"0 9 8-14 * {day}").following(start) / 1000, UTC).day
        for day in ("sat", "+sat", "+fri,sun")
    ]
    assert days == [5, 12, 11]
    with pytest.raises(ValueError, match=r"\+mon,x\n {17}\^$"):
        leveret.cron("0 9 1 * +mon,x")
