"""A worker's `/metrics` for Prometheus: metrics of its own jobs, and of all queues if it is the metrics leader.

The core has the former, and writes the text of both: src/entry/metrics.hpp.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from leveret import _core
from leveret._monitoring.broker_metrics import Watch

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

TEXT = _core.prometheus_type
OPEN_METRICS = _core.open_metrics_type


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
    return _in_format(OPEN_METRICS if open_metrics else TEXT, families, comment)[1].decode()


def of_worker(measures: Mapping[str, Any]) -> Iterator[Family]:
    """Return the metrics of what a worker has measured: the object of `_core.worker_measures()`."""
    _ready, *measured = _core.worker_metrics(ready=True, measured=json.dumps(measures), url="")
    return map(_family, measured)


def _family(of_core: tuple[str, Any, str, list[tuple[str, list[tuple[str, str]], str]]]) -> Family:
    name, kind, about, samples = of_core
    return Family(name, kind, about, [(end, dict(labels), json.loads(value)) for end, labels, value in samples])


_watch = Watch()


def answer(accept: str, *, ready: bool) -> tuple[str, bytes]:
    """Return the content type and the text of `/metrics` for the worker of this process.

    `accept` is the request's header. A worker is `ready` while it reads all of its queues.
    """
    measured, url = _core.worker_measures() or "", _core.running_worker_url()
    families = [_family(each) for each in _core.worker_metrics(ready, measured, url)]
    comment = "the worker is starting, or has stopped"
    if measured and url:
        rows, comment = _watch.look(url, json.loads(measured)["queues"])
        families += (Family(*row) for row in rows)
    return _in_format(accept, families, comment)


def answer_of_queues(watch: Watch, url: str, queues: Iterable[str], accept: str) -> tuple[str, bytes]:
    """Return the same for a process without a worker: only what the broker knows."""
    rows, missing = watch.look(url, queues)
    return _in_format(accept, [Family(*row) for row in rows], missing)


def _in_format(accept: str, families: Iterable[Family], comment: str) -> tuple[str, bytes]:
    for_core = [
        (name, kind, about, [(end, list(labels.items()), repr(value)) for end, labels, value in samples])
        for name, kind, about, samples in families
    ]
    content_type, text = _core.render_metrics(for_core, accept, comment)
    return content_type, text.encode()
