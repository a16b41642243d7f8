"""`leveret dashboard`."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from leveret._admin.brokers import file_of, is_in_process
from leveret._base.config import text_of
from leveret._tasks.publishing import connection_of
from leveret.app import App
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Callable
    from wsgiref.types import WSGIEnvironment

_PASSWORD = "LEVERET_DASHBOARD_PASSWORD"  # noqa: S105 - the name of a variable


@click.command("dashboard", epilog="Example: leveret dashboard tasks:app --hide password,token")
@click.argument("target", required=False, metavar="[APP]")
@_common.url_option
@click.option("--host", default="127.0.0.1", show_default=True, help="The address to listen on.")
@click.option("--port", type=click.IntRange(0, 65_535), default=8580, show_default=True, help="0 takes a free one.")
@click.option("--open", "open_page", is_flag=True, help="Open the page in a browser.")
@click.option("--read-only", is_flag=True, help="Refuse all changes.")
@_common.names_option(
    "--hide", metavar="NAME[,NAME]...", help="Hide arguments, fields in them and headers of these names."
)
@click.option("--trace-url", metavar="URL", help="Link jobs to their traces: https://jaeger/trace/{trace_id}.")
@click.option("--user", metavar="NAME", help=f"Ask for a login. The password is in ${_PASSWORD} or --password-file.")
@click.option("--password-file", type=click.Path(path_type=Path), help="The file whose first line is the password.")
@click.option("--proxy-user-header", metavar="HEADER", help="Trust a proxy that names the user: X-Forwarded-User.")
@_common.names_option(
    "--trusted-proxy", "proxies", metavar="ADDRESS", help="The proxy's address. Default: this machine."
)
@_common.names_option("--allow-host", "hosts", metavar="HOST", help="Answer to this name, too: jobs.example.com.")
@click.option(
    "--history", type=click.Path(path_type=Path), help="The file for the history. Default: in ~/.local/state."
)
@_common.as_json
def command(
    target: str | None,
    url: str | None,
    host: str,
    port: int,
    open_page: bool,
    read_only: bool,
    hide: tuple[str, ...],
    trace_url: str | None,
    user: str | None,
    password_file: Path | None,
    proxy_user_header: str | None,
    proxies: tuple[str, ...],
    hosts: tuple[str, ...],
    history: Path | None,
    as_json: bool,
) -> None:
    """Show queues, jobs, failures and workers in a browser, until Ctrl-C.

    With APP (module:name) it shows the broker of that app. Access from other machines needs a login.
    """
    from leveret import logs
    from leveret._programs.loading import load_app
    from leveret.dashboard import serve

    if target is None:
        app = App(url)
    else:
        app = load_app(target)
        os.environ["LEVERET_APP"] = target  # for advice that names it
        app.load()  # its tasks know the names of arguments
        if _common.url_given(url):
            connection_of(app).send_to(_common.broker_url(url))
    # After the import, which may set the password's variable.
    who = _visitors(host, user, password_file, proxy_user_header, proxies, cookie=f"leveret-{port}")
    _check_broker(connection_of(app).broker_url(), must_exist=target is None)
    logs.configure()
    with suppress(KeyboardInterrupt):  # also while it still starts
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with serve(
            app,
            host=host,
            port=port,
            user=who,
            read_only=read_only,
            hide=hide,
            trace_url=trace_url,
            allow_hosts=hosts,
            history=history,
        ) as page:
            if as_json:
                _common.emit({"url": app.url, "address": page.address})
            else:
                print(f"The dashboard of {app.url} is at {page.address} - press Ctrl-C to stop", flush=True)
            if open_page:
                click.launch(page.address)
            page.wait()


def _visitors(
    host: str,
    user: str | None,
    password_file: Path | None,
    proxy_user_header: str | None,
    proxies: tuple[str, ...],
    *,
    cookie: str,
) -> Callable[[WSGIEnvironment], str | None] | None:
    """Return the function that identifies users. None if only this machine can connect and no login is needed."""
    from leveret.dashboard.login import Login, by_proxy
    from leveret.dashboard.security import is_loopback

    if user and proxy_user_header:
        raise click.UsageError("--user and --proxy-user-header cannot be combined.")
    if password_file and not user:
        raise click.UsageError("--password-file needs --user.")
    if proxies and not proxy_user_header:
        raise click.UsageError("--trusted-proxy needs --proxy-user-header.")
    if user:
        return Login(user, _password(password_file), cookie)
    if proxy_user_header:
        return by_proxy(proxy_user_header, proxies or ("127.0.0.1", "::1"))
    if not is_loopback(host):
        raise ValueError(
            f"cannot serve the dashboard at {host} without a login, since others can reach that address: add --user, "
            "or --proxy-user-header behind a proxy that knows its users"
        )
    return None


def _check_broker(url: str, *, must_exist: bool) -> None:
    """Raise ValueError for a broker that has nothing to show. An unreachable broker is accepted: it may come back.

    An app's SQLite file may be made later. Without an app, a missing one is probably another directory's.
    """
    if is_in_process(url):
        raise ValueError(
            f"cannot show {url}: its jobs are in the program that sends them; call leveret.dashboard.serve(app) there"
        )
    if must_exist and file_of(url) is not None:
        _common.client(url, must_exist=True).close(0)


def _password(file: Path | None) -> str:
    """Return the password for logins. Raises ValueError if there is none."""
    if file is not None:
        try:
            found = text_of(file.expanduser().read_bytes())
        except (OSError, ValueError) as error:
            raise ValueError(
                f"cannot read the password in {file}: {getattr(error, 'strerror', None) or error}"
            ) from None
    else:
        found = os.environ.get(_PASSWORD, "")
    found = found.replace("\r", "\n").lstrip("\n").partition("\n")[0]  # nobody can type a line end into the form
    if not found.strip():
        raise ValueError(
            f"a login needs a password: put it into a file, and name that by --password-file, or set {_PASSWORD}"
        )
    return found
