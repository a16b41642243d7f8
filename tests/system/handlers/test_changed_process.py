"""What a handler does to its directory, its environment and its streams does not change where other jobs go."""

import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import leveret
import psycopg
import pytest
from support.processes import LEVERET, PATIENCE

pytestmark = pytest.mark.more

TASKS = """
import contextlib, dataclasses, io, logging, os, subprocess, sys, leveret
HERE = os.path.dirname(os.path.abspath(__file__))
URL = os.environ.get("SITE_URL")
app = leveret.App(URL)

@app.task(max_retries=0)
def note(text: str) -> None:
    logging.getLogger("shop").warning("noting %s", text)
    with open(f"{HERE}/notes", "a") as file:
        print(text, file=file)

def part() -> None:
    note.send("pool")

def in_pool(method: str) -> None:
    import multiprocessing
    with multiprocessing.get_context(method).Pool(1) as pool:
        pool.apply(part)

def in_executor(method: str, *call) -> None:
    import concurrent.futures, multiprocessing
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        pool.submit(*call).result()

@app.task(max_retries=0)
def disturb(code: str) -> None:
    exec(code, globals())
    leveret.current_job().step("once", note, "step")
    note.send("sent")
    with leveret.App(URL) as late:
        late.send_task(note.name, ["late"], queue="default")
"""
WORKER = [LEVERET, "worker", "tasks:app", "--burst", "--threads", "1"]
INSIDE = [sys.executable, "-c", "from tasks import app; app.worker().run_until_idle()"]
AWAY = "os.chdir('checkout')"
NOWHERE = "os.mkdir('gone'); os.chdir('gone'); os.rmdir('../gone'); os.environ.clear()"
RELATIVE = "sqlite:///jobs.db"
NOTES = ["late", "sent", "step"]


@pytest.fixture(autouse=True)
def site(tmp_path, monkeypatch):
    folder = tmp_path / "50% of a site?"
    (folder / "checkout").mkdir(parents=True)
    (folder / "checkout/pyproject.toml").write_text("[tool.leveret]\nof_another_version = 1")
    (folder / "tasks.py").write_text(TASKS)
    monkeypatch.chdir(folder)
    monkeypatch.delenv("LEVERET_URL", raising=False)


