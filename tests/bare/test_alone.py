"""What a new user does first works without any optional package."""

import re
import subprocess
from http.client import HTTPConnection

import pytest
from leveret.cli import COMMANDS
from support.pages import Page
from support.paths import ROOT

IMPORT_ALL = """
import importlib, pathlib, leveret
package = pathlib.Path(leveret.__file__).parent
for file in package.rglob("*.py"):
    parts = file.relative_to(package.parent).with_suffix("").parts
    if parts[-1] not in ("__main__", "_worker") and parts[1] != "django":  # these need a command or a site
        try:
            importlib.import_module(".".join(parts).removesuffix(".__init__"))
        except ModuleNotFoundError as error:
            print(".".join(parts), "needs", error.name)
"""
HELP_OF_ALL = """
import sys
from leveret.cli import COMMANDS, main
for name in COMMANDS:
    sys.argv[1:] = [name, "--help"]
    try:
        main()
    except SystemExit as end:
        assert end.code == 0, name
"""


@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md", "docs/frameworks/celery.md", "docs/tasks/types.md"])
def test_the_page_does_what_it_says(bare, page, tmp_path):
    with Page(ROOT / page, tmp_path, bare) as reader:
        reader.run()


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("", "missing command"),
        ("jobs", "missing command"),
        ("wroker", "No such command"),
        ("jobs show", "Missing argument"),
        ("worker --thread 4", "No such option"),
        ("worker --threads many", "Invalid value"),
        ("worker tasks:app --reload", "pip install watchfiles"),
        ("celery wroker", "No such command"),
    ],
)
def test_a_usage_error_is_one_line(bare, run, words, said, tmp_path):
    (tmp_path / "tasks.py").touch()
    (line,) = run(bare.with_name("leveret"), *words.split(), expect=2).stderr.splitlines()
    assert said in line


@pytest.mark.parametrize(("value", "meant"), [("0", "False"), ("1", "True")])
def test_a_variable_turns_a_flag_on_or_off(bare, run, monkeypatch, value, meant):
    monkeypatch.setenv("LEVERET_PRELOAD", value)  # click 8.2 takes any value for "on"
    parse = "from leveret.cli.worker import command; print(command.make_context('', ['tasks:app']).params['preload'])"
    assert run(bare, "-c", parse).stdout.strip() == meant


def test_each_command_has_its_help(bare, run):
    shown = run(bare, "-W", "error", "-c", HELP_OF_ALL).stdout
    assert re.findall(r"Usage: leveret (\w+)", shown) == list(COMMANDS)


def test_only_the_modules_for_another_package_need_it(bare, run):
    assert sorted(run(bare, "-c", IMPORT_ALL).stdout.splitlines()) == [
        "leveret._handlers.sentry needs sentry_sdk",
        "leveret.celery._django needs django",
        "leveret.celery.contrib.pytest needs pytest",
        "leveret.otel needs opentelemetry",
        "leveret.pytest_plugin needs pytest",
    ]


def test_the_dashboard_serves_its_page(bare, run):
    leveret = bare.with_name("leveret")
    run(leveret, "send", "add", "[2, 3]", "--queue", "default")
    with subprocess.Popen([leveret, "dashboard", "--port", "0"], stdout=subprocess.PIPE, text=True) as server:
        try:
            browser = HTTPConnection("127.0.0.1", int(re.search(r"http://[\w.]+:(\d+)", server.stdout.readline())[1]))
            browser.request("GET", "/")
            page = browser.getresponse().read()
            browser.close()
        finally:
            server.terminate()
    assert b"<script" in page
