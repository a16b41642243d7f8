"""The command line `leveret`: one module per command, loaded when it is called.

Exit codes: 0; 1 failure; 2 usage and set-up. An error is one line on standard error.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any, NoReturn

import click

from leveret._base.config import from_project, trim_variables

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

__all__ = ["main"]

FAILED = 1
USAGE = 2

_GROUPS = {
    "Get started": {
        "init": "Create a small example project.",
        "demo": "Run 10,000 jobs and check every result.",
        "completion": "Print the Tab completion for bash or zsh.",
    },
    "Send and run jobs": {
        "worker": "Run jobs of Python apps and C++ plugins.",
        "send": "Send a job, or a file of jobs.",
        "run": "Run one job here, without a worker, for debuggers.",
        "celery": "Run an app of leveret.celery, with the options of Celery.",
        "build": "Compile C++ tasks to a plugin or a program.",
    },
    "Watch": {
        "dashboard": "Watch and control jobs in a browser.",
        "top": "Watch queues and workers live.",
        "queues": "Count the jobs of each queue by their state.",
        "inspect": "Show workers and the jobs that they run.",
    },
    "Manage jobs and queues": {
        "jobs": "List, show, cancel, tell and erase jobs.",
        "dead": "List, replay, drop or mark as done the jobs that failed for good.",
        "schedules": "List and change periodic tasks.",
        "limits": "Show how many jobs run and are parked under each limit.",
        "pause": "Stop taking jobs from a queue.",
        "resume": "Take jobs from a paused queue again.",
        "purge": "Delete the jobs that wait in queues.",
    },
    "Set up and check": {
        "setup": "Prepare PostgreSQL or RabbitMQ.",
        "config": "Show the settings, or the options for C++ compilers.",
        "retention": "Show or set the cap on stored results.",
        "doctor": "Find out why something does not work.",
        "check": "Compare tasks with waiting jobs, or with their C++ code.",
        "bench": "Measure how fast this machine sends and runs jobs.",
    },
    "Maintain a SQLite file": {
        "backup": "Copy a SQLite file that is in use.",
        "compact": "Return the free space in a SQLite file to the disk.",
        "recover": "Save the jobs of a damaged SQLite file.",
    },
}
COMMANDS = {name: text for group in _GROUPS.values() for name, text in group.items()}


class Commands(click.Group):
    """The commands; a module is loaded when its command is called, so that `leveret --help` is quick."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names, in the order in which a new user needs them."""
        del ctx
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Load a command, with the defaults that the nearest pyproject.toml gives its options."""
        if cmd_name not in COMMANDS:
            return None
        command: click.Command = import_module(f"leveret.cli.{cmd_name}").command
        if _settings_of(command) and "--help" not in sys.argv:
            project = from_project()
            ctx.default_map = {cmd_name: _defaults(command, project)} if project else None
        if "--help" in sys.argv:
            # Rich costs a tenth of a second, and is needed for help pages alone.
            from leveret.cli._help import rich_command

            return rich_command(command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list without loading the commands."""
        del ctx
        width = max(map(len, COMMANDS))
        for title, group in _GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, text in group.items()])


def _settings_of(command: click.Command) -> bool:
    """Tell whether an option of the command is a setting, and have help and errors name its variable."""
    found = False
    for option in command.params:
        if isinstance(option, click.Option) and option.envvar:
            option.show_envvar = found = True
    subs = command.commands.values() if isinstance(command, click.Group) else ()
    return any([found, *map(_settings_of, subs)])


def _defaults(command: click.Command, project: Mapping[str, Any]) -> dict[str, Any]:
    """Return the project's values by parameter, as click's default_map wants them."""
    found: dict[str, Any] = {}
    for option in command.params:
        key = option.envvar.removeprefix("LEVERET_").lower() if isinstance(option.envvar, str) else ""
        if key in project:
            found[str(option.name)] = project[key]
    if isinstance(command, click.Group):
        found.update({name: _defaults(sub, project) for name, sub in command.commands.items()})
    return found


