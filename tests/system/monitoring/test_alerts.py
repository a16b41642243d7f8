"""Each alert that we ship fires on each broker: promtool runs the rules on what a real worker has served.

The rules wait for minutes. So the change between two scrapes is repeated every minute for half an hour, and each second
that the worker has measured counts as many.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
import time
import urllib.request
import uuid
from typing import TYPE_CHECKING

import leveret
import pytest
from support.paths import ROOT
from support.ports import free_port
from support.processes import PATIENCE, Worker, until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.long("waits for workers' reports"), pytest.mark.each_broker_in_ci]

RULES = ROOT / "docs/grafana/alerts.yml"
FASTER = 10_000
TASKS = """
import os, pathlib, time
import leveret
app = leveret.App()

@app.task(queue="busy", max_retries=0)
def fail() -> None:
    raise ValueError("no")

@app.task(queue="busy", max_retries=0)
def crash() -> None:
    os._exit(1)

@app.task(queue="busy")
def hang(until: str) -> None:
    while not pathlib.Path(until).exists():
        time.sleep(0.02)

@app.task(queue="held")
def held() -> None: ...

@app.task(queue="nobody")
def unread() -> None: ...
"""
LIMITED = """
@app.task(queue="busy", limit=leveret.at_most(1, per="1d"))
def daily() -> None: ...
"""


def unread() -> None: ...


def scrape(port: int) -> dict[str, float]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=PATIENCE) as answer:
        lines = [line.rpartition(" ") for line in answer.read().decode().splitlines() if not line.startswith("#")]
    timed = re.compile(r"\w+_seconds(_sum)?\b")
    return {series: float(value) * (FASTER if timed.match(series) else 1) for series, _, value in lines}


def assert_firing(folder: Path, before: dict[str, float], after: dict[str, float], *alerts: str) -> None:
    """Assert that exactly these alerts fire. Each is a name and its labels, without the severity."""

    def values(series: str, value: float) -> str:
        counts = re.match(r"\w+_(total|sum|count|bucket)\b", series)
        return f"{before[series]:f}+{value - before[series]:f}x30" if counts else f"{value:f}+0x30"

    firing = {
        "expr": 'max without (alertstate, severity) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f"{{alertname={each}}}", "value": 1} for each in alerts],
    }
    given = [{"series": series, "values": values(series, value)} for series, value in after.items()]
    test = {"interval": "1m", "input_series": given, "promql_expr_test": [firing]}
    (folder / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=folder, capture_output=True, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "rabbitmq"])
def test_each_alert_fires_and_none_for_a_paused_queue(kind: str, url_on, request, tmp_path: Path) -> None:
    url = request.getfixturevalue("node").add_vhost(uuid.uuid4().hex) if kind == "rabbitmq" else url_on(kind)
    has_limits = kind != "rabbitmq"  # which has no store here
    (tmp_path / "tasks.py").write_text(TASKS + LIMITED * has_limits)
    port = free_port()
    words = ["--url", url, "--queue", "busy", "--queue", "held", "--health", f"127.0.0.1:{port}", "--no-schedules"]
    words += ["--processes", "1", "--threads", "1", "--prefetch", "1", "--max-crashes", "1", "--grace", "1000"]

    def scrape_with(least: dict[str, float], most: dict[str, float] | None = None) -> dict[str, float]:
        found: dict[str, float] = {}

        def has() -> bool:
            time.sleep(0.1)  # a scrape costs much more than most conditions
            found.clear()
            found.update(scrape(port))
            high = all(found.get(f"leveret_{series}", -1) >= value for series, value in least.items())
            return high and all(
                found.get(f"leveret_{name}", value + 1) <= value for name, value in (most or {}).items()
            )

        until(has, f"the metrics have at least {least} and at most {most}")
        return found

    with leveret.App(url) as app, Worker("tasks:app", *words, cwd=tmp_path) as worker:
        app.pause("held")
        worker.wait_log("is paused")
        app.send_task("held", queue="held")
        ready = 'queue_messages{queue="held",state="ready"}'
        first = scrape_with({ready: 1, "workers": 1, "ready": 1}, {'queue_consumers{queue="nobody"}': 0})
        paused = scrape_with({ready: 1, "workers": 1, "ready": 1})
        assert_firing(tmp_path, first, paused)

        if has_limits:
            for _ in range(2):
                app.send_task("daily", queue="busy")
            scrape_with({'limit_oldest_seconds{limit="daily"}': 2000})
        app.send_task("unread", queue="nobody")
        app.schedules.add("often", leveret.every(seconds=1), app.task(queue="nobody")(unread).args())
        app.send_task("crash", queue="busy")
        scrape_with({'jobs_total{task="crash",end="dead"}': 1})
        for task, arguments in (("hang", ["a"]), ("fail", []), ("hang", ["b"]), *[("fail", [])] * 5):
            app.send_task(task, arguments, queue="busy")
        scrape_with({'queue_stalled_seconds{queue="busy"}': 5000})
        (tmp_path / "a").touch()
        trouble = scrape_with(
            {
                'jobs_total{task="fail",end="dead"}': 1,
                'queue_stalled_seconds{queue="busy"}': 1000,
                'queue_stalled_seconds{queue="nobody"}': 1000,
                'longest_running_seconds{task="hang"}': 1000,
                'schedule_late_seconds{schedule="often"}': 1000,
            }
        )
        alerts = [
            '"LeveretBacklog",queue="busy"',
            '"LeveretQueueStuck",queue="busy"',
            '"LeveretJobRunsLong",task="hang"',
            '"LeveretNoConsumer",queue="nobody"',
            '"LeveretTaskFails",task="fail"',
            '"LeveretTaskFails",task="crash"',
            '"LeveretProcessesDie",reason="crash"',
            '"LeveretScheduleLate",schedule="often"',
        ]
        alerts += ['"LeveretBacklog",queue="nobody"'] * (kind != "rabbitmq")  # which has no age before a job starts
        limited = ['"LeveretLimitBacklog",limit="daily"']
        assert_firing(tmp_path, paused, trouble, *alerts, *limited * has_limits)

        worker.signal(signal.SIGTERM)  # it waits for its job
        stopping = {"leveret_ready": scrape_with({}, {"ready": 0})["leveret_ready"]}
        (tmp_path / "b").touch()
        worker.wait()
    # Without the series of the broker, as when no worker can read it.
    alerts += (last := ['"LeveretWorkerTakesNothing"', '"LeveretNoWorkers"'])
    assert_firing(tmp_path, {}, stopping, *last)
    assert {each.split('"')[1] for each in alerts + limited} == set(re.findall(r"alert: (\w+)", RULES.read_text()))
