"""Part `calls`: how full the calls of a batch task are, how long a lone job waits, and the rate with a real model.

Jobs are sent one by one. For the fill and the rate, the worker starts when all of them wait. The rate counts from the
start of the first call to the end of the last. The model is all-MiniLM-L6-v2 in ONNX Runtime, on one thread
of another process.
"""

from __future__ import annotations

import contextlib
import functools
import os
import subprocess
import tempfile
import uuid
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING

from environments import environment, version_in
from measure import (
    LEVERET,
    PYTHON,
    ROOT,
    Contender,
    NotMeasuredError,
    Row,
    answer_of,
    compare,
    last_lines,
    running,
    wait_until,
)
from parts.calls.work import SIZE, WAIT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from support.rabbitmq_node import RabbitNode

FOLDER = ROOT / "benchmarks/parts/calls"
PACKAGES = {"onnxruntime": ["onnxruntime", "tokenizers>=1", "huggingface_hub"], "celery-batches": ["celery-batches"]}
"""Those of each environment."""
MARK = "<!-- batch tasks by benchmarks/suite.py -->"
MODEL = "all-MiniLM-L6-v2"
BROKERS = ("SQLite", "RabbitMQ")
JOBS = 2_000
LONE_JOBS = 100
LOOP = "a plain loop"
OURS = "a batch task"
MODEL_ROWS = {
    LOOP: ("", "", f"{SIZE} texts a call"),
    OURS: ("embed", "RabbitMQ", "RabbitMQ, without results"),
    "a batch task with results": ("embed_and_store", "SQLite", "SQLite stores 384 numbers for each job"),
    "one job a call": ("embed_one", "RabbitMQ", "RabbitMQ, without results"),
    "celery-batches": ("embed", "RabbitMQ", "a classic queue, late acknowledgement, without results"),
}
"""The task, the broker and the note of each row."""
LEAST_FILL = 90
LEAST_RATIO = 0.9
MOST_DELAY_US = (WAIT + 0.005) * 1e6


class Site:
    """A new broker, and the programs of one round."""

    def __init__(self, url: str, folder: Path, model_python: str) -> None:
        """`model_python` is that of the environment with the model's packages."""
        self._calls, self._log = folder / "calls", folder / "log"
        self._calls.touch()
        self._environ = os.environ | {
            "LEVERET_URL": url,
            "BENCH_CALLS": str(self._calls),
            "BENCH_MODEL_PYTHON": model_python,
            "PYTHONPATH": str(FOLDER),
            "C_FORCE_ROOT": "1",
            "TOKENIZERS_PARALLELISM": "false",
        }

    def send(self, task: str, jobs: int, program: str = "leveret_calls.py", python: str = PYTHON) -> dict[str, object]:
        """Send jobs, and return what the sender prints."""
        return answer_of([python, str(FOLDER / program), task, str(jobs)], environ=self._environ)

    def running(self, *command: str) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        """Run a worker."""
        return running([*command], self._log, self._environ, self._log.parent)

    def calls_of(self, jobs: int, *command: str) -> list[list[float]]:
        """Run a program until it has done the jobs. Return the size, the start and the end of each call."""

        def read() -> list[list[float]]:
            return [[*map(float, line.split())] for line in self._calls.read_text().split("\n")[:-1]]

        def done() -> float:
            return sum(call[0] for call in read())

        with self.running(*command) as program:
            # It looks rarely, so that it takes no processor time from the worker.
            wait_until(lambda: _has_exited(program, 0.2) or done() >= jobs, done)
        if done() != jobs:
            raise NotMeasuredError(f"{done():,.0f} of {jobs:,} jobs ran: {last_lines(self._log)}")
        return read()


def _has_exited(program: subprocess.Popen[bytes], seconds: float) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired):
        program.wait(seconds)
    return program.returncode is not None


@contextlib.contextmanager
def _site(node: RabbitNode | None, broker: str, model_python: str = "") -> Iterator[Site]:
    with tempfile.TemporaryDirectory() as folder:
        url = node.add_vhost(uuid.uuid4().hex) if node and broker == "RabbitMQ" else f"sqlite:///{folder}/jobs.db"
        yield Site(url, Path(folder), model_python)


