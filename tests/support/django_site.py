"""A Django site in a folder, made of the files of a page of the manual."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

from support.pages import blocks, write_file
from support.paths import ROOT

PATIENCE = 240
_SETTINGS = """
from pathlib import Path
BASE_DIR = Path(__file__).parent.parent
SECRET_KEY, TIME_ZONE, ALLOWED_HOSTS, ROOT_URLCONF = "for tests", "UTC", ["testserver"], "shop.urls"
INSTALLED_APPS = ["shop", *(f"django.contrib.{name}" for name in "admin auth contenttypes messages sessions".split())]
SILENCED_SYSTEM_CHECKS = ["admin.E403"]
STATIC_URL = "static/"
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
"""
_MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
_PROGRAM = f"""
import os, time, django, leveret, pytest
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()
from django.core.management import call_command
from django.db import connection, transaction
from leveret.django import app

def until(true):
    deadline = time.monotonic() + {PATIENCE // 2}
    while not true():
        assert time.monotonic() < deadline
        time.sleep(0.05)
"""


class Site:
    """The site. Its database is a SQLite file without `database`, and its broker then is the default one."""

    def __init__(self, folder, *, database=None, settings="", page="frameworks/django.md"):
        self.folder = folder
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("LEVERET_")}
        self.environment["XDG_STATE_HOME"] = str(folder)
        for block in blocks((ROOT / "docs" / page).read_text()):
            write_file(block, folder)
        if not (folder / "shop/urls.py").exists():
            self.write("shop/urls.py", "urlpatterns = []\n")
        of_page = (folder / "shop/settings.py").read_text() + ("" if database else "del LEVERET\n")
        database = database or {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "site.db")}
        self.write("shop/settings.py", f"{_SETTINGS}DATABASES = {{'default': {database!r}}}\n{of_page}{settings}")
        self.write("shop/__init__.py", "")
        self.write("manage.py", _MANAGE)

    def write(self, name, text):
        """Write a file of the site."""
        (self.folder / name).write_text(text)

    def append(self, name, text):
        """Add to a file of the site."""
        self.write(name, (self.folder / name).read_text() + text)

    def python(self, *words, expect=0):
        """Run Python in the site's folder, and return what it printed on both streams."""
        ran = subprocess.run(
            [sys.executable, *words],
            check=False,
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE,
        )
        assert ran.returncode == expect, ran.stdout + self.log()
        return ran.stdout

    def run(self, program):
        """Run a program in which Django is set up."""
        return self.python("-c", _PROGRAM + program)

    def log(self):
        """Return what workers have printed."""
        file = self.folder / "worker.log"
        return file.read_text() if file.exists() else ""

    @contextmanager
    def worker(self, *words):
        """Run `manage.py leveret worker` from another directory, as a service does."""
        elsewhere = self.folder / "elsewhere"
        elsewhere.mkdir(exist_ok=True)
        command = [sys.executable, self.folder / "manage.py", "leveret", "worker", *words]
        with (self.folder / "worker.log").open("a") as log:
            process = subprocess.Popen(command, cwd=elsewhere, env=self.environment, stdout=log, stderr=log)
        try:
            yield
            process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE) == 0, self.log()
        finally:
            process.kill()
            process.wait()
