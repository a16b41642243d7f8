"""Runs the command line and workers as processes of their own, as users do."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

LEVERET = Path(sys.executable).parent / "leveret"
PATIENCE = 120.0
"""Seconds that anything may take on a busy machine before a test gives up."""


def leveret(
    *words: str | Path, expect: int = 0, stdin: str | bytes | None = None, cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run `leveret WORDS` to its end and check its exit code."""
    raw = stdin.encode() if isinstance(stdin, str) else stdin
    done = subprocess.run([LEVERET, *words], input=raw, capture_output=True, timeout=PATIENCE * 4, check=False, cwd=cwd)
    out, err = done.stdout.decode(errors="surrogateescape"), done.stderr.decode(errors="replace")
    assert done.returncode == expect, f"leveret {words}: exit code {done.returncode}\n{out}\n{err}"
    return subprocess.CompletedProcess(done.args, done.returncode, out, err)


def until(condition: Callable[[], bool], what: str, patience: float = PATIENCE) -> None:
    """Poll until `condition` is true; fail after `patience` seconds.

    A condition that takes long, because it starts a program or reads a large file, is asked less often. Otherwise it
    would take a core from what it waits for.
    """
    deadline = time.monotonic() + patience
    while True:
        began = time.monotonic()
        if condition():
            return
        now = time.monotonic()
        assert now < deadline, f"not within {patience} s: {what}"
        time.sleep(min(max(now - began, 0.005), 0.5))


class Effect(NamedTuple):
    """One attempt, as the tasks of effects.cpp note it."""

    n: int
    job_id: str
    retry_count: int
    pid: int


@dataclass
class Broker:
    """A queue for one test."""

    url: str
    queue: str
    folder: Path

    @property
    def effects_file(self) -> Path:
        """Where the tasks of effects.cpp write."""
        return self.folder / "effects"

    def effects(self) -> list[Effect]:
        """Return what has run so far, in the order written."""
        with contextlib.suppress(FileNotFoundError):
            written = self.effects_file.read_text()
            # A reader may see only the first page of a write, so the last line counts only once it has its newline.
            # A killed worker may leave an incomplete line.
            parts = [line.split() for line in written[: written.rfind("\n") + 1].splitlines()]
            whole = [part for part in parts if len(part) == len(Effect._fields)]
            return [Effect(int(n), job, int(retries), int(pid)) for n, job, retries, pid in whole]
        return []

    def times_run(self) -> Counter[int]:
        """Return how often each number has run."""
        return Counter(effect.n for effect in self.effects())

    def dead(self) -> list[dict[str, Any]]:
        """Return the queue's dead jobs."""
        answer = leveret("dead", "list", "--url", self.url, "--queue", self.queue, "--json")
        records: list[dict[str, Any]] = json.loads(answer.stdout)["jobs"]
        return records

    def stats(self, queue: str = "") -> dict[str, Any]:
        """Return what `leveret queues` reports for this queue, or for `queue` if given."""
        answer = leveret("queues", queue or self.queue, "--url", self.url, "--json")
        found: list[dict[str, Any]] = json.loads(answer.stdout)["queues"]
        return found[0]

    def consumers(self, queue: str) -> int:
        """Return the number of consumers of a queue. A queue that does not exist has none."""
        command: list[str | Path] = [LEVERET, "queues", queue, "--url", self.url, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE * 4, check=False)
        if f'there is no queue "{queue}"' in done.stderr:
            return 0
        assert done.returncode == 0, done.stderr
        return int(json.loads(done.stdout)["queues"][0]["consumers"])

    def wait_returned(self) -> None:
        """Wait until the broker counts no consumers. By then the last worker's messages are back in the queues.

        A burst worker that starts earlier may find its queues empty and exit. The queue of suspects may be missing:
        a worker starts jobs while it creates that queue, so it can crash before.
        """
        names = (self.queue, f"{self.queue}.suspects")
        until(lambda: not any(map(self.consumers, names)), f"no worker of {names} is left")

    def send(self, *jobs: dict[str, Any]) -> None:
        """Publish jobs by the command line; `retry_count` is filled in."""
        lines = "".join(json.dumps({"retry_count": 0, **job}) + "\n" for job in jobs)
        leveret("send", "--from", "-", "--url", self.url, "--queue", self.queue, stdin=lines)

    def worker(self, plugin: Path | str, *words: str, threads: int = 2, pool: str = "threads") -> Worker:
        """Start a worker of this queue; it consumes when this returns."""
        ours = ["--url", self.url, "--queue", self.queue, "--threads", str(threads), "--pool", pool]
        return Worker(plugin, *ours, *words)

    def drain(self, plugin: Path, *words: str, threads: int = 2) -> dict[str, Any]:
        """Run a burst worker to its end and return its summary."""
        with self.worker(plugin, "--burst", *words, threads=threads) as worker:
            return worker.summary()


