"""Programs and data of earlier releases go on working: tests/released has a folder for each, named by its commit."""

import gzip
import json
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import time
import urllib.request
import uuid
from contextlib import closing

import leveret as package
import leveret.dashboard
import pika
import pytest
from leveret import _core
from released import api, recording
from support import processes
from support.paths import ROOT
from support.processes import LEVERET, PATIENCE, until
from support.rabbitmq_node import free_port

pytestmark = pytest.mark.more

RELEASED = ROOT / "tests/released"
RELEASES = sorted(folder.name for folder in RELEASED.iterdir() if (folder / "api.json").exists())
FIRST = "e3af0a2"
"""The first release has no recording of RabbitMQ, and fewer C++ tasks."""
CENTURY_MS = 36500 * 86_400_000
FACTS = "leveret.facts"

every_release = pytest.mark.parametrize("release", RELEASES)
later_releases = pytest.mark.parametrize("release", [name for name in RELEASES if name != FIRST])
plugin_and_program = pytest.mark.parametrize("how", ["plugin", "program"])


def releases_with(file):
    return pytest.mark.parametrize("release", [name for name in RELEASES if (RELEASED / name / file).exists()])


def copy_sqlite(kept, to):
    """Copy a file, in which nothing expires: a result is kept for only a day, and a chosen id for 30."""
    shutil.copy(kept, to)
    with closing(sqlite3.connect(to)) as db, db:
        for (table,) in db.execute(
            "SELECT name FROM sqlite_master WHERE name IN ('once', 'result', 'gate')"
        ).fetchall():
            db.execute(f"UPDATE {table} SET expires = expires + ? WHERE expires BETWEEN 1 AND 1e15", [CENTURY_MS])  # noqa: S608


def restore_with_store(folder, vhost, store):
    """Return the URL of a recording and its store. If the recorded virtual host owned that, `vhost` now does."""
    lines = recording.load(folder)
    for line in lines:
        if line.get("properties", {}).get("type") == "leveret.dead":
            # These jobs must be young, because the workers of a Celery app delete dead jobs after 30 days.
            line["body"] = [re.sub(r'"died":\d+', f'"died":{time.time_ns() // 1_000_000}', *line["body"])]
    recording.restore(lines, vhost)
    copy_sqlite(folder / "store.sqlite", store)
    with closing(sqlite3.connect(store)) as db, db:
        owner = f"virtual host {vhost.rpartition('/')[2]}"
        db.execute("UPDATE once SET value = ? WHERE CAST(key AS TEXT) = 'owner of the store'", [owner])
    return f"{vhost}?results=sqlite:///{store}"


def run_program(folder, url, *words):
    """Run the read.py of a release."""
    path = f"{LEVERET.parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "RELEASED_URL": url}
    command = [sys.executable, "read.py", *words]
    read = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert read.returncode == 0, read.stderr


@pytest.fixture(scope="module")
def cpp_worker(tmp_path_factory):
    """A function that returns the command of a worker for a release's C++ source, compiled once with its headers."""
    folder = tmp_path_factory.mktemp("released")

    def command(release, how):
        compiled, built = folder / f"{release}.o", folder / f"{release}-{how}"
        if not compiled.exists():
            source = ["-I", RELEASED / release / "include", RELEASED / release / "plugin.cpp"]
            flags = ["-std=c++17", "-fPIC", "-fvisibility=hidden", "-c"]
            subprocess.run(["g++", *flags, *source, "-o", compiled], check=True)
        if how == "plugin":
            subprocess.run(["g++", compiled, "-shared", "-o", f"{built}.so"], check=True)
            return [LEVERET, "worker", f"{built}.so"]
        libraries = shlex.split(processes.leveret("config", "--libs").stdout)
        subprocess.run(["g++", compiled, "-o", built, *libraries], check=True)
        return [built, how] if how == "embedded" else [built]

    return command


