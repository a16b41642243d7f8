"""What several commands share: their options, the connection, and output."""

from __future__ import annotations

import json
import sys
from contextlib import contextmanager, redirect_stdout
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import click

from leveret._admin.brokers import file_of, is_in_process
from leveret._base import config
from leveret._base.controls import escaped
from leveret._base.controls import plain as plain  # noqa: PLC0414 - commands use it from here
from leveret._base.durations import seconds_of
from leveret._base.job_ids import with_slash
from leveret._tasks.publishing import connection_of
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence
    from datetime import datetime

    from leveret._admin.queues.listing import Queue
    from leveret._core import Client

    _Choice = click.Choice[str]
else:
    _Choice = click.Choice  # not generic before click 8.2


PUBLISH_DEADLINE = 30.0
BATCH_BYTES = 64 << 10
MOST_JOBS = 1_000_000_000
MOST_THREADS = 4096

_LONG_NAME, _BEGINNING = 36, 10
"""Characters of a worker's name in a table, and how many of them are its first ones."""


def _given_or_of_app(context: click.Context, _parameter: click.Parameter, url: str | None) -> str | None:
    """Return the URL that is set, or else that of the app which `leveret worker` would run here."""
    if url or context.resilient_parsing:
        return url
    from leveret._programs.loading import default_app, load_app

    target = context.params.get("target") or config.lookup("app").value or default_app()
    default = file_of(config.url()) if target else None
    if not target or default is None:
        return None
    try:
        with redirect_stdout(sys.stderr):
            app = load_app(target)
            app.load()  # its modules may set the URL
        found = connection_of(app).broker_url()
    except (Error, ImportError, TypeError, ValueError) as error:
        why = plain(" ".join(str(error).split()))
        print(f"{context.command_path}: using {default}, not the app's broker: {why}", file=sys.stderr)
        return None
    if is_in_process(found):
        return None
    if default.exists() and (file_of(found) or Path()).resolve() != default.resolve():  # C++ programs may use it
        if context.command.name in {"purge", "drop", "erase"}:
            raise click.UsageError(f"Missing --url: the app has its own broker, but {default} exists too.", context)
        print(f"{context.command_path}: using the app's broker; for {default}, add --url", file=sys.stderr)
    return found


_url_option = partial(
    click.option,
    "--url",
    envvar="LEVERET_URL",
    metavar="URL",
    help="The broker: sqlite:///PATH, postgresql://HOST/DATABASE, amqp://HOST[,HOST]... or amqps://HOST. Default: "
    "that of the app, or leveret.db next to pyproject.toml or in this directory.",
)
url_option = _url_option(callback=_given_or_of_app)
plain_url_option = _url_option()
"""For commands that ask their apps themselves."""
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
as_json = click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")


def count_option[F: Callable[..., Any]](flag: str, text: str, *, default: int, most: int) -> Callable[[F], F]:
    """Return an option that is a number of things, with its help text."""
    return click.option(flag, type=count(most), default=default, show_default=True, help=text)


def limit_option[F: Callable[..., Any]](default: int, text: str) -> Callable[[F], F]:
    """Return --limit, with its help text."""
    return count_option("--limit", text, default=default, most=1_000_000)


def size(name: str) -> Callable[[str | int], int]:
    """Return the type of an option whose setting is a size: 256MB. It gives the setting's value; 0 if unset."""
    key = config.KEYS[name]

    def convert(value: str | int) -> int:
        found: int | None = 0 if value in {0, "0"} else key.convert(value, text=True)
        if found is None:
            raise click.BadParameter(f"{value!r} is not {key.wanted()}")
        return found

    return convert


def count(most: int) -> click.IntRange:
    """Return the type of a number of things, at least one."""
    return click.IntRange(1, most)


class Seconds(click.FloatRange):
    """The type of a duration within a range: 90, 5m, 1h 30min. It gives seconds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Read a value."""
        seconds = seconds_of(value) if isinstance(value, str) else value
        if seconds is None:
            self.fail(f"{value!r} is not a number of seconds, or a duration like 90s, 15m, 2h or 3d.", param, ctx)
        found: float = super().convert(seconds, param, ctx)
        return found


class Word(_Choice):
    """The type of a choice among words, in upper or lower case."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Read a value."""
        return super().convert(config.word(value), param, ctx)