def _print_version(ctx: click.Context, _option: click.Parameter, wanted: bool) -> None:
    if wanted:
        from leveret import _core

        print(f"leveret {_core.version}")
        ctx.exit()


@click.group(
    cls=Commands,
    epilog="Example: leveret worker tasks:app. leveret COMMAND --help has the options of a command, and an example.",
    context_settings={"help_option_names": ["--help"], "max_content_width": 100},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and exit.",
)
def root() -> None:
    """Leveret, a distributed task queue for Python and C++."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the command line and exit."""
    _open_standard_files()
    trim_variables()
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is None and any(map(_may_have_password, words)):
        from leveret.cli._arguments import hide_passwords

        hide_passwords()
    if "_LEVERET_COMPLETE" in os.environ:
        root.main(words, prog_name="leveret", complete_var="_LEVERET_COMPLETE")
    rest: list[str] = []
    if words[:1] == ["build"] and "--" in words:
        # The rest is for the compiler; click would take it for files.
        at = words.index("--")
        words, rest = words[:at], words[at + 1 :]
    sys.exit(_run(words, rest))


def _may_have_password(word: str) -> bool:
    return "://" in word and ("@" in word or "%40" in word or "?" in word)


def _open_standard_files() -> None:
    """Open /dev/null in place of the standard files that the caller closed.

    Otherwise the next opened file, such as a database, gets the number of standard output, and the printed text.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # noqa: FBT003 - the lowest free number
    sys.stdin = sys.stdin or open(0, closefd=False)  # noqa: SIM115 - for as long as the program runs
    sys.stdout = sys.stdout or open(1, "w", closefd=False)  # noqa: SIM115
    sys.stderr = sys.stderr or open(2, "w", closefd=False)  # noqa: SIM115


def _run(words: list[str], rest: list[str]) -> int:
    """Run a command and return its exit code; errors become one line."""
    name = " ".join(["leveret", *words[:1]]) if words and words[0] in COMMANDS else "leveret"
    try:
        code: Any = root.main(words, prog_name="leveret", standalone_mode=False, obj=rest)
    except BrokenPipeError:
        # The reader of the output has stopped, as `head` does. Closing the output must not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    except (click.exceptions.Abort, KeyboardInterrupt) as error:
        return _complain(name, f"interrupted: {error.__cause__ or error}".removesuffix(": "), FAILED)
    except click.ClickException as error:
        return _complain(name, _without_passwords(_usage_text(name, error), words), error.exit_code)
    except Exception as error:
        found = _exit_code(error)
        if found is None:
            raise  # a bug in Leveret, so show the traceback
        return _complain(name, _without_passwords(str(error), words), found)
    if callable(code):  # this is a fork, which has now left the command and click's context
        code()
    return code if isinstance(code, int) else 0


def _without_passwords(text: str, words: list[str]) -> str:
    """Return an error's text for printing. It may repeat a URL that was given in place of a file or a name."""
    from leveret.cli._arguments import without_passwords

    return without_passwords(text, filter(_may_have_password, words))


def _usage_text(name: str, error: click.ClickException) -> str:
    """Return the text of an error that click or a command raised; usage errors say where to look."""
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        context: Any = error.ctx
        words = context.command.list_commands(context)
        return f"missing command: use one of {', '.join(words)}; see {name} --help"
    if isinstance(error, click.UsageError):
        return f"{error.format_message()} See {error.ctx.command_path if error.ctx else name} --help"
    return error.format_message()


def _exit_code(error: Exception) -> int | None:
    """Return the exit code for an error of the package; None for an unexpected error."""
    from leveret.errors import Error, NotFound, Unsupported

    if isinstance(error, (ValueError, Unsupported, NotFound)):
        return USAGE
    return FAILED if isinstance(error, (Error, OSError)) else None


def _complain(name: str, text: str, code: int) -> int:
    """Print one line on standard error and return the exit code."""
    from leveret.cli._common import plain

    line = " ".join(text.split())
    print(f"{name}: {plain(line)}", file=sys.stderr)
    return code