class Worker:
    """A `leveret worker` process. Its standard error is kept in `log`."""

    started = 0
    """How many this program has started."""

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        plugin: Path | str,
        *words: str,
        banner: bool = True,
        environment: dict[str, str] | None = None,
        cwd: Path | None = None,
        inside: tuple[str, ...] = (),
        is_program: bool = False,
    ) -> None:
        """Start it and wait for the last line of its banner. `inside` is a program that becomes the worker."""
        Worker.started += 1
        command = [*inside, str(LEVERET), "worker", str(plugin), *words, "--json"]
        if is_program:  # `plugin` is a worker by itself
            command = [*inside, str(plugin), "--json", *words]
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment, cwd=cwd
        )
        self.log: list[str] = []
        self._changed = threading.Condition()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        try:
            if banner:
                self.wait_log("  stop ")
        except AssertionError:
            self.__exit__()
            raise

    def _read(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            with self._changed:
                self.log.append(line.rstrip("\n"))
                self._changed.notify_all()
        with self._changed:
            self._changed.notify_all()

    def wait_log(self, text: str, after: int = 0) -> None:
        """Wait until a log line contains `text`, ignoring the first `after` lines."""

        def seen() -> bool:
            return any(text in line for line in self.log[after:])

        with self._changed:
            self._changed.wait_for(lambda: seen() or not self._reader.is_alive(), PATIENCE)
            assert seen(), f"no line with {text!r} behind {after} others; the log:\n" + "\n".join(self.log)

    @property
    def pid(self) -> int:
        """Its process id."""
        return self.process.pid

    def signal(self, number: signal.Signals) -> None:
        """Send it a signal."""
        self.process.send_signal(number)

    def kill(self) -> None:
        """End it with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def wait(self, expect: int = 0) -> str:
        """Wait until it exits, check the exit code, and return its standard output."""
        assert self.process.stdout is not None
        code = self.process.wait(PATIENCE * 2)
        self._reader.join(PATIENCE)
        out = self.process.stdout.read()
        assert code == expect, f"exit code {code}, not {expect}\n{out}\n" + "\n".join(self.log)
        return out

    def summary(self, expect: int = 0) -> dict[str, Any]:
        """Wait until it exits and return its JSON summary."""
        counts: dict[str, Any] = json.loads(self.wait(expect).splitlines()[-1])
        return counts

    def stop(self) -> dict[str, Any]:
        """Stop it by SIGTERM and return its JSON summary."""
        self.signal(signal.SIGTERM)
        return self.summary()

    def __enter__(self) -> Self:
        """Return itself; the process ends with the block."""
        return self

    def __exit__(self, _kind: object = None, error: BaseException | None = None, _trace: object = None) -> None:
        """Kill what still runs. A failed assertion gets the end of the log."""
        if isinstance(error, AssertionError):
            error.add_note("\n".join(["the worker's last lines:", *self.log[-10:]]))
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        for stream in (self.process.stdout, self.process.stderr):
            if stream is not None:
                self._reader.join(PATIENCE)
                stream.close()


@contextlib.contextmanager
def python(script: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Run a Python program as a process of its own; killed at the end of the block if it still runs."""
    process = subprocess.Popen(
        [sys.executable, "-c", script, *words],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONUNBUFFERED": "1"},
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()
