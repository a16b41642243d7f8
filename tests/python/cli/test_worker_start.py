"""How `leveret worker` finds its app and its settings."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import leveret
import pytest
from leveret._programs.loading import is_app, load_app
from support.ports import free_port

KEY = "k1:" + "0123456789abcdef" * 2
NOTE = """
@app.task
def note(text: str) -> None:
    with open("ran", "a") as file:
        print(text, file=file)
"""


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in [name for name in os.environ if name.startswith("LEVERET_")]:
        monkeypatch.delenv(name)


def cli(*words, expect=0, **environment):
    done = subprocess.run(
        [sys.executable, "-m", "leveret", *words],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert done.returncode == expect, done.stderr
    return done


def write_app(tmp_path, **variables):
    settings = {f"LEVERET_{name.upper()}": value for name, value in variables.items()}
    (tmp_path / "shop.py").write_text(f"import os, leveret\nos.environ.update({settings})\napp = leveret.App()\n{NOTE}")


def send(url, text, queue="default"):
    with leveret.App(url) as app:
        return app.send_task("note", [text], queue=queue).id


@pytest.mark.long("starts a worker twice, and another command")
def test_a_worker_uses_the_settings_that_its_app_sets_and_options_win(tmp_path, url, monkeypatch) -> None:
    write_app(tmp_path, url=url, signing_keys=KEY, queue="a,b\r", grace="7s", threads="5", log_format="JSON")
    unsigned = send(url, "unsigned", "a")
    with monkeypatch.context() as signing:
        signing.setenv("LEVERET_SIGNING_KEYS", KEY)
        send(url, "signed", "b")
    done = cli("worker", "shop:app", "--burst", "--json", "--threads", "2", "--health", f"127.0.0.1:{free_port()}")
    assert (tmp_path / "ran").read_text() == "signed\n"
    assert json.loads(done.stdout)["dead"] == 1
    for text in ("queues   a, b\n", "threads  2 ", "get 7 s", '"event":'):
        assert text in done.stderr.replace("\\n", "\n")
    cli("run", "shop:app", "--dead", unsigned)  # it reads the app's broker too
    assert (tmp_path / "ran").read_text() == "signed\nunsigned\n"


def test_keys_that_a_lifespan_sets_count_too(tmp_path, url) -> None:
    (tmp_path / "shop.py").write_text(
        "import contextlib, os, leveret\n@contextlib.contextmanager\ndef lifespan(app):\n"
        f"    os.environ['LEVERET_SIGNING_KEYS'] = {KEY!r}\n    yield\napp = leveret.App(lifespan=lifespan)\n{NOTE}"
    )
    send(url, "unsigned")
    assert json.loads(cli("worker", "shop:app", "--burst", "--json", "--url", url).stdout)["dead"] == 1


def test_the_option_url_wins_over_the_app_also_for_what_handlers_send(tmp_path, url) -> None:
    write_app(tmp_path, url="sqlite:///other.db")
    with (tmp_path / "shop.py").open("a") as file:
        file.write("@app.task\ndef first(): note.send('second')\n")
    with leveret.App(url) as app:
        app.send_task("first", queue="default")
    cli("worker", "shop:app", "--burst", "--url", url)
    assert (tmp_path / "ran").read_text() == "second\n"


def test_a_setting_that_differs_at_each_import_is_refused(tmp_path) -> None:
    (tmp_path / "shop.py").write_text(
        f"import os, leveret\nos.environ['LEVERET_QUEUE'] = f'q{{os.getpid()}}'\napp = leveret.App()\n{NOTE}"
    )
    assert "LEVERET_QUEUE another value" in cli("worker", "shop:app", "--burst", expect=2).stderr


def test_a_worker_runs_the_app_of_the_project_also_from_a_directory_below(tmp_path, monkeypatch) -> None:
    write_app(tmp_path)
    (tmp_path / "pyproject.toml").write_text('[tool.leveret]\napp = "shop:app"\nmax_memory_per_child = "1G"\n')
    send(None, "hello")
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    cli("worker", "--burst", "--queue", "default,mail", "--max-memory", "512Mi", LEVERET_LOG_LEVEL="INFO\r")
    assert (tmp_path / "below/ran").read_text() == "hello\n"


def test_a_worker_of_plain_functions_loads_only_what_it_needs(tmp_path, url) -> None:
    (tmp_path / "shop.py").write_text(
        "import sys, leveret\napp = leveret.App()\n@app.task\ndef note(text: str) -> None:\n"
        "    print(*sys.modules, file=open('modules', 'w'), flush=True)\n"
    )
    send(url, "hello")
    script = "import sys; from leveret.cli import main\ntry: main()\nfinally: print(*sys.modules)"
    words = [sys.executable, "-c", script, "worker", "shop:app", "--burst", "--json", "--url", url]
    done = subprocess.run(words, capture_output=True, text=True, timeout=240, check=True)
    worker, child = set(done.stdout.splitlines()[-1].split()), set((tmp_path / "modules").read_text().split())
    heavy = {"argparse", "asyncio", "ctypes", "hashlib", "random", "rich", "shutil", "ssl", "subprocess"}
    assert worker & {*heavy, "logging", "msgspec", "traceback"} == set()
    assert child & {*heavy, "click", "leveret._jobs.outcomes"} == set()
    assert sum(name.startswith("leveret.") for name in worker) <= 56
    assert sum(name.startswith("leveret.") for name in child) <= 81


def test_the_first_process_imports_the_app_alone(tmp_path, url) -> None:
    (tmp_path / "shop.py").write_text(
        "import os, sys\nprint('begins', sys.argv[-1], file=open('steps', 'a'), flush=True)\n"
        "import asyncio, leveret\napp = leveret.App()\n@app.task\nasync def note(text: str) -> None:\n"
        "    while open('steps').read().count('ends') < 3: await asyncio.sleep(0.05)\n"
        "print('ends', sys.argv[-1], file=open('steps', 'a'), flush=True)\n"
    )
    send(url, "hello")  # without a job that waits for them, the burst may end before slow processes have begun
    cli("worker", "shop:app", "--burst", "--processes", "3", "--url", url)
    steps = (tmp_path / "steps").read_text().splitlines()
    assert steps[:2] == ["begins 0", "ends 0"]
    assert sorted(steps[2:]) == ["begins 1", "begins 2", "ends 1", "ends 2"]


def test_no_other_process_imports_an_app_that_the_first_could_not(tmp_path) -> None:
    (tmp_path / "shop.py").write_text("print('begins', file=open('steps', 'a'), flush=True)\nraise OSError\n")
    said = cli("worker", "shop:app", "--processes", "3", expect=2).stderr
    assert said.count("leveret worker:") == 1
    assert (tmp_path / "steps").read_text() == "begins\n"


def test_an_app_without_tasks_is_told_to_include_them(tmp_path) -> None:
    (tmp_path / "shop.py").write_text("import leveret\napp = leveret.App()\n")
    said = cli("worker", "shop", "--burst", expect=2).stderr
    assert "shop has no tasks" in said
    assert "include=" in said


@pytest.fixture
def package(tmp_path):
    (tmp_path / "outlet").mkdir()
    for name, text in (("jobs", "queue = A()"), ("two", "a, b = A(), A()"), ("none", "")):
        (tmp_path / f"outlet/{name}.py").write_text(f"from leveret import App as A\n{text}\n")
    yield
    for name in [name for name in sys.modules if name.startswith("outlet")]:
        del sys.modules[name]


@pytest.mark.usefixtures("package")
@pytest.mark.parametrize("target", ["outlet.jobs", "outlet.jobs.queue", "outlet/jobs.py", "./outlet/jobs.py:queue"])
def test_a_module_or_its_file_names_its_app(target) -> None:
    assert is_app(target)
    assert load_app(target) is sys.modules["outlet.jobs"].queue


@pytest.mark.usefixtures("package")
@pytest.mark.parametrize(
    ("target", "said"),
    [("outlet.two", "has the apps a, b"), ("outlet.none", "has no leveret.App"), ("outlet.x", 'no module "outlet.x"')],
)
def test_a_module_without_exactly_one_app_is_refused(target, said) -> None:
    with pytest.raises(ValueError, match=said):
        load_app(target)


def test_files_of_plugins_are_no_apps(tmp_path) -> None:
    (tmp_path / "work.plugin").touch()
    assert not any(map(is_app, ["work.so", "work.cpp", "build/work", "work.plugin", "libwork.so.1"]))


def test_the_two_signals_of_timeout_leave_a_running_job_its_grace(tmp_path, url) -> None:
    (tmp_path / "shop.py").write_text(
        "import leveret\napp = leveret.App()\n@app.task\ndef note(text: str) -> str:\n    return open('held').read()\n"
    )
    os.mkfifo(tmp_path / "held")
    send(url, "hello")
    words = [sys.executable, "-m", "leveret", "worker", "shop:app", "--url", url, "--json", "--grace", "600"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as worker:
        with (tmp_path / "held").open("w"):  # the job runs until this is closed
            # The second comes when the first is handled, because the system merges signals that wait.
            worker.send_signal(signal.SIGTERM)
            while any(line.startswith("ShdPnd") and int(line.split()[1], 16) for line in status(worker.pid)):
                pass
            worker.send_signal(signal.SIGTERM)
            assert any("stopping" in line for line in worker.stderr)
        out, _ = worker.communicate(timeout=240)
    assert (worker.returncode, json.loads(out)["succeeded"]) == (0, 1)


def status(pid):
    return Path(f"/proc/{pid}/status").read_text().splitlines()


def test_commands_find_the_broker_of_the_app_that_a_worker_would_run(tmp_path) -> None:
    (tmp_path / "tasks.py").write_text(
        f"import leveret\nprint('hello')\napp = leveret.App('sqlite:///jobs.db')\n{NOTE}"
    )
    cli("send", "note", '["hello"]')
    for words in (["queues"], ["dead", "list"], ["jobs", "list"]):
        assert json.loads(cli(*words, "--json").stdout)["url"].endswith("/jobs.db")
    assert not (tmp_path / "leveret.db").exists()
    send(f"sqlite:///{tmp_path}/leveret.db", "of another program")
    said = cli("queues", "--json")
    assert json.loads(said.stdout)["url"].endswith("/jobs.db")
    assert "/leveret.db, add --url" in said.stderr
    assert "Missing --url" in cli("purge", "--queue", "default", "--yes", expect=2).stderr


def test_a_command_says_why_it_cannot_ask_the_app_for_its_broker(tmp_path) -> None:
    (tmp_path / "tasks.py").write_text("import leveret\nraise OSError('no model')\n")
    said = cli("queues", expect=2).stderr
    assert "leveret.db, not the app's broker" in said
    assert "OSError: no model" in said
