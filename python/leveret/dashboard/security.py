"""Checks the `Host` of requests and the origin of actions, and defines the security headers for browsers."""

from __future__ import annotations

import re
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from leveret.dashboard.errors import Refused

if TYPE_CHECKING:
    from collections.abc import Iterable
    from wsgiref.types import WSGIEnvironment

_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'"
)
HEADERS = (
    ("Content-Security-Policy", _POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
)
"""What every answer tells the browser. Nothing on the page is inline."""

_HOST = re.compile(r"(?:\[(?P<v6>[0-9a-fA-F:.]+)\]|(?P<name>[A-Za-z0-9_.-]+))(?::(?P<port>[0-9]{1,5}))?")
_PROXIED = ("HTTP_X_FORWARDED_FOR", "HTTP_X_FORWARDED_HOST", "HTTP_X_REAL_IP", "HTTP_FORWARDED", "HTTP_VIA")


def _host(text: str) -> str | None:
    """Return the name or the address in a `Host` header, without the port; None if it is invalid."""
    found = _HOST.fullmatch(text)
    return None if found is None else (found["v6"] or found["name"]).lower().removesuffix(".")


def is_loopback(host: str) -> bool:
    """Tell whether only programs on this machine reach an address. `localhost` is one."""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def is_local(environ: WSGIEnvironment) -> bool:
    """Tell whether a request comes from this machine, and not through a proxy."""
    return is_loopback(environ.get("REMOTE_ADDR", "")) and not any(name in environ for name in _PROXIED)


def sign_of_proxy(environ: WSGIEnvironment) -> str | None:
    """Say what suggests that a request of the page came through a proxy that adds no header of its own."""
    page = str(environ.get("HTTP_ORIGIN") or environ.get("HTTP_REFERER") or "")
    name = page.partition("://")[2].partition("/")[0].lower()
    if _host(name) is not None and name != environ["HTTP_HOST"].lower():
        return f"a browser opened it at {name}"
    if environ.get("SERVER_PROTOCOL") == "HTTP/1.0":
        return "a request used HTTP/1.0, as nginx does"
    return None


class Hosts:
    """The names under which the dashboard answers.

    A name that an attacker's DNS points to this machine makes the attacker's page one of the same origin. So addresses,
    `localhost` and the names that were given pass, and no others.
    """

    def __init__(self, allowed: Iterable[str]) -> None:
        """Take names of hosts, without ports.

        Raises:
            ValueError: For one that is not a name.
        """
        self._allowed = frozenset(name.lower().removesuffix(".") for name in allowed)
        for name in self._allowed:
            if _host(name) != name or ":" in name:
                raise ValueError(f"cannot allow the host {name!r}: give its name alone, like jobs.example.com")

    def _fits(self, host: str) -> bool:
        if host in self._allowed or host == "localhost":
            return True
        with suppress(ValueError):
            return bool(ip_address(host))
        return False

    def check(self, environ: WSGIEnvironment) -> None:
        """Refuse a request that was sent to another name."""
        given = environ.get("HTTP_HOST", "")
        host = _host(given)
        if host is None or not self._fits(host):
            name = f'the name "{host}"' if host else "a request without a valid Host header"
            raise Refused(
                403,
                f"the dashboard does not answer to {name}; to allow a name, start it with --allow-host NAME, or pass "
                "allow_hosts=[NAME] to leveret.dashboard.site",
            )

    def check_action(self, environ: WSGIEnvironment) -> None:
        """Refuse an action that another site's page has sent.

        Browsers send our header to other sites only if those allow it, which this one never does. What they say of the
        page that sends is checked too.
        """
        if environ.get("HTTP_X_LEVERET") != "1":
            raise Refused(403, "an action needs the header X-Leveret: 1")
        if environ.get("CONTENT_TYPE", "").partition(";")[0].strip().lower() != "application/json":
            raise Refused(415, "an action is a POST of JSON: Content-Type: application/json")
        site: str | None = environ.get("HTTP_SEC_FETCH_SITE")
        origin: str | None = environ.get("HTTP_ORIGIN")
        if site == "same-origin" or (site is None and origin is None):
            return
        if site is None and origin is not None:
            sent = urlsplit(origin).netloc.lower()
            if sent == environ["HTTP_HOST"].lower() or _host(sent) in self._allowed:
                return
        raise Refused(
            403,
            f"the action comes from another site ({origin or site}); if that is the dashboard behind a proxy, have the "
            "proxy pass on the Host header, or start the dashboard with --allow-host NAME",
        )
