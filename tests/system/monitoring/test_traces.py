"""Traces and failures that worker processes write before they exit: files for OpenTelemetry, a server for Sentry."""

from __future__ import annotations

import gzip
import json
import os
import subprocess
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any

import pytest
from support.processes import LEVERET, PATIENCE, Worker, leveret

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.more

_TRACED = """
import os
import leveret, leveret.otel
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

def one_line(span):
    return span.to_json(indent=None) + "\\n"

written = open("spans", "a", buffering=1)
trace.set_tracer_provider(TracerProvider(shutdown_on_exit=False))
trace.get_tracer_provider().add_span_processor(
    BatchSpanProcessor(ConsoleSpanExporter(out=written, formatter=one_line), schedule_delay_millis=3_600_000)
)
leveret.otel.instrument()
app = leveret.App("sqlite:///jobs.db")

@app.task
def count(left: int) -> int:
    if left:
        count.send(left - 1)
    return os.getpid()
"""

_NATIVE = """
#include <leveret/producer.hpp>
#include <leveret/worker.hpp>

LEVERET_TASKS(tasks) {
  tasks.add("relay", [] {
    leveret::producer producer("sqlite:///jobs.db");
    producer.task("halve").send(4);
    producer.task("halve").send_many(std::vector<std::tuple<int>>{{6}, {8}});
  });
  tasks.add("halve", [](int n) {
    if (n % 2 != 0) throw std::invalid_argument("odd");
    return n / 2;
  }).max_retries(0);
}
"""

_PLAIN = """
import leveret
app = leveret.App("sqlite:///jobs.db")

@app.task
def work() -> None: ...

if __name__ == "__main__":
    work.send()
"""

_FAILING = """
import leveret, sentry_sdk
sentry_sdk.init("http://key@127.0.0.1:PORT/1")
app = leveret.App("sqlite:///jobs.db")

@app.task(max_retries=1, backoff=0.001)
def fail(card: str) -> None:
    sentry_sdk.set_tag("of", card)
    raise ValueError("no")

@app.task(reject_on=KeyError)
async def refuse(card: str) -> None:
    raise KeyError(card)

@app.task
def work() -> None:
    sentry_sdk.capture_message("alone")

if __name__ == "__main__":
    fail.send("4111")
    refuse.send("4222")
    work.send()
"""


