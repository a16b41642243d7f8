"""The dashboard: a page in the browser that shows what runs, what fails and why, and that can change it.

`leveret dashboard` serves it. A program can serve it itself, or mount it in its own site.

Example:
    >>> import leveret
    >>> import leveret.dashboard
    >>> app = leveret.App("memory://")
    >>> with leveret.dashboard.serve(app, port=0) as page:
    ...     print(page.address)  # doctest: +SKIP
    http://127.0.0.1:41233/
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from os import PathLike
    from wsgiref.types import WSGIEnvironment

    from leveret.app import App
    from leveret.dashboard.server import Server
    from leveret.dashboard.wsgi import Site

__all__ = ["Server", "Site", "serve", "site"]

_LOADED_LATER = {"Server": "leveret.dashboard.server", "Site": "leveret.dashboard.wsgi"}


def __getattr__(name: str) -> Any:
    if name not in _LOADED_LATER:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_LOADED_LATER[name]), name)


def __dir__() -> list[str]:
    return __all__


def site(  # noqa: PLR0913 - each is named at the call
    app: App,
    *,
    user: Callable[[WSGIEnvironment], str | None] | None = None,
    read_only: bool = False,
    hide: Iterable[str] = (),
    allow_hosts: Iterable[str] = (),
    history: str | PathLike[str] | None = None,
    trace_url: str | None = None,
) -> Site:
    """Return the dashboard of an app as a WSGI application, to mount it in a site. It works under any path.

    Where `hide` cannot tell what is secret, it hides more. It hides all positional arguments of a job that is dead of
    `bad_arguments`. It hides a job's result, steps, progress and errors if its arguments are gone, or if its steps and
    children have over about 30,000 results or 32 MiB. It does the same for a job of a batch task, a job with one
    argument whose Python task it lacks, a plain JSON object, a job over 1 MiB, and a failed job whose arguments a retry
    has replaced. It hides errors in the overview; for a job with steps also in lists, and on its page if a child has
    failed. It hides the key of a limit if that is an object or an array, if its parameter or header is hidden, if
    the limit has a name, if the key is cut, or if the job with its oldest permit is not at hand or has a hidden value
    that is in the key. It hides chosen ids where it has not read their jobs.

    Args:
        app: The app whose broker is shown.
        user: A function that gets the WSGI environment of each request, and returns the user's name, or None to refuse.
            Without it only this machine gets answers.
        read_only: Refuse all changes.
        hide: The names of arguments, of fields in them, and of headers to hide: `["password", "token"]`.
        allow_hosts: The names under which your site is reached, such as `jobs.example.com`. It always answers to
            addresses and `localhost`.
        history: The file for the history. By default one for each broker in the user's state directory.
        trace_url: Where a job's page links to its trace: `https://jaeger.example.com/trace/{trace_id}`.

    Raises:
        ValueError: If the history cannot be opened, or a name or `trace_url` is invalid.
    """
    from leveret.dashboard.history import open_history
    from leveret.dashboard.login import local_only
    from leveret.dashboard.security import Hosts
    from leveret.dashboard.wsgi import Site

    if isinstance(hide, str) or isinstance(allow_hosts, str):
        raise TypeError("hide and allow_hosts must be lists of names, not a str")
    if trace_url is not None and not (trace_url.startswith(("http://", "https://")) and "{trace_id}" in trace_url):
        raise ValueError("cannot link to traces: their URL must start with http:// or https://, and contain {trace_id}")
    return Site(
        app,
        open_history(history, app.url),
        user=user or local_only,
        hosts=Hosts(allow_hosts),
        read_only=read_only,
        hide=hide,
        trace_url=trace_url,
    )


def serve(app: App, *, host: str = "127.0.0.1", port: int = 8580, **settings: Any) -> Server:
    """Serve the dashboard of an app on threads of this program, until `close` or the end of a `with` block.

    This is the way to see the jobs of an app on `memory://`, because they live in the program itself.

    Args:
        app: The app whose broker is shown.
        host: The address to listen on.
        port: The port to listen on; 0 takes a free one.
        settings: As `site` takes them.

    Raises:
        ValueError: If it cannot listen there, or a setting is invalid.
    """
    from leveret.dashboard.server import Server

    return Server(site(app, **settings), host, port)