def _python_with(package: str) -> str:
    return environment(package, PACKAGES[package])


def _worker(threads: int) -> tuple[str, ...]:
    return LEVERET, "worker", "leveret_calls:app", "--threads", str(threads)


def fill(node: RabbitNode | None, broker: str, jobs: int = JOBS) -> tuple[float, float]:
    """Return how many per cent of the places in the calls had a job."""
    with _site(node, broker) as site:
        site.send("pause", jobs)
        return 100 * jobs / (SIZE * len(site.calls_of(jobs, *_worker(2)))), 0


def delay(node: RabbitNode | None, broker: str, task: str, jobs: int = LONE_JOBS) -> tuple[float, float]:
    """Return the median microseconds from a send to its start in an idle worker."""
    with _site(node, broker) as site, site.running(*_worker(2)):
        return float(str(site.send(task, jobs)["median"])) * 1e6, 0


def rate(node: RabbitNode, name: str, jobs: int = JOBS) -> tuple[float, float]:
    """Return the texts a second of one of MODEL_ROWS."""
    task, broker, _ = MODEL_ROWS[name]
    with _site(node, broker, _python_with("onnxruntime")) as site:
        if name == LOOP:
            command: tuple[str, ...] = (PYTHON, str(FOLDER / "work.py"), str(jobs))
        elif name == "celery-batches":
            python = _python_with(name)
            site.send(task, jobs, "celery_calls.py", python)
            command = (python, "-m", "celery", "-A", "celery_calls", "worker", "-c", "1", "--without-gossip")
        else:
            site.send(task, jobs)
            command = _worker(1)
        calls = site.calls_of(jobs, *command)
    return jobs / (calls[-1][2] - calls[0][1]), 0


def judge(rows: list[Row]) -> None:
    """Note in the rows whether they meet their targets."""
    measured = {(row.comparison, row.name): row for row in rows if row.rates}
    for row in measured.values():
        reference = measured.get((row.comparison, row.reference))
        if row.unit == "%":
            is_met, text = row.median >= LEAST_FILL, f"{LEAST_FILL} % on {row.name}; measured {row.median:.0f} %"
        elif reference is None or row.name != OURS:
            continue
        elif row.unit == "µs":
            later = row.median - reference.median
            is_met, text = later <= MOST_DELAY_US, f"at most {MOST_DELAY_US:,.0f} µs later; measured {later:,.0f}"
        else:
            ratio = row.ratio or 0
            is_met, text = ratio >= LEAST_RATIO, f"{LEAST_RATIO} of {LOOP}; measured {ratio:.2f}"
        row.targets.append(f"Target {'met' if is_met else 'missed'}: {text}.")


def table(rows: list[Row]) -> str:
    """Return the summary for the manual."""
    lines = [f"| {MODEL} in | texts a second |", "| --- | ---: |"]
    measured = [row for row in rows if row.comparison == MODEL and row.rates]
    lines += [f"| {row.name} | {row.median:,.0f} |" for row in measured]
    return "\n".join([*lines, ""])


def _contenders(node: RabbitNode) -> Iterator[Contender]:
    row = functools.partial(Row, "calls", version=version("leveret"), command="make bench ARGS=calls", jobs=JOBS)
    for broker in BROKERS:
        filled = row(f"places filled in calls of {SIZE}", broker, unit="%")
        yield Contender(filled, functools.partial(fill, node, broker))
    for broker in BROKERS:
        for name, task in (("an ordinary task", "ordinary"), (OURS, "lone")):
            title = f"from send to start of a lone job, wait={WAIT}, {broker}"
            lone = row(title, name, jobs=LONE_JOBS, unit="µs", reference="an ordinary task")
            yield Contender(lone, functools.partial(delay, node, broker, task))
    for name, (_, _, note) in MODEL_ROWS.items():
        modelled = row(MODEL, name, note=note, reference=LOOP)
        if package := {LOOP: "onnxruntime", "celery-batches": "celery-batches"}.get(name):
            with contextlib.suppress(NotMeasuredError):  # its first round says why
                modelled.version = version_in(_python_with(package), package)
        yield Contender(modelled, functools.partial(rate, node, name))


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Measure all rows in turn."""
    rows = compare(list(_contenders(node)), rounds, say)
    judge(rows)
    return rows
