"""Annotations that Python evaluates late, and imports that it runs late."""

import subprocess
import sys

import pytest
from support.processes import LEVERET, PATIENCE, leveret, until

NATIVE = """
import leveret
from datetime import date
main = leveret.App("sqlite:///jobs.db")

@main.task(idempotency_key=lambda day, note: str(day))
def year(day: date, note: Missing) -> int:
    def read() -> Missing:
        return day.year
    return leveret.current_job().step("read", read)
"""
CELERY = """
import leveret
from pathlib import Path
from leveret.celery import Celery
main = Celery("shop", broker="sqlite:///jobs.db", backend="sqlite:///jobs.db")

@main.task(bind=True, autoretry_for=(OSError,), leveret={"limit": leveret.at_most(1)})
def pay(self, price: Missing, again: bool = True) -> Missing:
    if again:
        raise self.retry(kwargs={"again": False}, countdown=0)
    raise ValueError(price)

@main.task
def failed(request: Missing, error: Missing, traceback: Missing):
    Path("failed").write_text(repr(error))
"""


@pytest.fixture(params=["normal", "all"], autouse=True)
def _site(request, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", request.param)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "entry.py").write_text("lazy from shop import main")


def python(code):
    return subprocess.check_output([sys.executable, "-c", code], text=True, timeout=PATIENCE).strip()


@pytest.mark.parametrize("option", ["--preload", "--no-preload"])
def test_a_worker_finds_the_app_and_runs_a_workflow(tmp_path, option):
    (tmp_path / "shop.py").write_text(NATIVE)
    job = python("import shop; print(shop.year.send('2027-01-04', 1).id)")
    leveret("worker", "entry", "--burst", "--processes", "1", option)
    assert python(f"import shop; print(shop.main.job({job!r}).result(0))") == "2027"


def test_a_celery_task_is_retried_and_calls_its_errback(tmp_path):
    (tmp_path / "shop.py").write_text(CELERY)
    python("import shop; shop.pay.apply_async([3], link_error=shop.failed.s())")
    with subprocess.Popen([LEVERET, "celery", "-A", "entry", "worker", "-c", "1"]) as worker:
        try:
            until(lambda: (tmp_path / "failed").exists() or worker.poll() is not None, "the errback runs")
        finally:
            worker.terminate()
    assert (tmp_path / "failed").read_text() == "ValueError(3)"


def test_what_the_package_does_at_its_import_is_done():
    code = """
import sys
from leveret import JobDead, SendOptions
from leveret.job import Job
print(Job.__name__, "leveret._base.process_one" in sys.modules, JobDead.__module__, SendOptions.__name__)
"""
    assert python(code) == "Job True leveret.errors SendOptions"


def test_celery_has_a_default_app():
    assert python("from leveret.celery import current_app; print(current_app.main)") == "default"
