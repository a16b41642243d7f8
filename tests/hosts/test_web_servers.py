"""A site sends, forks, is recycled and exits under real web servers."""

from __future__ import annotations

import http.client
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support.processes import LEVERET, PATIENCE, Worker, until

UWSGI = "uwsgi --master --need-app --http-socket fd://{fd} --virtualenv {venv} --module shop:wsgi --max-requests 3"
UWSGI += " --min-worker-lifetime 0 --hook-master-start 'unix_signal:15 gracefully_kill_them_all'"
UWSGI += " --forkbomb-delay 0"  # after a SIGTERM during that delay, uWSGI starts a process that it never stops
UWSGI += " --hook-accepting print:accepting"
GUNICORN = "gunicorn shop:wsgi --bind fd://{fd} --max-requests 3 --timeout 0 --no-control-socket"
SERVERS = {
    "uwsgi": UWSGI,
    "uwsgi-early": UWSGI,
    "uwsgi-lazy-threads": f"{UWSGI} --lazy-apps --threads 2",
    "gunicorn-threads": f"{GUNICORN} --threads 2",
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    "gunicorn-preload-early": f"{GUNICORN} --preload",
    "gunicorn-gevent-preload-early": f"{GUNICORN} --worker-class gevent --preload",
    "uvicorn": "uvicorn shop:asgi --fd {fd} --lifespan off --limit-max-requests 3 --timeout-worker-healthcheck 15",
}
"""With `early`, the site sends a job before the server forks."""
TROUBLE = "Traceback|Segmentation|Fatal|terminate called|killed by signal|NO MERCY|was sent SIG(?!TERM)|nanobind"


def ask(port: int, path: str) -> list[str]:
    """Return the words of the answer. A process that is being recycled may close a connection that it has not read."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as client, suppress(ConnectionError):
        client.request("GET", path)
        return client.getresponse().read().decode().split()
    return []


@pytest.mark.parametrize("broker", ["sqlite", "postgresql"])
@pytest.mark.parametrize("name", SERVERS)
def test_each_job_of_a_site_runs_once_and_each_process_ends_cleanly(name, broker, url_on, tmp_path, monkeypatch):
    shutil.copy(Path(__file__).with_name("shop.py"), tmp_path)
    monkeypatch.setenv("LEVERET_URL", url_on(broker))
    environment = {**os.environ, "SHOP_IS_SERVED": "1", **({"SHOP_SENDS_EARLY": "1"} if "early" in name else {})}
    log, notes = tmp_path / "server.log", tmp_path / "notes"
    paths, senders = [], []

    def noted():
        return [line.split() for line in notes.read_text().splitlines()]

    def serves_with_four_processes():
        path = f"/{'fork' if len(paths) % 2 else 'send'}{len(paths)}"
        if answer := ask(port, path):
            assert answer[0] == path
            paths.append(path)
            senders.append(answer[1])
        assert server.poll() is None
        return len(set(senders)) >= 4

    def all_accept():
        """A process of uWSGI that still loads the site misses the stop, also without Leveret."""
        lines = log.read_text()
        return len(re.findall("^accepting$", lines, re.MULTILINE)) == 2 + lines.count("is done. Seeya!")

    with Worker("shop:app", cwd=tmp_path):
        with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as file:
            port, fd = listener.getsockname()[1], listener.fileno()
            words = [each.format(fd=fd, venv=LEVERET.parents[1]) for each in shlex.split(SERVERS[name])]
            command = [LEVERET.with_name(words[0]), *words[1:], "--workers", "2"]
            server = subprocess.Popen(
                command, cwd=tmp_path, env=environment, stdout=file, stderr=file, pass_fds=[fd], start_new_session=True
            )
        try:
            until(serves_with_four_processes, "two processes were replaced")
            until(lambda: sum(["exit", each] in noted() for each in set(senders)) >= 2, "both sent while they exited")
            if name.startswith("uwsgi"):
                until(all_accept, "each replaced process has a successor that accepts requests")
            server.terminate()
            assert server.wait(PATIENCE) == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()
            sys.stderr.write(log.read_text())
        assert not re.search(TROUBLE, log.read_text())
        paths += [f"{each}/child" for each in paths if "fork" in each] + ["import"] * ("early" in name)
        until(lambda: {what for what, _ in noted()} >= set(paths), "all jobs have run")
    assert sorted(what for what, _ in noted() if what != "exit") == sorted(paths)
