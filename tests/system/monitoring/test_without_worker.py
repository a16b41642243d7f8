"""Metrics while no worker runs."""

from __future__ import annotations

import os
import signal
import subprocess
import urllib.request
from pathlib import Path

import pytest
from support.ports import free_port
from support.processes import LEVERET, PATIENCE, Broker, until


@pytest.mark.parametrize("broker", ["sqlite", "rabbitmq"], indirect=True)
def test_the_backlog_of_a_queue_is_exported_without_a_worker(broker: Broker) -> None:
    broker.send({"task": "mail", "args": []})
    address = f"127.0.0.1:{free_port()}"
    wanted = f'leveret_queue_messages{{queue="{broker.queue}",state="ready"}} 1'

    def exported() -> bool:
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=PATIENCE) as answer:
            return wanted in answer.read().decode()

    words = [LEVERET, "queues", broker.queue, "--url", broker.url, "--serve", address]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert address in server.stdout.readline()
            until(exported, "the waiting job is exported", 30)
        finally:
            server.terminate()
    assert server.returncode == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
def test_a_signal_stops_the_exporter_whichever_thread_gets_it(broker: Broker, number: int) -> None:
    words = [LEVERET, "queues", "--url", broker.url, "--serve", f"127.0.0.1:{free_port()}"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert "press Ctrl-C" in server.stdout.readline()
            threads = Path(f"/proc/{server.pid}/task")
            main = threads / str(server.pid)
            until(lambda: "(sleeping)" in (main / "status").read_text(), "the main thread waits")
            other = next(int(each.name) for each in threads.iterdir() if each != main)
            os.kill(other, number)  # Linux gives it to this thread first
            assert server.wait(PATIENCE) == 0
        finally:
            server.kill()
