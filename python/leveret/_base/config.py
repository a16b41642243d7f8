"""Configuration: flags, then `LEVERET_*`, then `[tool.leveret]` in the nearest pyproject.toml, then defaults.

The key `log_level` belongs to the environment variable `LEVERET_LOG_LEVEL`, and to the flag `--log-level` of the
commands that have it. The nearest pyproject.toml is in the working directory or in the first directory above that has
one. C++ programs read only flags and environment variables.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from leveret._base.durations import seconds_of
from leveret._base.process_pools import received

if TYPE_CHECKING:
    from collections.abc import Mapping

PREFIX = "LEVERET_"
PROCESS_NUMBER = "LEVERET_PROCESS_NUMBER"
"""The variable that a worker sets in each of its processes. It is not a setting."""
DEFAULT = "default"
"""The source of values that were not set."""
_DIRECTORY = "_LEVERET_DIRECTORY"
"""The variable in which a worker's process tells its directory to a fork server, for the modules that it preloads."""
_SQLITE = "sqlite:///"
_FILES = {"cacertfile", "certfile", "keyfile", "passfile", "sslrootcert", "sslcert", "sslkey", "sslcrl", "sslcrldir"}
"""The parameters of URLs whose values are paths."""


class Key(NamedTuple):
    """The definition of a setting."""

    name: str
    kind: str
    """text, names, choice, flag (true or false), count, seconds (a duration), size, or secret (never shown)."""
    default: Any
    doc: str
    low: float = 0
    high: float = 0
    choices: tuple[str, ...] = ()
    unit: int = 1
    """The bytes in which a size counts: its value, its range, and a number that is given without a unit."""

    @property
    def variable(self) -> str:
        """The name of the environment variable."""
        return PREFIX + self.name.upper()

    def wanted(self) -> str:
        """Return what a value must be, for messages."""
        if self.kind == "choice":
            return f"one of {', '.join(self.choices)}"
        if self.kind == "count":
            return f"a whole number from {self.low:,.0f} to {self.high:,.0f}"
        if self.kind == "size":
            low, high = (_size_text(each * self.unit) for each in (self.low, self.high))
            return f"a size with its unit, like 256MB or 1GiB, from {low} to {high}"
        if self.kind == "flag":
            return "true or false"
        if self.kind == "seconds":
            return f"a number of seconds from {self.low:,g} to {self.high:,.0f}, or a duration like 500ms or 5min"
        return "a name or an array of names" if self.kind == "names" else "a text"

    def read(self, value: Any, source: str) -> Any:
        """Check and return a value from TOML, or the text of an environment variable. `source` is where it was set.

        Raises:
            ValueError: If it is invalid. The message says where it is, and what it must be.
        """
        if self.kind == "secret" and source != self.variable:
            raise ValueError(
                f"{source}: {self.name} must not be in a file that is shared with the code; set {self.variable}"
            )
        found = self.convert(value, text=source == self.variable)
        if found is None:
            # A URL may contain a password.
            shown = "" if self.name == "url" or self.kind == "secret" else f", not {value!r}"
            raise ValueError(f"{source}: {self.name} must be {self.wanted()}{shown}")
        return found

    def convert(self, value: Any, *, text: bool) -> Any:
        """Return a valid value, or None. `text`: it comes from where numbers can only be written as text."""
        if isinstance(value, str) and self.kind != "secret":
            value = value.strip()
        if self.kind == "flag":
            return _flag(value)
        if self.kind in {"count", "seconds", "size"}:
            number = self._number(value, text=text) if isinstance(value, str) else value
            fits = type(number) is int or (type(number) is float and self.kind == "seconds")
            return number if fits and self.low <= cast("float", number) <= self.high else None
        if self.kind == "names":
            found = [value] if isinstance(value, str) else value
            if not isinstance(found, list) or not all(map(_is_text, cast("list[object]", found))):
                return None
            return [name for each in cast("list[str]", found) for name in names(each)] or None
        if self.choices:
            return word(value) if _is_text(value) and word(value) in self.choices else None
        return value if _is_text(value) else None

    def _number(self, value: str, *, text: bool) -> float | None:
        if self.kind == "seconds":
            return seconds_of(value)
        if self.kind == "size":
            size = bytes_of(value, self.unit)
            return None if size is None else -(-size // self.unit)
        try:
            return int(value) if text else None
        except ValueError:
            return None


def _size_text(size: float) -> str:
    """Return a size for messages: 16 MiB."""
    power = max(0, (int(size).bit_length() - 1) // 10)
    return f"{size / 1024**power:.0f} {('B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB')[power]}"


_SAME = {"warn": "warning", "critical": "error"}
"""Levels of Python's logging, and Leveret's for them."""


def word(text: str) -> str:
    """Return a choice as Leveret writes it: `INFO` is `info`."""
    lower = text.strip().lower()
    return _SAME.get(lower, lower)


_FLAGS = {"true": True, "1": True, "yes": True, "on": True, "false": False, "0": False, "no": False, "off": False}


def _flag(value: Any) -> bool | None:
    """Return the flag in a file or an environment variable. None if it is neither yes nor no."""
    return value if type(value) is bool else _FLAGS.get(str(value).lower())


def names(text: str) -> list[str]:
    """Return the names in a text that separates them by commas or spaces."""
    return text.replace(",", " ").split()


def bytes_of(text: str, plain: int = 1) -> int | None:
    """Return the bytes of a size: 256MB, 1.5GiB, 1G, 512Mi, or a number of `plain` bytes. None if it is invalid."""
    from leveret import _core

    return _core.read_size(text.encode(errors="replace").decode(), plain)


def _is_text(value: Any) -> bool:
    return isinstance(value, str) and bool(value) and "\0" not in value


_ALL = (
    Key(
        "url",
        "text",
        None,
        "The broker: sqlite:///PATH, postgresql://HOST/DATABASE, amqp[s]://HOST; leveret.db next to pyproject.toml",
    ),
    Key("queue", "names", None, "Queues that a worker consumes; those of its tasks"),
    Key("ordered", "names", None, "Queues whose jobs with keys a worker runs too, in order; those of its tasks"),
    Key("threads", "count", None, "Threads that run handlers; one a core", 1, 4096),
    Key("processes", "count", 1, "Processes that run handlers", 1, 256),
    Key("preload", "flag", False, "Whether processes are forked from one that has imported the app"),  # noqa: FBT003 - a value
    Key("concurrency", "count", 100, "Coroutines that run at the same time in a process", 1, 100_000),
    Key("pool", "choice", "processes", "Where plugins run", choices=("processes", "threads")),
    Key("max_crashes", "count", 3, "How often a job may take its process down", 1, 1_000_000),
    Key("max_jobs_per_child", "count", None, "Jobs after which a process is replaced; never", 0, 2**31 - 1),
    Key("max_memory_per_child", "size", None, "Beyond which a process is replaced; never", 0, 2**31 - 1, unit=1 << 20),
    Key("grace", "seconds", 25.0, "What running jobs get at a stop", 0, 86_400),
    Key("app", "text", None, "The app of `leveret worker` and `leveret send`, MODULE:NAME; tasks:app"),
    Key("max_retries", "count", 3, "Retries where neither job nor task says", 0, 1_000_000),
    Key("prefetch", "count", 64, "Messages of a queue that a worker prefetches", 1, 65_535),
    Key("max_memory", "size", None, "Memory that the messages held take; 256 MiB a queue", 16 << 20, 1 << 40),
    Key("default_task", "text", None, 'The task that gets JSON objects without a "task"'),
    Key("publish_deadline", "seconds", 30.0, "After which a send without an answer raises", 0, 86_400),
    Key("batch_bytes", "size", 64 << 10, "Up to which send_many packs jobs into one message", 1, 1 << 20),
    Key("linger", "seconds", 0.0, "For which a job sent alone waits for others to share its message", 0, 1),
    Key("keep_finished", "seconds", None, "For which finished jobs keep their arguments; a day", 0, 3_153_600_000),
    Key("signing_keys", "secret", None, "Keys of signed messages, ID:SECRET, the one that signs first; or @FILE"),
    Key("dashboard_password", "secret", None, "The password of `leveret dashboard --user NAME`"),
    Key("health", "text", None, "Where a worker answers probes: HOST:PORT"),
    Key("schedules", "flag", True, "Whether a worker may send the jobs of periodic tasks"),  # noqa: FBT003 - a value
    Key("log_level", "choice", "info", "The least level of log lines", choices=("debug", "info", "warning", "error")),
    Key("log_format", "choice", "text", "text, or json for one JSON object a line", choices=("text", "json")),
)
KEYS: Mapping[str, Key] = {key.name: key for key in _ALL}
"""The settings by name."""


class Setting(NamedTuple):
    """A setting's value and where it came from."""

    key: str
    value: Any
    source: str
    """A variable's name, a pyproject.toml's path, or "default"."""


def nearest(name: str, known: Any) -> str:
    """Return "; did you mean …?" for an unknown name, or nothing."""
    from difflib import get_close_matches

    found = get_close_matches(name, list(known), 1)
    return f'; did you mean "{found[0]}"?' if found else f"; there are {', '.join(sorted(known))}"


class Surroundings(NamedTuple):
    """The working directory and the environment variables from which settings come.

    Handlers may change both, and an app connects only at its first use. So workers keep those of their start.
    src/base/surroundings.hpp does the same for what the core reads.
    """

    directory: str
    """Empty if it was removed."""
    variables: Mapping[str, str]

    def absolute(self, url: str) -> str:
        """Return a broker's URL with paths that mean the same in each directory. Mistakes are left to the core."""
        address, mark, query = url.partition("?")
        if address.startswith(_SQLITE):
            return _SQLITE + self._path(address.removeprefix(_SQLITE)) + mark + query
        return address + mark + "&".join(map(self._parameter, query.split("&")))

    def _parameter(self, parameter: str) -> str:
        name, _, value = parameter.partition("=")
        if name in _FILES and value and value != "system" and ":" not in value:  # a key may be ENGINE:NAME
            return f"{name}={self._path(value, special='%?#&@=+ ')}"
        if name != "results":
            return parameter
        if value.startswith("postgres") and "?" in value:  # then it is not percent-encoded
            return f"results={self.absolute(value)}"
        from urllib.parse import quote, unquote

        store = self.absolute(unquote(value))
        return parameter if store == unquote(value) else f"results={quote(store, safe='/:')}"

    def _path(self, path: str, special: str = "%?#") -> str:
        plain = path.replace("%2F", "/").replace("%2f", "/").replace("%7E", "~")
        folder = self.directory
        if plain.startswith("~/") and self.variables.get("HOME"):
            folder, plain = self.variables["HOME"], plain[2:]
        if plain in {"", ":memory:"} or plain.startswith("/") or not folder:
            return path
        escaped = (
            each if each.isprintable() and each not in special else "%" + os.fsencode(each).hex("%").upper()
            for each in folder.rstrip("/")
        )
        return f"{''.join(escaped)}/{plain}"


def _inherited_directory() -> str:
    """Return the worker's directory in a handler's fork server or pool, which imports the worker's apps again."""
    # `multiprocessing.parent_process()` is still None during those imports.
    marks = ("--multiprocessing-fork", "from multiprocessing.forkserver import main", ".popen_loky_posix")
    if any(mark in each for each in sys.orig_argv for mark in marks):
        return os.environ.get(_DIRECTORY, "")
    os.environ.pop(_DIRECTORY, None)  # another program has its own directory, and so have its pools
    return ""


_INHERITED = _inherited_directory()


class WorkerProcess:
    """What a process of `leveret worker` keeps."""

    directory = ""
    """Where it has started. It applies to URLs while the apps are loaded too."""
    kept: Surroundings | None = None
    """Set before the first job."""
    replaced_urls: tuple[str, ...] = ()
    """Those of its apps, if `--url` has replaced them."""


def kept() -> Surroundings | None:
    """Return those of the worker, in one of its processes or in the pool of one of its handlers."""
    passed = received()
    return WorkerProcess.kept or (Surroundings(*passed[0]) if passed else None)


def replaced_for_pool() -> tuple[str, ...]:
    """Return the worker's `replaced_urls` in the pool of one of its handlers, which imports the apps again."""
    passed = received()
    return tuple(passed[1]) if passed else ()


def present() -> Surroundings:
    """Return those that this process keeps, or else those that it has now."""
    try:
        return kept() or Surroundings(_INHERITED or os.getcwd(), os.environ)  # noqa: PTH109 - pathlib is slow to import
    except OSError:
        return Surroundings("", os.environ)


def keep_directory() -> None:
    """Keep the directory of a worker's process. Call it before the apps are loaded, which may start a fork server."""
    WorkerProcess.directory = os.environ[_DIRECTORY] = present().directory


def keep_for_process() -> None:
    """Keep the variables that the apps and their lifespans have left, with the worker's directory."""
    WorkerProcess.kept = Surroundings(WorkerProcess.directory, dict(os.environ))
    if url := os.environ.get("LEVERET_URL"):  # for plugins, and for programs that handlers start in other directories
        os.environ["LEVERET_URL"] = WorkerProcess.kept.absolute(url)


def project_file(within: Surroundings | None = None) -> str | None:
    """Return the nearest pyproject.toml: in the working directory, or above."""
    folder = (within or present()).directory
    if not folder:
        return None
    while True:
        path = os.path.join(folder, "pyproject.toml")  # noqa: PTH118 - pathlib is slow to import
        if os.path.isfile(path):  # noqa: PTH113 - the same
            return path
        above = os.path.dirname(folder)  # noqa: PTH120 - the same
        if above == folder:
            return None
        folder = above


def encoding_of(data: bytes) -> str:
    """Return the encoding of a text file by its first bytes: UTF-8, or UTF-16 or UTF-32 as Windows saves it."""
    if data.startswith((b"\xff\xfe\0\0", b"\0\0\xfe\xff")):
        return "utf-32"
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        return "utf-16"
    if data[1:2] == b"\0":
        return "utf-16-le"
    return "utf-16-be" if data[:1] == b"\0" else "utf-8"


def text_of(data: bytes) -> str:
    """Return the text of a file, without a byte-order mark. Raises UnicodeError."""
    return data.decode(encoding_of(data)).removeprefix("\ufeff")


def from_project(path: str | None = None) -> dict[str, Any]:
    """Return the checked `[tool.leveret]` of a pyproject.toml. By default of the nearest one.

    A relative path in a `sqlite:///` URL starts at the file's directory, unless it begins with `~/`.

    Raises:
        ValueError: If the file is not valid TOML, or has an unknown key or an invalid value. The message says where.
    """
    path = path or project_file()
    if path is None:
        return {}
    try:
        with open(path, "rb") as file:  # noqa: PTH123 - pathlib costs a third of the package's import time
            data = file.read()
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from None
    if encoding_of(data) == "utf-8" and b"leveret" not in data:
        return {}  # true for most projects, and saves the cost of parsing
    import tomllib

    try:
        table: Any = tomllib.loads(text_of(data)).get("tool", {}).get("leveret", {})
    except (ValueError, AttributeError) as error:
        raise ValueError(f"cannot read {path}: {error}") from None
    where = f"{path}: [tool.leveret]"
    if not isinstance(table, dict):
        raise ValueError(f"{where} must be a table")  # noqa: TRY004 - a file's mistake, not a caller's type
    found: dict[str, Any] = {}
    for name, value in cast("dict[str, Any]", table).items():
        if name not in KEYS:
            raise ValueError(f'{where}: there is no key "{name}"{nearest(name, KEYS)}')
        found[name] = KEYS[name].read(value, where)
    start = "sqlite:///"
    if found.get("url", "").startswith(start) and not found["url"].startswith(f"{start}~/"):
        found["url"] = Surroundings(os.path.dirname(path), {}).absolute(found["url"])  # noqa: PTH120 - as above
    return found


def lookup(name: str, project: Mapping[str, Any] | None = None, within: Surroundings | None = None) -> Setting:
    """Return a setting that no flag and no argument gave. `project` is what `from_project` returned, if it was called.

    Raises:
        ValueError: If the value is invalid.
    """
    key = KEYS[name]
    said = (within or present()).variables.get(key.variable, "")
    if said.strip():
        return Setting(name, key.read(said, key.variable), key.variable)
    if project is None:
        project = from_project(file) if (file := project_file(within)) else {}
    if name in project:
        return Setting(name, project[name], project_file(within) or DEFAULT)
    return Setting(name, key.default, DEFAULT)


def settings() -> list[Setting]:
    """Return every setting. Raises as `lookup`."""
    project = from_project()
    return [lookup(name, project) for name in KEYS]


def trim_variables() -> None:
    """Remove white space from the ends of the settings' environment variables, such as a file's Windows line ends."""
    for key in KEYS.values():
        if key.kind != "secret" and key.variable in os.environ:
            os.environ[key.variable] = os.environ[key.variable].strip()


def unknown_variables() -> list[tuple[str, str]]:
    """Return the unknown environment variables that begin with `LEVERET_`, each with a message about it."""
    known = {PROCESS_NUMBER, *(key.variable for key in KEYS.values())}
    return [
        (name, f"there is no setting of the variable {name}{nearest(name, known)}")
        for name in sorted(os.environ)
        if name.startswith(PREFIX) and name not in known and name != "LEVERET_WERROR"  # a switch of the build
    ]


def url(said: str | None = None, within: Surroundings | None = None) -> str:
    """Return the broker's URL: the one that the program passed, or else the configured one.

    Raises:
        ValueError: If the configuration is invalid, or a path is not UTF-8 and so cannot be passed to other programs.
    """
    try:
        found = (said and str(said).strip()) or lookup("url", within=within).value
        if found is None:  # as src/transports/default_url.cpp
            file = project_file(within)
            folder = os.path.dirname(file) if file else (within or present()).directory  # noqa: PTH120 - as above
            found = Surroundings(folder.encode().decode(), {}).absolute("sqlite:///leveret.db")
        str(found).encode()
    except UnicodeError:
        raise ValueError("cannot use the broker's path: it is not valid UTF-8; rename the directory or file") from None
    return str(found)


def if_on_other_file(where: str) -> str:
    """Return what to check if a worker runs although a broker shows none. Empty unless the broker is a SQLite file."""
    if not where.startswith("/"):
        return ""
    return (
        f"; if a worker runs already, compare the file in its banner with {where}: another directory or a .env file "
        "can change the path, so give all programs the same absolute one"
    )