def run(command, **variables):
    ran = subprocess.run(
        command, env={**os.environ, **variables}, capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stderr


def check(code, worker=WORKER, more=(), **variables):
    """Run a job that executes `code`, check that its step and the jobs that it sends run, and return the log."""
    run([sys.executable, "-c", f"import tasks; tasks.disturb.send({code!r})"], **variables)
    Path("notes").touch()
    log = run(worker, **variables)
    assert sorted(Path("notes").read_text().split()) == sorted([*NOTES, *more]), log
    assert not list(Path("checkout").glob("*.db"))
    return log


@pytest.mark.parametrize("worker", [WORKER, INSIDE], ids=["command", "inside"])
@pytest.mark.parametrize(
    ("code", "variables"),
    [
        (AWAY, {"SITE_URL": RELATIVE}),
        (NOWHERE, {}),
        ("os.environ.update(LEVERET_URL='sqlite:///other.db', LEVERET_LINGER='no')", {"LEVERET_URL": RELATIVE}),
    ],
    ids=["directory", "nothing is left", "variables"],
)
def test_jobs_go_to_the_workers_file(worker, code, variables):
    check(code, worker, **variables)


@pytest.mark.nightly("starts many processes")
def test_processes_that_start_later_use_the_workers_file():
    check(AWAY, [*WORKER, "--preload", "--max-jobs-per-child", "1", "--url", RELATIVE], SITE_URL=RELATIVE)


def test_a_second_worker_of_a_program_uses_the_file_of_the_first():
    again = "; from tasks import note; note.send('again'); app.worker().run_until_idle()"
    Path("checkout/pyproject.toml").unlink()
    check(AWAY, [*INSIDE[:2], INSIDE[2] + again], ["again"], SITE_URL=RELATIVE)


def test_a_program_may_itself_go_elsewhere_beside_its_worker():
    Path("checkout/pyproject.toml").unlink()
    run([*INSIDE[:2], f"from tasks import *; app.worker().start(); {AWAY}; leveret.App({RELATIVE!r}).client()"])
    assert Path("checkout/jobs.db").exists()


@pytest.mark.nightly("starts many processes")
def test_a_program_that_a_job_starts_elsewhere_gets_the_workers_url():
    program = "import leveret; leveret.App().send_task('note', ['program'], queue='default')"
    code = f"os.mkdir('empty'); subprocess.run([sys.executable, '-c', {program!r}], cwd='empty', check=True)"
    check(code, more=["program"], SITE_URL=RELATIVE)


@pytest.mark.parametrize("worker", [WORKER, INSIDE], ids=["command", "inside"])
def test_a_pool_that_a_job_starts_elsewhere_uses_the_workers_file_and_keys(worker):
    Path("keys").write_text("first:" + "0123456789abcdef" * 4)
    code = f"import multiprocessing; {AWAY}; os.environ.clear(); in_pool('spawn'); in_executor('forkserver', part)"
    check(code, worker, ["pool"] * 2, LEVERET_URL=RELATIVE, LEVERET_SIGNING_KEYS="@keys")


@pytest.mark.nightly("starts many processes")
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_the_pool_of_a_pool_uses_the_workers_file(method):
    preload = "import multiprocessing; multiprocessing.set_forkserver_preload(['leveret.app'])"
    check(f"{preload}; {AWAY}; in_executor({method!r}, in_pool, 'spawn')", INSIDE, ["pool"], SITE_URL=RELATIVE)


def test_a_pool_sends_to_the_url_that_has_replaced_that_of_the_app():
    run([sys.executable, "-c", "import tasks; tasks.disturb.send('in_pool(\"spawn\")')"], SITE_URL=RELATIVE)
    run([*WORKER, "--url", RELATIVE], SITE_URL="sqlite:///other.db")
    assert "pool" in Path("notes").read_text().split()


def test_a_fork_server_keeps_no_directory_for_the_programs_own_pools():
    program = f"""
import multiprocessing, pickle, threading
from tasks import *
before = list(sys.path)
with app.worker():
    disturb.send("{AWAY}; in_pool('forkserver')").result({PATIENCE})
    disturb.send("import pickle; assert b'secret' not in pickle.dumps(sys.path)").result({PATIENCE})
    os.mkdir("../beside"); os.chdir("../beside"); in_pool("forkserver")
assert sys.path == before
os.mkdir("../later"); os.chdir("../later")
later = threading.Thread(target=in_pool, args=["forkserver"]); later.start(); later.join()
"""
    Path("checkout/pyproject.toml").unlink()
    run([sys.executable, "-c", program], SITE_URL=RELATIVE, PGPASSWORD="secret")
    assert sorted(each.parent.name for each in Path().glob("*/jobs.db")) == ["beside", "later"]


def test_the_pool_of_another_program_uses_that_programs_directory():
    program = "import sys; sys.path.append('..'); import tasks; tasks.in_pool('spawn')"
    code = f"os.mkdir('own'); subprocess.run([sys.executable, '-c', {program!r}], cwd='own', check=True)"
    check(code, SITE_URL=RELATIVE)
    assert Path("own/jobs.db").exists()


def test_jobs_are_signed_with_the_workers_keys():
    Path("keys").write_text("first:" + "0123456789abcdef" * 4)
    check(NOWHERE, SITE_URL=f"sqlite:///{Path.cwd().parent}/jobs.db", LEVERET_SIGNING_KEYS="@keys")


@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize("worker", [WORKER, INSIDE], ids=["command", "inside"])
def test_a_login_uses_the_workers_variables_and_password_file(postgres, worker):
    url = urlsplit(postgres.new_url())
    Path("passwords").write_text(f"*:*:*:*:{url.password}")
    Path("passwords").chmod(0o600)
    code = f"{NOWHERE}; os.environ.update(PGDATABASE='reports', PGOPTIONS='-c default_transaction_read_only=on')"
    login = {"PGUSER": url.username, "PGDATABASE": url.path[1:], "PGPASSFILE": "passwords"}
    check(code, worker, SITE_URL=f"postgresql://{url.hostname}:{url.port}?{url.query}", **login)


@pytest.mark.each_broker_in_ci
def test_a_lost_connection_returns_to_the_database_of_its_first_login(postgres, monkeypatch):
    url = urlsplit(postgres.new_url())
    monkeypatch.setenv("PGDATABASE", url.path[1:])
    with leveret.App(f"postgresql://{url.netloc}?{url.query}&application_name=returning") as app:
        task = app.task(name="add")(lambda: 5)
        with app.worker(), psycopg.connect(url._replace(query="").geturl()) as admin:
            monkeypatch.setenv("PGDATABASE", "reports")
            end = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'returning'"
            assert admin.execute(end).fetchall()
            assert task.send().result(PATIENCE) == 5


@pytest.mark.nightly("starts many processes")
def test_steps_go_to_the_workers_store(node):
    check(AWAY, SITE_URL=f"{node.add_vhost('changed-process')}?results=sqlite:///store.db")


@pytest.mark.nightly("starts many processes")
def test_a_celery_app_keeps_the_broker_of_its_variable_and_its_log():
    Path("site_of_celery.py").write_text(f"""
import logging, os, sys
from leveret.celery import Celery
app = Celery("shop")
@app.task
def note(): logging.getLogger("shop").warning("the sent job runs")
@app.task
def disturb(): {NOWHERE}; sys.__stderr__.close(); note.delay()
""")
    run([*INSIDE[:2], "import site_of_celery; site_of_celery.disturb.delay()"], CELERY_BROKER_URL=RELATIVE)
    command = [LEVERET, "celery", "-A", "site_of_celery", "worker", "-c", "1"]
    variables = {**os.environ, "CELERY_BROKER_URL": RELATIVE}
    with subprocess.Popen(command, env=variables, stderr=subprocess.PIPE, text=True) as worker:
        try:
            line = next(line for line in worker.stderr if "the sent job runs" in line or "dead" in line)
        finally:
            worker.terminate()
            worker.communicate()
    assert "the sent job runs" in line


@pytest.mark.parametrize(
    "code",
    [
        "sys.stdout.close(); sys.stderr.close()",
        "sys.stdout = sys.stderr = io.StringIO(); logging.getLogger().addHandler(logging.StreamHandler())",
        (
            "sys.stdout = dataclasses.make_dataclass('Tee', ['write', 'flush'])(len, list); "
            "logging.getLogger().addHandler(logging.FileHandler('log'))"
        ),
    ],
    ids=["closed", "captured", "replaced"],
)
def test_other_jobs_still_log(code):
    assert check(code).count("noting sent") == 1
