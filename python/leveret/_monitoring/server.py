"""Answers health checks and Prometheus over HTTP: `leveret worker --health 127.0.0.1:8080`.

`/livez` returns 200 while the worker's event loop responds, unless the worker needs a new password. Handlers do not run
on that loop. `/readyz` returns 200 while the worker is connected and reads all its queues. Otherwise both return 503.
The body is `{"ok": …, "detail": …}`. `/metrics` returns what leveret/_monitoring/metrics.py writes.
"""

from __future__ import annotations

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from collections.abc import Callable

_PATIENCE = 1.0
"""Seconds in which the loop must respond."""
_MOST_PORT = 65_535


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and port of `HOST:PORT`, `[HOST]:PORT` or `:PORT`. The last one means all addresses.

    Raises:
        ValueError: If it is none of these.
    """
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > _MOST_PORT:
        raise ValueError(f"cannot serve health at {text!r}: an address is HOST:PORT, like 127.0.0.1:8080, or :PORT")
    return host.strip("[]"), int(port)


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    metrics: Callable[[str], tuple[str, bytes]] | None = None

    def server_bind(self) -> None:
        """Bind without asking a name server for the address's name, which may take long."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]


class _Server6(_Server):
    address_family = socket.AF_INET6


class _DualServer(_Server6):
    def server_bind(self) -> None:
        """Accept IPv4 too, whatever the system's default is."""
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()


class _Handler(BaseHTTPRequestHandler):
    def handle(self) -> None:
        """Serve a connection. Load balancers end theirs with a reset, which is not worth a traceback."""
        with suppress(ConnectionError):
            super().handle()

    def do_HEAD(self) -> None:
        """Answer a health check without a body."""
        self.do_GET()

    def do_GET(self) -> None:
        """Answer a health check."""
        from leveret import _core

        path = self.path.partition("?")[0]
        if path not in {"/livez", "/readyz", "/metrics"}:
            self._answer(404, ok=False, detail="there are /livez, /readyz and /metrics")
            return
        if metrics := cast("_Server", self.server).metrics:
            if path == "/metrics":
                self._send(200, *metrics(self.headers.get("Accept", "")))
            else:
                self._answer(200, ok=True, detail="")
            return
        live, ready, detail = _core.running_worker(_PATIENCE) or (True, False, "the worker is starting, or has stopped")
        if path == "/metrics":
            from leveret._monitoring.metrics import answer

            self._send(200, *answer(self.headers.get("Accept", ""), ready=ready))
            return
        ok = live if path == "/livez" else ready
        self._answer(200 if ok else 503, ok=ok, detail="" if ok else detail)

    def _answer(self, code: int, *, ok: bool, detail: str) -> None:
        self._send(code, "application/json", json.dumps({"ok": ok, "detail": detail}).encode())

    def _send(self, code: int, kind: str, body: bytes) -> None:
        self.send_response(code)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class calls it so
        """Log nothing, because checks come every few seconds."""
        del format, args


def serve(address: str, metrics: Callable[[str], tuple[str, bytes]] | None = None) -> ThreadingHTTPServer:
    """Answer health checks on threads of this process until it exits.

    In a process without a worker, `metrics` gives the type and the text of `/metrics` for a header `Accept`.

    Raises:
        ValueError: If the address is invalid, or the server cannot listen on it.
    """
    host, port = parse_address(address)
    kind = _Server6 if ":" in host else _DualServer if not host and socket.has_dualstack_ipv6() else _Server
    try:
        server = kind((host, port), _Handler)
    except OSError as error:
        raise ValueError(f"cannot serve health at {address}: {error.strerror or error}") from None
    server.metrics = metrics
    threading.Thread(target=server.serve_forever, name="leveret-health", daemon=True).start()
    return server
