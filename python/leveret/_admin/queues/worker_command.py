"""Gives the command that starts a worker of this project, for advice that people can paste."""

import sys
from pathlib import Path

from leveret._base import config


def worker_command(*options: str) -> str:
    """Return the command with these options. It has a placeholder if nothing says what the app is called."""
    django = sys.modules.get("django.apps")
    if django is not None and django.apps.ready and django.apps.is_installed("leveret.django"):
        return " ".join(["python manage.py leveret worker", *options])
    app = config.lookup("app").value or ("tasks:app" if Path("tasks.py").is_file() else "MODULE:APP")
    return " ".join(["leveret worker", app, *options])
