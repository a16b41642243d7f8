"""`--health :PORT` in both languages. Each worker has a network of its own, which has only the loopback device."""

import os
import subprocess
import sys

import pytest
from support import refusing
from support.compiled import compiled
from support.paths import PROGRAMS
from support.processes import PATIENCE, Worker

pytestmark = pytest.mark.long("starts eight workers")

NETWORK = """
import fcntl, os, pathlib, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 1))  # SIOCSIFFLAGS, IFF_UP
if sys.argv[1]:
    pathlib.Path("/proc/sys/net/ipv6", sys.argv[1]).write_text("1")
os.execv(sys.argv[2], sys.argv[2:])
"""
PROBES = r"""
import socket, struct, sys
for host in sys.argv[1:]:
    for request in (b"", b"GET /li", b"GET /metrics HTTP/1.0\r\n\r\n"):
        with socket.create_connection((host, 8080)) as reset:
            reset.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            reset.sendall(request)
    for request in ("GET /livez", "HEAD /livez", "HEAD /metrics", "HEAD /other"):
        with socket.create_connection((host, 8080)) as probe:
            probe.sendall(f"{request} HTTP/1.0\r\n\r\n".encode())
            head, _, body = probe.makefile("rb").read().partition(b"\r\n\r\n")
            print(int(head.split()[1]), bool(body))
"""
MACHINES = {
    "both": ([""], ["127.0.0.1", "::1"]),
    "separate sockets by default": (["bindv6only"], ["127.0.0.1", "::1"]),
    "IPv6 turned off": (["conf/all/disable_ipv6"], ["127.0.0.1"]),
    "no IPv6 in the kernel": (["", sys.executable, refusing.__file__, "socket:10", "EAFNOSUPPORT"], ["127.0.0.1"]),
}


@pytest.mark.parametrize("machine", MACHINES)
@pytest.mark.parametrize("language", ["Python", "C++"])
def test_probes_are_answered_on_each_address_and_log_nothing(tmp_path, language, machine):
    setup, hosts = MACHINES[machine]
    user = ("--user", "--map-root-user") if os.geteuid() else ()
    inside = ("unshare", *user, "--net", sys.executable, "-c", NETWORK, *setup)
    (tmp_path / "tasks.py").write_text("import leveret\napp = leveret.App()\n@app.task\ndef mail(): ...\n")
    program = compiled(PROGRAMS / "service.cpp", exe=True) if language == "C++" else "tasks:app"
    words = ["--url", f"sqlite:///{tmp_path}/jobs.db", "--threads", "1", "--health", ":8080"]
    environment = {**os.environ, "SERVICE": ""}
    with Worker(
        program, *words, inside=inside, is_program=language == "C++", cwd=tmp_path, environment=environment
    ) as worker:
        enter = ["nsenter", "--target", str(worker.pid), "--net", *(user and ("--user", "--preserve-credentials"))]
        answers = subprocess.check_output([*enter, sys.executable, "-c", PROBES, *hosts], text=True, timeout=PATIENCE)
        worker.stop()
    assert answers.splitlines() == ["200 True", "200 False", "200 False", "404 False"] * len(hosts)
    assert "Traceback" not in "".join(worker.log)
