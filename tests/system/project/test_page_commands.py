"""Commands and C++ files of the manual that need more than their page provides. The tests read them from the pages."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import leveret
import pytest
from support.compiled import compiled
from support.pages import BIN, Page, blocks, write_file
from support.paths import DOCS, ROOT, manual_pages
from support.processes import PATIENCE, until

ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if not name.startswith("LEVERET_")},
    "PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}",
}


def commands(page):
    """Return the lines of the shell blocks that a page leaves to this file."""
    mine = [block for block in blocks((DOCS / page).read_text()) if Path(__file__).name in block.note]
    return [line.removeprefix("$ ") for block in mine for line in block.text.splitlines()]


def plugin(page, name, folder):
    for block in blocks((DOCS / page).read_text()):
        write_file(block, folder)
    return compiled(folder / name)


@contextmanager
def started(words, folder):
    environment = ENVIRONMENT | {"XDG_STATE_HOME": str(folder)}
    with subprocess.Popen(words, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program
            program.send_signal(signal.SIGTERM)
            assert program.wait(PATIENCE) == 0
        finally:
            program.kill()


def test_each_file_of_code_in_the_manual_is_used_by_a_block_or_a_test():
    pages = {str(page.relative_to(DOCS)): list(blocks(page.read_text())) for page in manual_pages()}
    pages["cpp/cpp-tasks.md"] += pages.pop("cpp/cpp-building.md")  # it goes on there
    unused = [
        f"{name}: {block.title}"
        for name, found in pages.items()
        for block in found
        if block.run and block.title.endswith((".py", ".cpp"))
        if not any(re.search(rf"\b{Path(block.title).stem}\b", other.text) for other in found if other is not block)
    ]
    assert unused == []


@pytest.mark.long("starts two dashboards")
def test_the_dashboard_lets_colleagues_in_through_a_proxy(tmp_path):
    (tmp_path / "shop.py").write_text("import leveret\napp = leveret.App('sqlite:///jobs.db')\n")
    (tmp_path / "password").write_text("correct horse\n")
    proxied = {"Host": "jobs.example.com", "X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"}
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    @contextmanager
    def served(command):
        words = shlex.split(command.replace("/run/secrets/dashboard", "password"))
        with started([*words, "--port", "0", "--json"], tmp_path) as program:
            address = json.loads(program.stdout.readline())["address"]

            def ask(path, headers, body=None):
                request = urllib.request.Request(address + path, body, proxied | headers)  # noqa: S310 - on loopback
                with browser.open(request, timeout=PATIENCE) as answer:
                    return answer.headers, json.load(answer)

            yield ask

    with_login, with_proxy = commands("workers/dashboard.md")
    with served(with_login) as ask:
        action = {"X-Leveret": "1", "Content-Type": "application/json", "Origin": "https://jobs.example.com"}
        headers, _ = ask("act/login", action, b'{"user": "team", "password": "correct horse"}')
        assert ask("data/about", {"Cookie": headers["Set-Cookie"].partition(";")[0]})[1]["user"] == "team"
    with served(with_proxy) as ask:
        assert ask("data/about", {"X-Forwarded-User": "ann"})[1]["user"] == "ann"


@pytest.mark.nightly("compiles, and reads all of a system directory; test_examples.py runs the same programs")
def test_the_commands_of_the_examples_run(tmp_path):
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    *with_workers, checksums = commands("frameworks/examples.md")
    page = tmp_path / "page.md"
    for build, worker, producer in (with_workers[:3], with_workers[3:]):
        page.write_text(
            f'```console\n$ {build}\n```\n```console title="Terminal 1"\n$ {worker}\n```\n'
            f"```console\n$ {producer}\n```\n"
        )
        with Page(page, tmp_path) as reader:
            reader.run()
    page.write_text(f"```console\n$ set -o pipefail\n$ {checksums}\n```\n")
    with Page(page, tmp_path) as reader:
        reader.run()


def test_the_command_of_the_model_runs():
    (command,) = commands(ROOT / "benchmarks/README.md")
    subprocess.run(shlex.split(command), cwd=ROOT, env=ENVIRONMENT, check=True, capture_output=True)


@pytest.mark.long("compiles")
def test_a_search_stops_at_its_soft_limit(tmp_path):
    library = plugin("cpp/cpp-tasks.md", "search.cpp", tmp_path)
    worker = started(["leveret", "worker", library, "--threads", "1"], tmp_path)
    with worker, leveret.App(f"sqlite:///{tmp_path}/leveret.db") as app:
        assert app.send_task("search", [1]).result(PATIENCE) > 0
        with pytest.raises(leveret.JobDead, match="no map for -1") as caught:
            app.send_task("search", [-1]).result(PATIENCE)
        assert caught.value.attempts == 1


@pytest.mark.long("compiles")
def test_a_large_picture_travels_by_its_name(tmp_path):
    picture = tmp_path / "picture"
    picture.write_bytes(os.urandom(2 << 20))
    with leveret.App("memory://large") as app, app.worker(plugins=[plugin("cpp/cpp-types.md", "large.cpp", tmp_path)]):
        assert Path(app.send_task("sharpen", [picture]).result(PATIENCE)).read_bytes() == picture.read_bytes()


@pytest.mark.long("starts two workers")
def test_workers_start_with_the_options_of_the_unit_and_of_the_pod(tmp_path):
    page = (DOCS / "production/deployment.md").read_text()
    (unit,), (image,), (pod,) = (
        re.findall(rf"^ *{start}(.*)$", page, re.MULTILINE) for start in ("ExecStart=", "ENTRYPOINT ", "args: ")
    )
    in_pod = [word.replace(":8080", "127.0.0.1:0") for word in json.loads(image) + json.loads(pod)]
    demo = str(Path(leveret.__file__).parent / "plugins/demo.so")
    for _, *words in (shlex.split(unit), in_pod):
        command = ["leveret", *(demo if word.endswith(".so") else word for word in words)]
        with started(command, tmp_path) as program, leveret.App(f"sqlite:///{tmp_path}/leveret.db") as app:
            job = app.send_task("work", [1, 3])
            until(lambda: job.state() == "succeeded" or program.poll() is not None, "a job has run")  # noqa: B023
            assert job.state() == "succeeded"


def test_neither_the_unit_nor_the_pod_gives_a_worker_up_because_of_its_broker():
    page = (DOCS / "production/deployment.md").read_text()
    assert "\nStartLimitIntervalSec=0\n" in page.partition("[Unit]")[2].partition("[Service]")[0]
    assert re.findall(r"(?:startup|liveness)Probe:\s+httpGet: { path: (/\w+)", page) == ["/livez", "/livez"]