class SqliteFile(click.Path):
    """The type of a SQLite file that exists."""

    def __init__(self) -> None:
        super().__init__(exists=True, dir_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Read a value."""
        if "://" in str(value) and not Path(value).exists():
            self.fail(
                "give the path of a SQLite file, not a URL. For PostgreSQL use pg_dump and pg_restore.", param, ctx
            )
        return super().convert(value, param, ctx)


def point_in_time(text: str) -> datetime:
    """Read the value of an option that is a time."""
    from leveret._base.times import time_of

    try:
        return time_of(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}.") from None


class Names(click.types.StringParamType):
    """The type of a repeatable option whose variable has several names, separated by commas or spaces."""

    def split_envvar_value(self, rv: str) -> list[str]:
        """Return the names in a variable's value."""
        return config.names(rv)


def names(_context: click.Context, _parameter: click.Parameter, values: Sequence[str]) -> tuple[str, ...]:
    """Return the names of a repeatable option, each of whose values may have several: `a,b`."""
    found: list[str] = []
    for value in values:
        found += [name.strip() for name in value.split(",") if name.strip()] or [value]
    return tuple(found)


names_option = partial(click.option, multiple=True, callback=names, metavar="QUEUE")
"""Makes a repeatable option that takes names, usually those of queues."""
app_option = partial(click.option, "--app", "target", envvar="LEVERET_APP", metavar="MODULE:NAME")
"""Makes --app, with a help text."""


def state_option[F: Callable[..., Any]](states: Sequence[str]) -> Callable[[F], F]:
    """Return --state, which chooses among these."""
    text = "Only jobs in this state; can be repeated."
    return click.option("--state", "states", multiple=True, type=click.Choice(states), help=text)


def url_given(url: str | None) -> str | None:
    """Return the value of --url if it is on the command line: only then does it replace an app's own URL."""
    source = click.get_current_context().get_parameter_source("url")
    return url if source is click.core.ParameterSource.COMMANDLINE else None


def queue_options[F: Callable[..., Any]](function: F) -> F:
    """Add QUEUE… and --queue, which are equivalent."""
    function = click.argument("names", nargs=-1, metavar="[QUEUE]...", callback=names)(function)
    return names_option("--queue", "queues", help="The same as QUEUE; can be repeated.")(function)


def package_folder() -> Path:
    """Return the directory of the installed package, which has the headers, the library and the plugins."""
    return Path(__file__).absolute().parent.parent


def broker_url(url: str | None) -> str:
    """Return the URL to use. Raises ValueError for an invalid one."""
    from leveret import _core

    url = config.url(url)
    _core.display_url(url)
    return url


def shown_url(url: str | None) -> str:
    """Return the url for people: an absolute path or a host, never a password."""
    from leveret import _core

    return _core.display_url(broker_url(url))


def shared_url(url: str | None) -> str:
    """Return the url of a broker that other processes can reach. Raises ValueError for memory://."""
    url = broker_url(url)
    if is_in_process(url):
        raise ValueError(
            f"cannot open {url}: only the process that created its queues has them; use a sqlite:///, postgresql:// or "
            "amqp:// URL"
        )
    return url


def client(url: str | None, *, must_exist: bool = False) -> Client:
    """Open a broker. With `must_exist`, a missing SQLite file is refused instead of created."""
    from leveret import _core

    url = shared_url(url)
    path = file_of(url)
    if must_exist and path is not None and not path.exists():
        raise ValueError(
            f"cannot open {path}: there is no such file; name your app's broker by --url, or if this is the right "
            "file, send a job to create it"
        )
    return _core.Client(url, PUBLISH_DEADLINE, BATCH_BYTES)


_connected: dict[str, Client] = {}


@contextmanager
def connected(url: str) -> Generator[Client]:
    """Open a broker to read from it inside a block. Inner blocks use the same connection. For one thread."""
    if url in _connected:
        yield _connected[url]
        return
    _connected[url] = client(url)
    try:
        yield _connected[url]
    finally:
        _connected.pop(url).close(0)


def existing_broker(url: str | None, grace: float = 1.0) -> Client:
    """Open a broker until the command ends. Closing may take `grace` seconds. A missing SQLite file is refused."""
    broker = client(url, must_exist=True)
    # After an error or Ctrl-C, the broker may never answer. But a pass through RabbitMQ's dead jobs ends its round.
    click.get_current_context().call_on_close(lambda: broker.close(0.7 if sys.exception() else grace))
    return broker


def pause_text(queue: Queue) -> str:
    """Return what a table shows of a queue's pause."""
    from datetime import datetime

    if not queue.paused:
        return "-"
    until = queue.paused_until
    return "yes" if until is None else f"until {datetime.fromtimestamp(until / 1000).astimezone():%Y-%m-%d %H:%M}"


def job_ids(_context: click.Context, _parameter: click.Parameter, value: Any) -> Any:
    """Return ids of jobs as Leveret writes them: those out of URLs have no slash."""
    return with_slash(value) if isinstance(value, str) else tuple(map(with_slash, value))


job_argument = click.argument("job", metavar="JOB", callback=job_ids)


def refuse_blanks(*parameters: str) -> None:
    """Refuse empty values of the parameters that choose what a command changes. An unset variable gives one.

    Names that the command lacks are passed over.
    """
    context = click.get_current_context()
    for parameter in context.command.params:
        name = parameter.name or ""
        if name in parameters and context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            given: str | tuple[str, ...] = context.params[name]
            if not all(value.strip() for value in ([given] if isinstance(given, str) else given)):
                raise click.BadParameter("it is empty, so nothing was changed: check your variables.", param=parameter)


def confirm(change: str, question: str) -> None:
    """Ask a question before a change. Without a terminal, refuse the change: "drop 3 jobs"."""
    if not sys.stdin.isatty():
        raise click.UsageError(
            f"Cannot {change} without confirmation, since standard input is not a terminal: add --yes."
        )
    click.confirm(plain(question), abort=True, err=True)


def plain_lines(text: str, indent: int = 0) -> str:
    """Return foreign text of several lines, such as a traceback, for a terminal: all lines but the first indented."""
    return f"\n{' ' * indent}".join(map(plain, text.rstrip("\n").split("\n")))


def first_line(text: str) -> str:
    """Return what a table shows of an error: its first line, without the traceback."""
    return text.partition("\n")[0]


def json_text(value: Any) -> str:
    """Return a value as one line of JSON. Control characters are escaped, so that a terminal ignores them."""
    return escaped(json.dumps(value, ensure_ascii=False))


def emit(value: dict[str, Any]) -> None:
    """Print one JSON object on one line."""
    print(json_text(value))


def report(url: str | None, facts: dict[str, Any], line: str, *, as_json: bool) -> None:
    """Print what a command has done at a broker: the facts as JSON, or a line for people."""
    print(json_text({"url": shown_url(url), **facts}) if as_json else plain(line))


def print_result(facts: dict[str, Any], text: str, *, as_json: bool) -> None:
    """Print the facts as JSON, or a text for people as it is."""
    print(json_text(facts) if as_json else text)


def short_name(worker: str) -> str:
    """Return what a table shows of a worker's name: a long one without its domain and its middle."""
    if len(worker) <= _LONG_NAME:
        return worker
    host, _, process = worker.rpartition(":")
    name = f"{host.partition('.')[0]}:{process}"
    return name if len(name) <= _LONG_NAME else f"{name[:_BEGINNING]}…{name[_BEGINNING + 1 - _LONG_NAME :]}"


def in_table(queue: Queue) -> bool:
    """Tell whether a table shows a queue: one that belongs to another only if something is in it."""
    return not (queue.is_part and queue.is_empty)


def cell_text(cell: Any) -> str:
    """Return what a table shows of a value: None as a dash."""
    return "-" if cell is None else f"{cell:,}" if type(cell) is int else plain(str(cell))


def print_table(header: Sequence[str], rows: Sequence[Sequence[Any]], *, title: str | None = None) -> None:
    """Print a table on standard output; numbers to the right, None as a dash. Ids stay whole, to be copied."""
    from leveret.cli._tables import print_rows

    if title is not None:
        print(title)
    print_rows(header, [[cell_text(cell) for cell in row] for row in rows])


class Progress:
    """Progress bars on standard error, if it is a terminal."""

    def __init__(self, *, shown: bool) -> None:
        """Make it. Use it in a `with` block."""
        self._bars: Any = None
        if shown and sys.stderr.isatty():
            from rich.console import Console
            from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn
            from rich.progress import Progress as Bars

            columns = (TextColumn("{task.description:<10}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
            self._bars = Bars(*columns, console=Console(stderr=True))

    def __enter__(self) -> Self:
        """Begin to draw."""
        if self._bars is not None:
            self._bars.start()
        return self

    def __exit__(self, *_error: object) -> None:
        """Leave the bars as they are."""
        if self._bars is not None:
            self._bars.stop()

    def over(self, items: Iterator[Any], total: int, what: str) -> Iterator[Any]:
        """Return the items. Taking them advances a bar."""
        return items if self._bars is None else iter(self._bars.track(items, total, description=what))

    def report(self, what: str) -> Callable[[int, int | None], None]:
        """Return a function that updates a bar. It takes the completed amount, and the total if that is known."""
        if self._bars is None:
            return lambda _done, _total: None
        bars = self._bars
        bar = bars.add_task(what, total=None)
        return lambda done, total: bars.update(bar, completed=done, total=total)
