"""Each extra and each framework runs jobs with only its own packages."""

import subprocess
import tomllib
from pathlib import Path

import pytest
from support.pages import Page
from support.paths import DOCS, ROOT
from support.processes import until

TASKS = """
import leveret
app = leveret.App("sqlite:///jobs.db")

@app.task
def greet() -> str:
    return "hello"
"""
MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
execute_from_command_line(sys.argv)
"""
TRACES = "import leveret.otel\nleveret.otel.instrument()\n"
BURST = ("--burst", "--processes", "1")


def test_each_extra_has_a_test_here():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert [name for name in extras if f'install(extra="{name}")' not in Path(__file__).read_text()] == []


def test_a_worker_with_otel_runs_its_job(install, run):
    python = install(extra="otel")
    Path("tasks.py").write_text(TRACES + TASKS)
    run(python, "-c", "from tasks import greet; greet.send()")
    assert "succeeded 1," in run(python, "-m", "leveret", "worker", "tasks:app", *BURST).stdout


def test_a_worker_with_reload_runs_the_changed_code(install, run):
    python = install(extra="reload")
    Path("tasks.py").write_text(TASKS)

    def answer():
        return run(python, "-c", "from tasks import greet; print(greet.send().result(120))").stdout.strip()

    with subprocess.Popen([python, "-m", "leveret", "worker", "tasks:app", "--reload", "--processes", "1"]) as worker:
        try:
            assert answer() == "hello"
            Path("tasks.py").write_text(TASKS.replace("hello", "good morning"))
            until(lambda: answer() == "good morning", "the new code runs")
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.mark.parametrize(("page", "packages"), [("flask", "flask"), ("fastapi", "fastapi httpx pytest")])
def test_the_page_of_a_framework_does_what_it_says(install, page, packages, tmp_path):
    with Page(DOCS / f"frameworks/{page}.md", tmp_path, install(*packages.split())) as reader:
        reader.run()


@pytest.fixture
def run_site(run):
    """Sends a job of a Django site, runs its worker, and returns what that has printed."""

    def with_one_job(python, settings="", framework="leveret", send="send"):
        Path("shop").mkdir(exist_ok=True)
        Path("shop/__init__.py").touch()
        Path("shop/settings.py").write_text(f'INSTALLED_APPS = ["leveret.django", "shop"]\n{settings}')
        Path("shop/tasks.py").write_text(f"from {framework} import task\n@task\ndef greet(): pass\n")
        Path("manage.py").write_text(MANAGE)
        run(python, "manage.py", "shell", "-c", f"from shop.tasks import greet; greet.{send}()")
        return run(python, "manage.py", "leveret", "worker", *BURST).stdout

    return with_one_job


def test_a_django_site_runs_its_job(install, run_site):
    assert "succeeded 1," in run_site(install("django"))


def test_a_django_site_runs_djangos_own_task(install, run_site):
    settings = 'TASKS = {"default": {"BACKEND": "leveret.django.backend.LeveretBackend"}}'
    assert "succeeded 1," in run_site(install("django"), settings, "django.tasks", "enqueue")


def test_a_django_site_may_turn_on_traces_in_its_settings(install, run_site):
    python = install("django", extra="otel")
    for settings in (TRACES, "import leveret.otel\nleveret.otel.Instrumentor().instrument()", "import leveret.otel"):
        assert "succeeded 1," in run_site(python, settings)