def _run(folder: Path, *words: str | Path, environment: dict[str, str] | None = None) -> str:
    done = subprocess.run(
        words, cwd=folder, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def test_no_span_is_lost_when_a_worker_replaces_its_processes_and_stops(tmp_path: Path) -> None:
    (tmp_path / "traced.py").write_text(_TRACED)
    _run(
        tmp_path,
        sys.executable,
        "-c",
        "import traced; traced.count.send(5); from leveret._handlers import observers; observers.flush()",
    )
    with Worker("traced:app", "--burst", "--max-jobs-per-child", "2", banner=False, cwd=tmp_path) as worker:
        assert worker.summary()["succeeded"] == 6
    spans = [json.loads(line) for line in (tmp_path / "spans").read_text().splitlines()]
    assert sorted(span["name"] for span in spans) == ["process count"] * 6 + ["send count"] * 6
    assert len({span["context"]["trace_id"] for span in spans}) == 1
    ids = {span["context"]["span_id"] for span in spans}
    assert [span["parent_id"] for span in spans if span["parent_id"] not in ids] == [None]


@pytest.mark.long("compiles programs and plugins")
def test_attempts_of_cpp_tasks_have_spans(tmp_path: Path) -> None:
    (tmp_path / "traced.py").write_text(_TRACED)
    (tmp_path / "native.cpp").write_text(_NATIVE)
    leveret("build", "native.cpp", cwd=tmp_path)
    send = "import traced; halve = traced.app.sender('halve').options(queue='native'); halve.send(2); halve.send(3)"
    _run(tmp_path, sys.executable, "-c", f"{send}; from leveret._handlers import observers; observers.flush()")
    words = ["native.so", "--burst", "--queue", "native", "--queue", "default"]
    with Worker("traced:app", *words, banner=False, cwd=tmp_path) as worker:
        assert worker.summary()["dead"] == 1
    spans = [json.loads(line) for line in (tmp_path / "spans").read_text().splitlines()]
    sent = [span for span in spans if span["name"] == "send halve"]
    ran = {span["parent_id"]: span for span in spans if span["name"] == "process halve"}
    good, bad = (ran[span["context"]["span_id"]] for span in sent)
    assert good["status"]["status_code"] == "UNSET"
    assert bad["status"] == {"status_code": "ERROR", "description": "odd"}
    assert bad["attributes"]["error.type"] == "std::invalid_argument"


@pytest.mark.long("compiles programs and plugins")
def test_jobs_that_cpp_handlers_send_continue_the_trace_and_those_of_a_batch_link_to_it(tmp_path: Path) -> None:
    (tmp_path / "traced.py").write_text(_TRACED)
    (tmp_path / "native.cpp").write_text(_NATIVE)
    leveret("build", "native.cpp", cwd=tmp_path)
    send = "import traced; traced.app.sender('relay').options(queue='native').send()"
    _run(tmp_path, sys.executable, "-c", f"{send}; from leveret._handlers import observers; observers.flush()")
    with Worker("native.so", "traced:app", "--burst", banner=False, cwd=tmp_path) as worker:
        assert worker.summary()["succeeded"] == 4
    spans = [json.loads(line) for line in (tmp_path / "spans").read_text().splitlines()]
    (relay,) = [span["context"]["span_id"] for span in spans if span["name"] == "process relay"]
    halves = [span for span in spans if span["name"] == "process halve"]
    assert [link["context"]["span_id"] for span in halves for link in span["links"]] == [relay] * 3
    assert sorted(str(span["parent_id"]) for span in halves) == sorted([f"{relay}", "None", "None"])


def test_opentelemetry_instrument_traces_a_program_and_a_worker_that_know_nothing_of_it(tmp_path: Path) -> None:
    (tmp_path / "plain.py").write_text(_PLAIN)
    environment = {
        **os.environ,
        "PATH": f"{LEVERET.parent}:{os.environ['PATH']}",
        "OTEL_TRACES_EXPORTER": "console",
        "OTEL_METRICS_EXPORTER": "none",
        "OTEL_LOGS_EXPORTER": "none",
    }
    instrument = LEVERET.parent / "opentelemetry-instrument"
    sent = _run(tmp_path, instrument, "python", "plain.py", environment=environment)
    ran = _run(tmp_path, instrument, "leveret", "worker", "plain:app", "--burst", environment=environment)
    (trace,) = [line for line in sent.splitlines() if "trace_id" in line]
    assert '"name": "process work"' in ran
    assert trace in ran


@contextmanager
def _sentry() -> Iterator[tuple[int, list[dict[str, Any]]]]:
    """Take events as Sentry does. Yields the port, and the events."""
    events: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.headers["Content-Encoding"] == "gzip":
                body = gzip.decompress(body)
            _, *items = body.splitlines()
            events.extend(
                json.loads(event)
                for header, event in zip(items[::2], items[1::2], strict=False)
                if json.loads(header)["type"] == "event"
            )
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_arguments: object) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server.server_port, events
        finally:
            server.shutdown()
            thread.join()


def test_sentry_gets_the_last_failure_of_each_job_before_the_process_exits(tmp_path: Path) -> None:
    with _sentry() as (port, events):
        (tmp_path / "failing.py").write_text(_FAILING.replace("PORT", str(port)))
        _run(tmp_path, sys.executable, "failing.py")
        with Worker("failing:app", "--burst", "--threads", "1", banner=False, cwd=tmp_path) as worker:
            assert worker.summary()["dead"] == 2
    found = {event["tags"]["leveret.task"]: event for event in events}
    assert sorted(found) == ["fail", "refuse", "work"]
    assert len(events) == 3
    fail = found["fail"]
    assert fail["exception"]["values"][-1]["type"] == "ValueError"
    assert fail["contexts"]["leveret"]["id"] == fail["tags"]["leveret.job"]
    assert fail["contexts"]["leveret"]["failed_attempts"] == 2
    assert fail["tags"]["of"] == "4111"
    assert "of" not in found["refuse"]["tags"]  # it is another job
    assert "of" not in found["work"]["tags"]
