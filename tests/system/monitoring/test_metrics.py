"""A real Prometheus reads the metrics of real workers, with our alerts and the queries of our board."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_open_metrics
from prometheus_client.parser import text_string_to_metric_families as read_text
from support.paths import ROOT
from support.ports import free_port
from support.processes import PATIENCE, Broker, Worker, leveret, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path


pytestmark = pytest.mark.long("starts a Prometheus")

_GRAFANA = ROOT / "docs" / "grafana"
_APP = """
import leveret
app = leveret.App("sqlite:///jobs.db")

@app.task(max_retries=0)
def half(n: int) -> int:
    if n % 2:
        raise ValueError(n)
    return n // 2

@app.task(name='once a "yéar"', schedule=leveret.cron("@yearly"))
def yearly() -> None: ...

if __name__ == "__main__":
    half.send_many((n,) for n in range(100))
    half.options(queue="nobody").send(2)
"""
_CONFIG = """
global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: [{rules}]
scrape_configs:
  - job_name: leveret
    static_configs: [{{targets: {targets}}}]
"""


def _get(port: int, path: str, accept: str = "") -> tuple[str, str]:
    """Return the content type and the body."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Accept": accept})
    try:
        with urllib.request.urlopen(request, timeout=PATIENCE) as answer:  # noqa: S310 - http
            return answer.headers["Content-Type"], answer.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        raise


def _values(text: str, read: Callable[[str], Iterable[Any]] = read_text) -> dict[str, dict[tuple[str, ...], float]]:
    """Return the values by the metric's name and its labels."""
    found: dict[str, dict[tuple[str, ...], float]] = {}
    for family in read(text):
        for sample in family.samples:
            found.setdefault(sample.name, {})[tuple(sample.labels.values())] = sample.value
    return found


@contextmanager
def _prometheus(folder: Path, ports: list[int]) -> Iterator[Callable[[str], Any]]:
    """Start Prometheus. Yields what asks its API."""
    port = free_port()
    targets = json.dumps([f"127.0.0.1:{each}" for each in ports])
    (folder / "prometheus.yml").write_text(_CONFIG.format(rules=_GRAFANA / "alerts.yml", targets=targets))
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    with (folder / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(
            [*command, f"--web.listen-address=127.0.0.1:{port}"], cwd=folder, stdout=log, stderr=log
        )
    try:

        def answers() -> bool:
            assert process.poll() is None, (folder / "prometheus.log").read_text()
            try:
                return bool(_get(port, "/-/ready"))
            except OSError:
                return False

        until(answers, "Prometheus is ready")
        yield lambda path: json.loads(_get(port, f"/api/v1/{path}")[1])["data"]
    finally:
        process.terminate()
        process.wait(PATIENCE)


def _queries() -> list[str]:
    """Return the queries of the board, as Grafana would send them."""
    board = json.loads((_GRAFANA / "leveret.json").read_text())
    found = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    return [re.sub(r"\$(task|queue)\b", ".*", query.replace("$__rate_interval", "1m")) for query in found]


def test_prometheus_scrapes_workers_and_knows_all_that_the_board_and_the_alerts_ask_for(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(_APP)
    ports = [free_port(), free_port()]
    with (
        Worker("app:app", "--health", f"127.0.0.1:{ports[0]}", cwd=tmp_path) as first,
        Worker("app:app", "--health", f"127.0.0.1:{ports[1]}", cwd=tmp_path) as second,
        _prometheus(tmp_path, ports) as ask,
    ):

        def value(query: str) -> float | None:
            result = ask("query?" + urllib.parse.urlencode({"query": query}))["result"]
            return float(result[0]["value"][1]) if result else None

        # From both, so that the failures below are an increase.
        until(lambda: value('count(leveret_jobs_total{task="half",end="dead"})') == 2, "it has read both workers")
        subprocess.run([sys.executable, "app.py"], cwd=tmp_path, check=True, timeout=PATIENCE)
        # Each of them is scraped at a time of its own, and a scrape may fail on a busy machine.
        for query, expected in {
            'sum(leveret_jobs_total{end="dead"})': 50,
            'sum(leveret_jobs_total{end="succeeded"})': 50,
            "sum(leveret_run_seconds_count)": 100,
            'max(leveret_queue_messages{queue="nobody",state="ready"})': 1,
            "max(leveret_workers)": 2,
            'sum(increase(leveret_jobs_total{end="dead"}[10m])) > bool 0': 1,  # the series began at 0
        }.items():
            until(lambda query=query, expected=expected: value(query) == expected, f"{query} is {expected}")
        queries = _queries()
        for query in queries:
            value(query)
        used = {name for query in queries for name in re.findall(r"\bleveret_\w+", query)}
        until(lambda: used <= set(ask("label/__name__/values")), "it knows all that the board asks for")

        def evaluated() -> bool:
            rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
            assert "err" not in {rule["health"] for rule in rules}
            return {rule["health"] for rule in rules} == {"ok"}

        until(evaluated, "all alerts were evaluated")

        def alerts() -> set[str]:
            return {alert["labels"]["alertname"] for alert in ask("alerts")["alerts"]}

        until(lambda: {"LeveretTaskFails", "LeveretNoConsumer"} <= alerts(), "it warns of what is wrong")
        first.stop()
        second.stop()


def test_one_worker_has_the_metrics_of_queues_and_another_takes_over(broker: Broker) -> None:
    ports = [free_port(), free_port()]
    (broker.folder / "app.py").write_text(_APP.replace('"sqlite:///jobs.db"', ""))

    def queues(port: int) -> dict[tuple[str, ...], float]:
        return _values(_get(port, "/metrics")[1]).get("leveret_queue_messages", {})

    def worker(port: int) -> Worker:
        words = ["--url", broker.url, "--queue", broker.queue, "--health", f"127.0.0.1:{port}"]
        return Worker("app:app", *words, cwd=broker.folder)

    def leads(port: int) -> bool:
        return queues(port).get((broker.queue, "ready")) == 0

    with worker(ports[0]) as first, worker(ports[1]) as second:
        # On a busy machine the first one may have lost the lead again before the second one is asked.
        until(lambda: leads(ports[0]) != leads(ports[1]), "one of them leads")
        leader, other, port = (first, second, ports[1]) if leads(ports[0]) else (second, first, ports[0])
        until(lambda: "another worker" in _get(port, "/metrics")[1], "the other one says why it has no queues")
        leader.stop()
        until(lambda: leads(port), "the other one leads")
        other.stop()


def test_both_formats_are_served_for_plugins_alone(tmp_path: Path, effects: Path) -> None:
    port = free_port()
    described = json.loads(leveret("worker", effects, "--describe", "--json").stdout)
    words = ["--url", f"sqlite:///{tmp_path}/q.db", "--threads", "1", "--health", f"127.0.0.1:{port}"]
    for pool in ("processes", "threads"):
        with Worker(effects, *words, "--pool", pool) as worker:
            kind, text = _get(port, "/metrics")
            assert kind == "text/plain; version=0.0.4; charset=utf-8"
            tasks = {task for task, _ in _values(text)["leveret_jobs_total"]}
            assert tasks == {task["task"] for task in described}
            kind, text = _get(port, "/metrics", "application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
            assert kind == "application/openmetrics-text; version=1.0.0; charset=utf-8"
            assert set(_values(text, read_open_metrics)["leveret_ready"]) == {()}
            worker.stop()
