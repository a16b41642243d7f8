"""The dashboard as a WSGI application: which request gets which answer."""

from __future__ import annotations

import json
import logging
import os
import threading
from hashlib import blake2b
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from urllib.parse import parse_qsl

from leveret import _core
from leveret._base.blocking import holding, is_green
from leveret._base.controls import plain
from leveret.dashboard.actions import Actions
from leveret.dashboard.broker import Broker
from leveret.dashboard.cache import SharedAnswers
from leveret.dashboard.calls import with_texts
from leveret.dashboard.data import Data
from leveret.dashboard.errors import Refused, status_of
from leveret.dashboard.login import Login, local_only
from leveret.dashboard.poller import Watch
from leveret.dashboard.redaction import Hiding
from leveret.dashboard.scrubbing import Scrubber
from leveret.dashboard.security import HEADERS, Hosts, sign_of_proxy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from wsgiref.types import StartResponse, WSGIEnvironment

    from leveret.app import App
    from leveret.dashboard.history import History

_PAGE = Path(__file__).parent / "page"
_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
}
_LONGEST_BODY = 1 << 20
_log = logging.getLogger("leveret.dashboard")


class Answer(NamedTuple):
    """The response to a request."""

    status: int
    type: str
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()


class Site:
    """The dashboard as a WSGI application, as `leveret.dashboard.site` returns it. Any thread may call it."""

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        app: App,
        history: History,
        *,
        user: Callable[[WSGIEnvironment], str | None],
        hosts: Hosts,
        read_only: bool = False,
        hide: Iterable[str] = (),
        trace_url: str | None = None,
    ) -> None:
        """Make it.

        Args:
            app: The app whose broker is shown.
            history: Where sums are kept.
            user: Returns the user of a request, or None if the sender has to log in. It may also refuse.
            hosts: The names under which it answers.
            read_only: Refuse all changes.
            hide: The names of arguments to hide.
            trace_url: The address of a trace, with `{trace_id}` for its id.
        """
        self._app = app
        self._history = history
        self._user = user
        self._hosts = hosts
        self._read_only = read_only
        self._hiding = Hiding(hide, app)
        self._trace_url = trace_url
        self._starting = threading.Lock()
        self._process = 0
        self._closed = False
        self._warning: str | None = None
        self._begin()

    def _begin(self) -> None:
        """Create the parts that have locks and threads."""
        self._broker = Broker(self._app, reads_relatives=bool(self._hiding))
        scrubber = Scrubber(self._broker, self._history)
        self._watch = Watch(self._broker, self._history, scrubber)
        self._data = Data(self._broker, self._watch, self._history, self._hiding)
        self._actions = Actions(self._broker, self._hiding, scrubber)
        self._shared: SharedAnswers[bytes] = SharedAnswers()

    def start(self) -> None:
        """Open the app and begin to collect the history, in each process that answers requests.

        Connections, locks and threads do not survive a fork. The app stays open when a `with` block elsewhere ends.
        """
        if self._closed:
            raise Refused(503, "the dashboard is stopping")
        if self._process == os.getpid():
            return
        with holding(self._starting):
            if self._process != os.getpid():
                if self._process or is_green():  # its locks may be older than gevent's patches
                    self._begin()
                self._history.notice_fork()
                self._app.__enter__()
                self._watch.start()
                self._process = os.getpid()

    def close(self) -> None:
        """End the threads, close the history, and the app unless a `with` block uses it."""
        self._closed = True
        with holding(self._starting):
            if self._process == os.getpid():
                self._process = 0
                self._watch.stop()
                self._app.__exit__()
                self._broker.close()
        self._history.close()

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        """Answer a request."""
        try:
            self.start()
            answer = self._answer(environ)
        except Exception as error:  # noqa: BLE001 - logged, and answered
            status = status_of(error)
            if status is None:
                _log.exception("cannot answer %s", plain(str(environ.get("PATH_INFO"))))
            text = str(error) if status else f"{type(error).__name__}; the log of the dashboard has the details"
            answer = Answer(status or 500, "application/json", json.dumps({"error": text}).encode())
        tag = f'"{blake2b(answer.body, digest_size=12).hexdigest()}"'
        headers = [("ETag", tag), ("Cache-Control", "private, no-cache"), *HEADERS, *answer.headers]
        if answer.status == HTTPStatus.OK and environ.get("HTTP_IF_NONE_MATCH") == tag:
            start_response("304 Not Modified", headers)
            return []
        headers += [("Content-Type", answer.type), ("Content-Length", str(len(answer.body)))]
        start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", headers)
        return [] if environ["REQUEST_METHOD"] == "HEAD" else [answer.body]

    def _answer(self, environ: WSGIEnvironment) -> Answer:
        self._hosts.check(environ)
        path = str(environ.get("PATH_INFO", ""))
        mounted = str(environ.get("SCRIPT_NAME", "")).rpartition("/")[2]
        if not path and mounted:  # the page's links are relative to a directory
            return Answer(308, "text/plain", b"", (("Location", f"{mounted}/"),))
        folder, _, name = path.removeprefix("/").partition("/")
        if environ["REQUEST_METHOD"] == "POST":
            if folder != "act":
                raise Refused(404, f"there is no action {path}")
            return self._act(name, environ)
        if environ["REQUEST_METHOD"] not in {"GET", "HEAD"}:
            raise Refused(405, "the dashboard answers GET, and POST for actions")
        if folder == "data":
            self._check_user(environ)
            return Answer(200, "application/json", self._read(name, str(environ.get("QUERY_STRING", "")), environ))
        file = folder or "index.html"
        if name or file not in {each.name for each in _PAGE.iterdir()}:
            raise Refused(404, f"there is no {path}")
        return Answer(200, _TYPES.get(Path(file).suffix, "application/octet-stream"), (_PAGE / file).read_bytes())

    def _check_user(self, environ: WSGIEnvironment) -> str:
        """Return the user of a request. Refuse a request without one."""
        user = self._user(environ)
        if user is None:
            if isinstance(self._user, Login):
                raise Refused(401, "log in first")
            raise Refused(403, "the request names no user: the proxy or the site in front must name the user")
        if self._user is local_only and self._warning is None and (sign := sign_of_proxy(environ)):
            # No refusal: the proxy may have a login.
            self._warning = (
                f"The dashboard has no login, and seems to be behind a proxy: {sign}. Whoever gets through the proxy "
                f"can see{'' if self._read_only else ' and change'} all jobs. Start it with --user, or with "
                "--proxy-user-header if the proxy has a login; in your own site, pass user= to leveret.dashboard.site."
            )
            _log.warning("%s", self._warning)
        return user

    def _read(self, name: str, query: str, environ: WSGIEnvironment) -> bytes:
        if name == "about":
            return self._encode(self._about(self._check_user(environ)))
        if name not in self._data.names:
            raise Refused(404, f"there is no data/{name}; there are about, {', '.join(self._data.names)}")
        fields = dict(parse_qsl(query))
        return self._shared.get(
            (name, *sorted(fields.items())), lambda: self._encode(self._data.names[name](dict(fields)))
        )

    def _encode(self, answer: dict[str, Any]) -> bytes:
        """Return an answer as JSON, with arguments hidden and shortened."""
        shown = with_texts(self._hiding.answer(answer), self._trace_url)
        return json.dumps(shown, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")

    def _about(self, user: str) -> dict[str, Any]:
        return {
            "broker": self._app.url,
            "version": _core.version,
            "user": user or None,
            "login": isinstance(self._user, Login),
            "read_only": self._read_only,
            "warning": self._warning,
            "can": {"list": self._broker.ask(lambda client: client.abilities().shows_waiting_jobs)},
        }

    def _act(self, name: str, environ: WSGIEnvironment) -> Answer:
        self._hosts.check_action(environ)
        body = _body(environ)
        if name in {"login", "logout"}:
            if not isinstance(self._user, Login):
                raise Refused(404, "the dashboard has no login of its own")
            cookie = (
                self._user.begin(environ, str(body.get("user", "")), str(body.get("password", "")))
                if name == "login"
                else self._user.end(environ)
            )
            return Answer(200, "application/json", b"{}", (("Set-Cookie", cookie),))
        user = self._check_user(environ)
        if name not in self._actions.names:
            raise Refused(404, f"there is no act/{name}")
        if self._read_only and name != "count":
            raise Refused(403, "the dashboard was started with --read-only")
        try:
            done = self._actions.names[name](body, user or f"somebody at {environ.get('REMOTE_ADDR')}")
        finally:
            self._shared.forget()
            self._watch.forget()
        return Answer(200, "application/json", self._encode(done))


def _body(environ: WSGIEnvironment) -> dict[str, Any]:
    """Return the JSON object in a request."""
    length = environ.get("CONTENT_LENGTH") or "0"
    if not length.isdecimal() or int(length) > _LONGEST_BODY:
        raise Refused(413, f"the body of an action has at most {_LONGEST_BODY:,} bytes")
    try:
        found: Any = json.loads(environ["wsgi.input"].read(int(length)) or b"{}")
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise Refused(400, "the body of an action must be a JSON object")
    return cast("dict[str, Any]", found)
