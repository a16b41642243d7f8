"""Identifies the user: by a session, or by the name that a proxy or the surrounding site gives."""

from __future__ import annotations

import hmac
import logging
import secrets
import threading
import time
from typing import TYPE_CHECKING, NamedTuple

from leveret.dashboard.errors import Refused
from leveret.dashboard.security import is_local, is_loopback

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from wsgiref.types import WSGIEnvironment

_log = logging.getLogger("leveret.dashboard")
_IDLE = 12 * 3600.0
"""Seconds after which an unused session ends."""
_COST = 1.0
"""Seconds that a failed login takes."""
_MOST_PAYING = 3
"""Failed logins that wait at the same time. Each has a thread, and others need some too."""


class _Session(NamedTuple):
    user: str
    used: float


class Login:
    """Lets in one user with a password. Sessions are in memory, so a restart ends them."""

    def __init__(self, user: str, password: str, cookie: str) -> None:
        """Make it. `cookie` is a name: browsers send the cookies of a host to all its ports."""
        self._key = secrets.token_bytes(32)
        self._right = self._digest(user, password)
        self._cookie = cookie
        self._lock = threading.Lock()
        self._sessions: dict[str, _Session] = {}
        self._paying: set[str] = set()

    def _digest(self, user: str, password: str) -> bytes:
        """Return a digest that has the same length for every password and does not reveal it."""
        # Files get spaces at the end of a line without anyone seeing them.
        return hmac.digest(self._key, f"{user}\0{password.strip()}".encode(errors="replace"), "sha256")

    def __call__(self, environ: WSGIEnvironment) -> str | None:
        """Return the user of a request's session."""
        token = self._token(environ)
        now = time.monotonic()
        with self._lock:
            found = self._sessions.get(token)
            if found is None:
                return None
            if now - found.used > _IDLE:
                del self._sessions[token]
                return None
            self._sessions[token] = found._replace(used=now)
            return found.user

    def _token(self, environ: WSGIEnvironment) -> str:
        # Not by http.cookies, which drops all cookies if one has JSON or a space in it.
        cookies = (each.strip().partition("=") for each in str(environ.get("HTTP_COOKIE", "")).split(";"))
        return next((value for name, _, value in cookies if name == self._cookie and value in self._sessions), "")

    def begin(self, environ: WSGIEnvironment, user: str, password: str) -> str:
        """Check a password, and return the `Set-Cookie` header of a new session.

        A wrong password costs its sender a second. Other addresses can log in meanwhile.
        """
        address = _sender(environ)
        with self._lock:
            if address in self._paying or len(self._paying) >= _MOST_PAYING:
                raise Refused(429, "too many wrong passwords: wait a second")
            self._paying.add(address)
        try:
            if not hmac.compare_digest(self._digest(user, password), self._right):
                _log.warning("a login from %s failed", address)
                time.sleep(_COST)
                raise Refused(401, "the name or the password is wrong")
        finally:
            with self._lock:
                self._paying.discard(address)
        token = secrets.token_urlsafe(32)
        now = time.monotonic()
        with self._lock:
            self._sessions = {key: each for key, each in self._sessions.items() if now - each.used <= _IDLE}
            self._sessions[token] = _Session(user, now)
        _log.info("%s logged in from %s", user, address)
        return self._header(environ, token)

    def end(self, environ: WSGIEnvironment) -> str:
        """End a request's session, and return the `Set-Cookie` header that removes it."""
        with self._lock:
            self._sessions.pop(self._token(environ), None)
        return self._header(environ, "") + "; Max-Age=0"

    def _header(self, environ: WSGIEnvironment, token: str) -> str:
        # The path is /, because behind a proxy with a prefix this program does not know its own path.
        tls = "https" in {environ.get("wsgi.url_scheme"), environ.get("HTTP_X_FORWARDED_PROTO")}
        return f"{self._cookie}={token}; Path=/; HttpOnly; SameSite=Strict{'; Secure' if tls else ''}"


def _sender(environ: WSGIEnvironment) -> str:
    """Return the client's address. Behind a proxy on this machine, return the address that the proxy reports."""
    address: str = environ.get("REMOTE_ADDR", "")
    forwarded: str = environ.get("HTTP_X_FORWARDED_FOR", "")
    return forwarded.rpartition(",")[2].strip() if forwarded and is_loopback(address) else address


def by_proxy(header: str, proxies: Iterable[str]) -> Callable[[WSGIEnvironment], str | None]:
    """Return a function that takes the user's name from a header that a proxy sets.

    Requests from other addresses than those of `proxies` are refused: they could forge the header.
    """
    name = f"HTTP_{header.upper().replace('-', '_')}"
    trusted = frozenset(proxies)

    def user(environ: WSGIEnvironment) -> str | None:
        address = environ.get("REMOTE_ADDR", "")
        if address not in trusted:
            raise Refused(403, f"{address} is not the proxy; start the dashboard with --trusted-proxy ADDRESS")
        return environ.get(name) or None

    return user


def local_only(environ: WSGIEnvironment) -> str:
    """Allow every request from this machine, and refuse all others."""
    if not is_local(environ):
        raise Refused(
            403,
            "without a login the dashboard answers only to this machine, and not through a proxy: start it with "
            "--user, or with --proxy-user-header; in your own site, pass user= to leveret.dashboard.site",
        )
    return ""