def run_burst(worker, url):
    command = [*worker, "--url", url, "--burst", "--threads", "2"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert ran.returncode == 0, ran.stderr


@pytest.fixture
def vhost(node):
    """The URL of an empty virtual host."""
    name = f"released-{uuid.uuid4().hex[:12]}"
    return node.add_vhost(name)


def test_the_releases_are_kept() -> None:
    assert {"e3af0a2", "9ff0434", "eaf83f5", "12d7042", "2fe2a03", "edc07ad", "12d62ddb"} <= set(RELEASES)


@every_release
def test_names_parameters_commands_and_options_are_there(release) -> None:
    offered = {**api.of_python(), **api.of_commands()}
    known = json.loads((RELEASED / release / "api.json").read_text())
    missing = [name for name in known if name not in offered]
    known.pop("leveret.celery.signals.NamedTuple", None)  # an import of Python's own, whose parameters Python changes
    changed = {name: api.broken(was, offered[name]) for name, was in known.items() if name in offered}
    assert (missing, {name: why for name, why in changed.items() if why}) == ([], {})


def test_a_call_that_was_right_and_is_not_is_noticed() -> None:
    def old(first: int, second: int = 2) -> None: ...
    def renamed(first: int, other: int = 2) -> None: ...
    def swapped(second: int = 2, first: int = 1) -> None: ...
    def required(first: int, second: int) -> None: ...
    def longer(first: int, second: int = 2, *, third: int) -> None: ...
    def wider(first: int, second: int = 2, *, third: int = 3) -> None: ...

    was = api.parameters(old)
    assert api.broken(was, was) is None
    assert api.broken(was, api.parameters(wider)) is None
    for now in (renamed, swapped, required, longer):
        assert api.broken(was, api.parameters(now)), now


@every_release
def test_stored_jobs_run_and_records_are_read(release, tmp_path) -> None:
    for name in ("tasks.py", "read.py", "jobs.json"):
        shutil.copy(RELEASED / release / name, tmp_path)
    for file in (RELEASED / release).glob("*.sqlite"):
        copy_sqlite(file, tmp_path / f"{file.stem}.db")
    words = ["jobs.json"] if release == FIRST else ["jobs.db", "jobs.json"]
    run_program(tmp_path, f"sqlite:///{tmp_path}/jobs.db", *words)


@releases_with("jobs.sql.gz")
def test_the_parked_jobs_of_a_postgresql_dump_finish(release, postgres) -> None:
    database = f"released_{release}"
    url = postgres.add_database(database)
    dump = gzip.decompress((RELEASED / release / "jobs.sql.gz").read_bytes()).decode()
    if "lz4" not in postgres.sql("SELECT enumvals FROM pg_settings WHERE name = 'default_toast_compression'"):
        dump = dump.replace("SET COMPRESSION lz4", "SET COMPRESSION DEFAULT")
    postgres.sql(dump, role="app", database=database)
    for table in ("once", "result", "gate"):
        later = f"UPDATE leveret.{table} SET expires = expires + {CENTURY_MS} WHERE expires BETWEEN 1 AND 1e15"  # noqa: S608
        postgres.sql(later, database=database)
    parked = "SELECT count(*) FROM leveret.jobs WHERE state = 'parked'"
    assert int(postgres.sql(parked, database=database)) >= 2
    run_program(RELEASED / release, url, url, "jobs-postgresql.json")
    assert postgres.sql(parked, database=database) == "0"


@releases_with("rabbitmq-store")
def test_jobs_that_were_parked_in_the_store_of_rabbitmq_finish(release, vhost, tmp_path) -> None:
    folder = RELEASED / release / "rabbitmq-store"
    url = restore_with_store(folder, vhost, tmp_path / "store.db")
    run_program(RELEASED / release, url, url, folder / "jobs.json")


@releases_with("rabbitmq-store/read.py")
@pytest.mark.long("waits for a delay, and passes through dead queues")
def test_scheduled_and_dead_jobs_stay_reachable_when_the_store_takes_over(release, vhost, tmp_path) -> None:
    folder = RELEASED / release / "rabbitmq-store"
    url = restore_with_store(folder, vhost, tmp_path / "store.db")
    assert _core.other_owner(url) == ("" if release == "12d7042" else None)
    processes.leveret("setup", url, "--yes", "--management", f"http://127.0.0.1:{free_port()}")
    run_program(folder, url)
    with closing(sqlite3.connect(tmp_path / "store.db")) as store:
        assert store.execute("SELECT count(*) FROM dead").fetchone() == (2,)


@releases_with("history.sqlite")
@pytest.mark.parametrize("span", ["hour", "day", "week"])
def test_the_dashboard_shows_the_stored_history(release, span, tmp_path, monkeypatch) -> None:
    history = shutil.copy(RELEASED / release / "history.sqlite", tmp_path / "history.db")
    with closing(sqlite3.connect(history)) as db:
        first, last = db.execute("SELECT min(time), max(time) FROM look WHERE width = 1").fetchone()
    monkeypatch.setattr(time, "time_ns", lambda: (last + 60_000) * 1_000_000)  # old sums are not shown, and deleted
    with (
        package.App(f"sqlite:///{tmp_path}/empty.db") as app,
        leveret.dashboard.serve(app, port=0, history=history) as page,
        urllib.request.urlopen(f"{page.address}data/overview?span={span}") as answer,  # noqa: S310 - our own server
    ):
        shown = json.load(answer)
    tasks = {each["task"]: (each["succeeded"], each["dead"]) for each in shown["tasks"]}
    assert tasks == {"tasks.whose": (1, 0), "tasks.fail": (0, 1)}
    assert all(each["run"]["p50"] > 0 for each in shown["tasks"])
    assert [(each["queue"], each["p50"] > 0) for each in shown["waits"]] == [("default", True)]
    dead = json.loads((RELEASED / release / "jobs.json").read_text())["dead"]
    assert [(each["error"], each["job"]) for each in shown["failures"]] == [("ValueError: kept on record ü", dead)]
    assert shown["since"] == first


@later_releases
def test_what_was_left_in_rabbitmq_is_found(release, vhost) -> None:
    folder = RELEASED / release / "rabbitmq"
    recording.restore(recording.load(folder), vhost)
    run_program(folder, vhost)


@later_releases
def test_pauses_and_schedules_are_found_after_their_stream_has_lost_its_start(release, vhost) -> None:
    folder = RELEASED / release / "rabbitmq"
    lines = [line for line in recording.load(folder) if FACTS in line["fields"].values()]
    lines[0]["fields"]["arguments"]["x-max-length-bytes"] = 2_000_000  # enough for the snapshot
    recording.restore(lines, vhost)
    with pika.BlockingConnection(pika.URLParameters(vhost)) as connection:
        until(lambda: recording.read_stream(connection, FACTS)[0].headers["x-stream-offset"] > 0, "the start is lost")
    run_program(folder, vhost, "facts")


@every_release
@plugin_and_program
@pytest.mark.long("compiles programs and plugins")
def test_cpp_that_was_built_with_the_headers_runs(release, how, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        area = app.send_task("area", [{"x": 6, "y": 7}])
        shrink = app.send_task("shrink", ["a.png"], {"width": 20})
        refused = app.send_task("shrink", [""])
        infer = app.send_task("infer", [[1.5, 2.5]])
        run_burst(cpp_worker(release, how), url)
        assert (area.result(timeout=PATIENCE), infer.result(timeout=PATIENCE)) == (42, 2)
        assert shrink.result(timeout=PATIENCE) == "a.png 20"
        with pytest.raises(package.JobDead, match="no path"):
            refused.result(timeout=PATIENCE)


@later_releases
@plugin_and_program
def test_cpp_has_headers_retries_and_the_results_of_its_own_jobs(release, how, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        tenth = app.send_task("tenth", [1])
        later = app.send_task("later", ["2026-12-26T08:00:00Z", "PT90S"])
        counted = app.send_task("count_up", [0])
        missing = app.send_task("open_image", ["b.png"])
        produced = app.send_task("produce", [url])
        run_burst(cpp_worker(release, how), url)
        assert [job.result(timeout=PATIENCE) for job in (tenth, later, counted)] == [0.1, "2026-12-26T08:01:30Z", 3]
        with pytest.raises(package.JobDead, match="cannot open b") as dead:
            missing.result(timeout=PATIENCE)
        assert all(part in dead.value.error for part in ("no_such_image", "the disk is empty", "open_image"))
        assert produced.result(timeout=PATIENCE) == {
            "result": "ann, last attempt",
            "state": "order-17 succeeded",
            "found": "ann, last attempt",
            "many": "456",
            "waiting": "scheduled",
            "cancelled": "cancelled",
            "dead": "rejected 1 cannot open a.png",
            "fake": "bob",
        }


@later_releases
def test_the_hard_limit_of_a_cpp_task_is_enforced(release, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        hung = app.send_task("hang")
        run_burst(cpp_worker(release, "plugin"), url)  # a program ignores hard limits
        with pytest.raises(package.JobDead) as dead:
            hung.result(timeout=PATIENCE)
        assert dead.value.reason == "time_limit"


@releases_with("include/leveret/limit.hpp")
@plugin_and_program
def test_cpp_has_limits_and_tells_a_parked_job(release, how, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        order = app.task(name="order")(lambda: package.current_job().receive("approval")).send()
        app.worker(queues=["default"]).run_until_idle(timeout=PATIENCE)
        approved = app.send_task("approve", [url, order.id])
        limited = [app.send_task("one_at_a_time", ["ann"]) for _ in range(6)]
        run_burst(cpp_worker(release, how), url)
        app.worker(queues=["default"]).run_until_idle(timeout=PATIENCE)
        assert (approved.result(timeout=PATIENCE), order.result(timeout=PATIENCE)) == ("parked", [1, 2])
        assert [job.result(timeout=PATIENCE) for job in limited] == [1] * 6


@releases_with("include/leveret/batch.hpp")
@plugin_and_program
def test_cpp_has_batch_tasks_and_costs(release, how, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        jobs = [app.send_task("size", [{"x": x, "y": 1, "label": "a"}]) for x in (1, -1)]
        jobs += [app.send_task("spend", [tokens]) for tokens in (7, 101)]
        run_burst(cpp_worker(release, how), url)
        assert [ended.result or ended.state for ended in app.results(jobs, PATIENCE)] == [2, "dead", 7, "dead"]


@releases_with("include/leveret/lifespan.hpp")
@pytest.mark.parametrize("how", ["plugin", "program", "embedded"])
def test_cpp_has_lifespans_and_sends_in_strict_order(release, how, cpp_worker, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with package.App(url) as app:
        lifespans, sent = app.send_task("lifespans"), app.send_task("send_entries", [url])
        run_burst(cpp_worker(release, how), url)
        assert lifespans.result(timeout=PATIENCE) == 1
        assert [app.job(each).result(timeout=PATIENCE) for each in sent.result(timeout=PATIENCE)] == [0, 1, 2]
