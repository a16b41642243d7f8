"""A class or an app that a program imports lazily is found when a job needs it."""

import os
import subprocess
import sys

import pytest

FILES = {
    "base.py": "from dataclasses import dataclass\n@dataclass\nclass Parent: n: int",
    "kinds.py": """
import base, dataclasses, enum
@dataclasses.dataclass
class Child(base.Parent): m: int
class Colour(enum.Enum): RED = 1
""",
    "jobs.py": """
import leveret
from base import Parent
lazy import not_installed
lazy from kinds import Child
@leveret.task
def bare(value): print(repr(value))
@leveret.task
def annotated(value: Parent): print(repr(value))
""",
    "main.py": "import leveret\napp = leveret.App('sqlite:///jobs.db', include=['jobs'])",
    "shop/__init__.py": "lazy from .celery import app as celery_app",
    "shop/celery.py": "from leveret.celery import Celery\napp = Celery('shop', broker='memory://')",
    "mails.py": "from leveret.celery import shared_task\n@shared_task\ndef mail(): pass",
}
WORK = "from main import app; app.worker().run_until_idle()"


@pytest.fixture(params=["normal", "all"])
def run(request, tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)

    def printed(program, **variables):
        variables = {**os.environ, "PYTHON_LAZY_IMPORTS": request.param, **variables}
        words = [sys.executable, "-c", program]
        return subprocess.check_output(words, cwd=tmp_path, env=variables, text=True, timeout=120).strip()

    return printed


@pytest.mark.parametrize(
    ("send", "shown"),
    [
        ("annotated.send(kinds.Child(1, 2))", "Child(n=1, m=2)"),
        ("bare.send([kinds.Colour.RED, kinds.Child(1, 2)])", "[<Colour.RED: 1>, Child(n=1, m=2)]"),
    ],
)
def test_an_argument_keeps_its_class(run, send, shown):
    run(f"import main, jobs, kinds; main.app.load(); jobs.{send}")
    assert run(WORK) == shown


def test_a_task_finds_its_app_and_its_own_imports_stay_lazy(run):
    run("lazy from main import app; from jobs import bare; bare.send(1)")
    assert run(f"{WORK}; import sys; print('kinds' in sys.modules)") == "1\nFalse"


def test_a_shared_task_finds_the_app_in_the_package_of_djangos_settings(run):
    program = "__import__('shop'); from mails import mail; print(mail.app.main)"
    assert run(program, DJANGO_SETTINGS_MODULE="shop.settings.live") == "shop"


def test_a_shared_task_finds_the_app_of_its_caller(run):
    assert run("lazy from shop.celery import app; from mails import mail; print(mail.app.main)") == "shop"
