"""Leveret's settings as keywords of Django's `@task`."""

from __future__ import annotations

import subprocess
import sys

import pytest
from support.django_site import Site

pytestmark = pytest.mark.long("starts Django")

TASKS = """
import leveret

@task(takes_context=True, max_retries=3, backoff=lambda failures: 0, reject_on=KeyError, backend="once")
def flaky(context, error="OSError"):
    raise {"OSError": OSError, "KeyError": KeyError}[error](context.attempt)

@task(backend="once")
def plain():
    raise OSError

@task(idempotency_key="order", expires=3600, backend="once")
def refund(order):
    return order
"""
PROGRAM = """
import dataclasses
from django.tasks import task
from leveret.testing import Engine
from shop.tasks import *

with Engine(app) as engine:
    results = [
        flaky.enqueue(),
        flaky.using(priority=5, backend="default").enqueue(),
        dataclasses.replace(flaky, max_retries=2).enqueue(),
        flaky.enqueue("KeyError"),
        plain.enqueue(),
    ]
    first, second = refund.enqueue(17), refund.enqueue(17)
    engine.run_until_idle()
    engine.advance(120)
    for result in (*results, first):
        result.refresh()
    assert [len(result.errors) for result in results] == [4, 4, 3, 1, 2], [each.errors for each in results]
    assert (first.id, first.return_value) == (second.id, 17)

def wrong(): pass
for settings, text in (({"time_limit": 5}, "use hard_limit"), ({"max_retries": -1}, "max_retries")):
    try:
        task(**settings)(wrong)
    except (TypeError, ValueError) as error:
        assert text in str(error), error
    else:
        raise AssertionError(settings)
"""


@pytest.mark.parametrize(
    ("packages", "framework"),
    [(["django==6.1.4"], "django.tasks"), (["django==5.2.20", "django-tasks==0.12.0"], "django_tasks")],
)
def test_the_keywords_of_a_task_win_over_the_options_of_its_backend(tmp_path, monkeypatch, packages, framework):
    # The other tests have Django 6.0, which passes no keywords on.
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "-q", "--no-compile")
    subprocess.run([*pip, "--target", tmp_path / "packages", *packages], check=True, capture_output=True)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "packages"))
    settings = 'TASKS["once"] = {**TASKS["default"], "OPTIONS": {"max_retries": 1, "expires": 600}}'
    site = Site(tmp_path, settings=settings, page="frameworks/django-tasks.md")
    site.write("shop/tasks.py", (tmp_path / "shop/tasks.py").read_text().replace("django.tasks", framework) + TASKS)
    site.run(PROGRAM.replace("django.tasks", framework))
