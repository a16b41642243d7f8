"""What `/metrics` says, read by the parsers of Prometheus' own client."""

from __future__ import annotations

import random
import re
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from leveret import _core
from leveret._monitoring.broker_metrics import Reader
from leveret._monitoring.metrics import Family, of_worker, written
from leveret._tasks.publishing import connection_of
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_open_metrics
from prometheus_client.parser import text_string_to_metric_families as read_text
from support.paths import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

_GRAFANA = ROOT / "docs" / "grafana"
_PARTS = ["a", "Ünï", "漢", '"', "\\", "\n", "\\n", "{", "}", ",", "=", " ", "#", "\t", "'", "🐇", "\r"]


def _measures(tasks: Iterable[str], queues: Iterable[str]) -> dict[str, Any]:
    buckets = len(_core.measure_bounds()) + 1
    ends = {"succeeded": 9, "dead": 1, "expired": 0, "cancelled": 0, "retried": 2}
    run = {"run": [5, 7, *[0] * (buckets - 3), 1], "run_seconds": 1.25}
    return {
        "tasks": {task: {**ends, **run} for task in tasks},
        "queues": {queue: {"wait": [3, *[0] * (buckets - 1)], "wait_seconds": 0.5} for queue in queues},
        "running": 1,
        "threads": 4,
        "child_deaths": {"crash": 0, "memory": 1, "time_limit": 0},
    }


@pytest.mark.parametrize(("read", "open_metrics"), [(read_text, False), (read_open_metrics, True)])
def test_both_formats_say_the_same_of_any_name(read: Callable[[str], Iterable[Any]], open_metrics: bool) -> None:  # noqa: FBT001
    chance = random.Random(21)  # noqa: S311 - no secret
    names = {"".join(chance.choices(_PARTS, k=chance.randint(1, 6))) for _ in range(200)}
    measures = _measures([*names, "leveret.ended"], [*names, "leveret.ended.shop"])
    text = written(of_worker(measures), open_metrics=open_metrics)
    samples: dict[str, list[tuple[Mapping[str, str], float]]] = {}
    for family in read(text):
        for sample in family.samples:
            samples.setdefault(sample.name, []).append((sample.labels, sample.value))
    assert {labels["task"] for labels, _ in samples["leveret_jobs_total"]} == names
    assert {labels["queue"] for labels, _ in samples["leveret_wait_seconds_count"]} == names
    assert len(samples["leveret_jobs_total"]) == 4 * len(names)
    one = min(names)
    buckets = [value for labels, value in samples["leveret_run_seconds_bucket"] if labels["task"] == one]
    assert buckets == [5, *[12] * (len(_core.measure_bounds()) - 1), 13]
    assert {value for _, value in samples["leveret_run_seconds_count"]} == {13}
    assert {value for _, value in samples["leveret_run_seconds_sum"]} == {1.25}
    assert samples["leveret_child_deaths_total"][1] == ({"reason": "memory"}, 1)


def test_a_comment_stands_where_the_format_has_comments() -> None:
    families = [Family("leveret_ready", "gauge", "About it.", [("", {}, 1)])]
    assert written(families, comment="why") == (
        "# why\n# HELP leveret_ready About it.\n# TYPE leveret_ready gauge\nleveret_ready 1\n"
    )
    assert "why" not in written(families, open_metrics=True, comment="why")


def test_each_metric_of_the_board_and_of_the_alerts_exists() -> None:
    app = leveret.App("memory://metrics")

    @app.task(limit=leveret.at_most(1, per="1d"))
    def work() -> None: ...

    with app:
        work.send_many([(), ()])
        app.worker().run_until_idle()
        app.schedules.add("nightly", leveret.cron("@daily"), work.args())
        work.send()
        families = [Family(*row) for row in Reader(connection_of(app).client()).read([])]
    families += of_worker(_measures(["a"], ["b"]))
    names = {sample.name for family in read_text(written(families)) for sample in family.samples}
    names |= {"leveret_ready", "leveret_build_info"}
    for file in ("leveret.json", "alerts.yml"):
        used = set(re.findall(r"\bleveret_\w+", (_GRAFANA / file).read_text()))
        assert used
        assert used <= names, file
