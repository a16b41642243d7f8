"""`leveret retention`, and its check in `leveret doctor`."""

import click

from leveret._admin.jobs.result_cap import read_cap, set_cap
from leveret._base.config import bytes_of
from leveret._base.errors import PublishRefused
from leveret.cli import _common


@click.command("retention", epilog="Example: leveret retention --cap 10GiB")
@click.option("--cap", metavar="SIZE", help="Set the cap, for all programs of the broker. At first it is 1GiB.")
@_common.url_option
@_common.yes_option
@_common.as_json
def command(cap: str | None, url: str | None, yes: bool, as_json: bool) -> None:
    """Show or set the cap on the results and records that SQLite or PostgreSQL stores.

    Above the cap, the oldest finished jobs lose their results and arguments before their time.
    """
    client = _common.existing_broker(url)
    found = read_cap(client)
    if cap is not None:
        size = bytes_of(cap) or 0
        if not 1 << 20 <= size <= 1000 << 30:
            raise click.BadParameter(f"{cap!r} is not a size from 1MiB to 1000GiB, such as 10GiB", param_hint="--cap")
        if size < found.cap_bytes and not yes:
            _common.confirm("lower the cap", f"Lower the cap to {cap}, and delete the oldest results above it?")
        set_cap(client, size)
        found = read_cap(client)
    _common.report(url, found._asdict(), str(found), as_json=as_json)


def status(url: str) -> tuple[str, str]:
    """Return the status and what was found."""
    with _common.connected(url) as client:
        try:
            found = read_cap(client)
        except PublishRefused:
            return "ok", "not checked: a reader's role cannot see the cap on results"
    return "warning" if found.dropped_bytes else "ok", str(found)
