"""`manage.py leveret …`: the command line of Leveret, with the site's broker and tasks."""

from __future__ import annotations

import argparse
import os
import sys
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from leveret._programs.child import is_auto_instrumented
from leveret._tasks.publishing import connection_of
from leveret.cli import COMMANDS, main
from leveret.cli._arguments import hide_passwords
from leveret.django._site import site_app
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["Command"]

_APP = "leveret.django.worker"
_TAKE_THE_APP = {"check", "dashboard", "run", "worker"}
"""The commands that take an app as their first argument. Others read LEVERET_APP."""


class Command(BaseCommand):
    """The command."""

    help = "Run a command of Leveret with the site's broker and tasks, such as: leveret worker --processes 4"
    requires_system_checks = ()  # the processes that load the tasks run them

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Leave all that follows the command's name to Leveret."""
        parser.add_argument("args", nargs=argparse.REMAINDER, metavar="COMMAND", help=", ".join(COMMANDS))

    def handle(self, *args: Any, **_options: Any) -> None:
        """Run the command. The processes that it starts find the site by environment variables."""
        hide_passwords()
        words = _without_djangos(args)
        if words and words[0] in _TAKE_THE_APP:
            words.insert(1, _APP)
        if "--reload" in words and not any(word.startswith("--reload-dir") for word in words):
            words.append(f"--reload-dir={getattr(settings, 'BASE_DIR', Path(sys.argv[0]).absolute().parent)}")
        try:
            url = connection_of(site_app()).broker_url()
        except Error as error:
            raise CommandError(str(error)) from None
        variables = {"LEVERET_APP": _APP, "LEVERET_URL": url, "PYTHONPATH": _python_path()}
        before = {name: os.environ[name] for name in variables if name in os.environ}
        os.environ.update(variables)
        # A new process would not know that it is instrumented.
        if words[:1] == ["worker"] and vars(self).get("_called_from_command_line") and not is_auto_instrumented():
            _become_worker(words)
        try:
            main(words)
        except SystemExit as end:
            if end.code:
                raise CommandError(" ".join(["leveret", *words[:1], "failed"]), returncode=int(end.code)) from None
        finally:  # for programs that go on after call_command
            for name in variables:
                os.environ.pop(name, None)
            os.environ.update(before)


def _become_worker(words: Sequence[str]) -> NoReturn:
    """Replace this process, so that the worker's own process keeps no copy of the site."""
    connections.close_all()
    sys.stdout.flush()
    os.execv(sys.executable, [sys.executable, "-m", "leveret", *words])  # noqa: S606 - our own program


def _without_djangos(words: Sequence[str]) -> list[str]:
    """Return the words without the options that `manage.py` has applied already."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--settings")
    parser.add_argument("--pythonpath")
    return parser.parse_known_args(words)[1]


def _python_path() -> str:
    """Return PYTHONPATH with the directories that `manage.py` has added, above all its own."""
    own = [Path(sysconfig.get_path(name)) for name in ("stdlib", "purelib", "platlib")]
    folders = [Path(each).absolute() for each in sys.path]
    added = [
        str(each)
        for each in folders
        if each.is_dir()
        and each.name not in {"dist-packages", "site-packages"}
        and not any(map(each.is_relative_to, own))
    ]
    return os.pathsep.join(dict.fromkeys(filter(None, [*added, *os.environ.get("PYTHONPATH", "").split(os.pathsep)])))
