"""A worker's `/metrics` for Prometheus: metrics of its own jobs, and of all queues if it is the metrics leader.

Series that count start at 0, since `increase()` in Prometheus misses one that appears with 1. No label has a job's id,
an argument, an error or a host: each of their values would be a series of its own.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from leveret import _core
from leveret._admin.brokers import kind_of
from leveret._admin.names import is_notice
from leveret._jobs.states import FINISHED
from leveret._monitoring.broker_metrics import Watch

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

__all__ = ["OPEN_METRICS", "TEXT", "Family", "answer", "answer_of_queues", "of_worker", "written"]

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPEN_METRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
"""Prometheus 3 refuses answers that do not say which format they have."""

_ESCAPED = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


class Family(NamedTuple):
    """A metric with its series."""

    name: str
    """Without the `_total` of counters."""
    kind: Literal["counter", "gauge", "histogram"]
    about: str
    samples: Sequence[tuple[str, Mapping[str, str], float]]
    """The suffix of the name, the labels and the value."""


def written(families: Iterable[Family], *, open_metrics: bool = False, comment: str = "") -> str:
    """Return metrics as text.

    Args:
        families: The metrics.
        open_metrics: Write OpenMetrics 1.0 instead of Prometheus' own format, which has other names for counters.
        comment: A sentence for people who read the text. OpenMetrics has no comments.
    """
    lines = [f"# {comment}"] if comment and not open_metrics else []
    for name, kind, about, samples in families:
        declared = name + ("_total" if kind == "counter" and not open_metrics else "")
        lines += [f"# HELP {declared} {about}", f"# TYPE {declared} {kind}"]
        for end, labels, value in samples:
            said = ",".join(f'{label}="{text.translate(_ESCAPED)}"' for label, text in labels.items())
            lines.append(f"{name}{end}{'{' + said + '}' if said else ''} {value!r}")
    return "\n".join([*lines, *["# EOF"] * open_metrics, ""])


def of_worker(measures: Mapping[str, Any]) -> Iterator[Family]:
    """Return the metrics of what a worker has measured: the object of `_core.worker_measures()`."""
    tasks, queues = (
        {name: row for name, row in measures[kind].items() if not is_notice(name)} for kind in ("tasks", "queues")
    )
    yield Family(
        "leveret_jobs",
        "counter",
        "Jobs that ended here.",
        [("_total", {"task": name, "end": end}, task[end]) for name, task in tasks.items() for end in FINISHED],
    )
    yield Family(
        "leveret_retries",
        "counter",
        "Attempts that were followed by another.",
        [("_total", {"task": name}, task["retried"]) for name, task in tasks.items()],
    )
    for name, about, label, rows, key in (
        ("leveret_run_seconds", "How long one attempt ran in its handler.", "task", tasks, "run"),
        ("leveret_wait_seconds", "How long jobs were due before they started.", "queue", queues, "wait"),
    ):
        samples: list[tuple[str, Mapping[str, str], float]] = []
        for each, row in rows.items():
            samples += _histogram({label: each}, row[key], row[f"{key}_seconds"])
        yield Family(name, "histogram", about, samples)
    for name, key, about in (
        ("leveret_running_jobs", "running", "Jobs that run here now."),
        ("leveret_threads", "threads", "Jobs that can run here at the same time."),
    ):
        if key in measures:
            yield Family(name, "gauge", about, [("", {}, measures[key])])
    if "child_deaths" in measures:
        yield Family(
            "leveret_child_deaths",
            "counter",
            "Processes for handlers that were killed or crashed.",
            [("_total", {"reason": reason}, count) for reason, count in measures["child_deaths"].items()],
        )


def _histogram(
    labels: Mapping[str, str], counts: Sequence[int], seconds: float
) -> Iterator[tuple[str, Mapping[str, str], float]]:
    """Yield the series of a histogram, whose buckets count all that is shorter."""
    total = 0
    for bound, count in zip([*map(str, map(float, _core.measure_bounds())), "+Inf"], counts, strict=True):
        total += count
        yield "_bucket", {**labels, "le": bound}, total
    yield "_count", labels, total
    yield "_sum", labels, seconds


_watch = Watch()


def _of_broker(queues: Iterable[str]) -> tuple[list[Family], str]:
    """Return the metrics that need the broker, and why some are missing if so."""
    url = _core.running_worker_url()
    if not url:
        return [], "the worker has no broker yet"
    labels: dict[str, str] = {"version": str(_core.version), "broker": kind_of(url)}
    about = Family("leveret_build_info", "gauge", "1; the labels tell what runs.", [("", labels, 1)])
    rows, missing = _watch.look(url, queues)
    return [about, *(Family(*row) for row in rows)], missing


def answer(accept: str, *, ready: bool) -> tuple[str, bytes]:
    """Return the content type and the text of `/metrics` for the worker of this process.

    Args:
        accept: The request's header `Accept`.
        ready: Whether the worker reads all of its queues.
    """
    families = [Family("leveret_ready", "gauge", "1 while the worker reads all of its queues.", [("", {}, int(ready))])]
    comment = "the worker is starting, or has stopped"
    measures = _core.worker_measures()
    if measures is not None:
        measured = json.loads(measures)
        families += of_worker(measured)
        more, comment = _of_broker(measured["queues"])
        families += more
    return _in_format(accept, families, comment)


def answer_of_queues(watch: Watch, url: str, queues: Iterable[str], accept: str) -> tuple[str, bytes]:
    """Return the same for a process without a worker: only what the broker knows."""
    rows, missing = watch.look(url, queues)
    return _in_format(accept, [Family(*row) for row in rows], missing)


def _in_format(accept: str, families: list[Family], comment: str) -> tuple[str, bytes]:
    open_metrics = OPEN_METRICS.partition(";")[0] in accept
    text = written(families, open_metrics=open_metrics, comment=comment)
    return OPEN_METRICS if open_metrics else TEXT, text.encode()
