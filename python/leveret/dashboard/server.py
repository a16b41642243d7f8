"""Serves the dashboard over HTTP, by waitress."""

from __future__ import annotations

import socket
import threading
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

if TYPE_CHECKING:
    from leveret.dashboard.wsgi import Site

_THREADS = 8
_SILENT = 60
"""Seconds after which a silent connection is closed."""
_LOOK = 1.0
_LONGEST_BODY = 1 << 20


class Server:
    """A dashboard that is served on threads of this program."""

    def __init__(self, site: Site, host: str, port: int) -> None:
        """Begin to serve. `leveret.dashboard.serve` describes the arguments."""
        try:
            # A name may have several addresses; browsers find the first one of IPv4.
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            family, _, _, _, address = min(found, key=lambda each: each[0] != socket.AF_INET)
            listening = socket.create_server(address[:2], family=family)
        except OSError as error:
            raise ValueError(
                f"cannot serve the dashboard at {host}:{port}: {error.strerror or error}; choose another --port"
            ) from None
        shown = f"[{host}]" if ":" in host else host
        self.address = f"http://{shown}:{listening.getsockname()[1]}/"
        """Where the page is."""
        self._site = site
        self._channels: dict[int, Any] = {}
        self._server: Any = _waitress().create_server(
            site,
            map=self._channels,
            sockets=[listening],
            threads=_THREADS,
            channel_timeout=_SILENT,
            max_request_body_size=_LONGEST_BODY,
            # The site looks at these itself, to notice that a request came through a proxy.
            clear_untrusted_proxy_headers=False,
            ident=None,
        )
        self._ended = False
        site.start()
        self._thread = threading.Thread(target=self._run, name="leveret-dashboard", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._ended:
            _waitress().wasyncore.loop(timeout=_LOOK, use_poll=True, map=self._channels, count=1)
        self._server.task_dispatcher.shutdown()
        _waitress().wasyncore.close_all(self._channels)

    def wait(self) -> None:
        """Return when the server has ended."""
        while self._thread.is_alive():
            self._thread.join(_LOOK)  # Python handles signals between two joins

    def close(self) -> None:
        """Stop serving, and collecting the history. The app stays open if another `with` block uses it."""
        if self._ended:
            return
        self._site.close()  # first, since open requests may wait for a long change
        self._ended = True
        self._server.pull_trigger()
        self._thread.join()

    def __enter__(self) -> Self:
        """Serve for a `with` block."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Stop serving."""
        self.close()


def _waitress() -> Any:
    """Return the package, which has no types."""
    return import_module("waitress")
