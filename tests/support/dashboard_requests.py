"""Requests to the dashboard's WSGI application, without a server."""

from __future__ import annotations

import io
import json
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from leveret.dashboard.wsgi import Site


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


def ask(site: Site, path: str, body: object = None, **environ: str) -> Answer:
    """Send a request: a GET, or a POST as the page sends it."""
    path, _, query = path.partition("?")
    sent = b"" if body is None else json.dumps(body).encode()
    action = {"HTTP_X_LEVERET": "1", "CONTENT_TYPE": "application/json", "HTTP_SEC_FETCH_SITE": "same-origin"}
    given: dict[str, Any] = {
        "REQUEST_METHOD": "GET" if body is None else "POST",
        "SCRIPT_NAME": "",
        "PATH_INFO": path,
        "QUERY_STRING": query,
        "HTTP_HOST": "127.0.0.1:8580",
        "REMOTE_ADDR": "127.0.0.1",
        "CONTENT_LENGTH": str(len(sent)),
        "wsgi.url_scheme": "http",
        "wsgi.input": io.BytesIO(sent),
        **(action if body is not None else {}),
        **environ,
    }
    told: list[Any] = []
    answer = b"".join(
        site(
            {name: value for name, value in given.items() if value != ""} | {"PATH_INFO": path},
            lambda *a: told.extend(a),
        )
    )
    return Answer(int(told[0].split()[0]), dict(told[1]), answer)
