"""What real workers do and say when something is wrong with their schedules, or with what the broker has stored."""

import json
import subprocess
import time
from contextlib import contextmanager

import pika
import pytest
from support.processes import LEVERET, PATIENCE, leveret, until

pytestmark = pytest.mark.long("starts workers")

APP = """
import leveret
from leveret import cron, every

def write(text):
    with open("ran", "a") as file:
        file.write(text + "\\n")

app = leveret.App({settings})

@app.task(queue="{queue}", schedule=every(seconds=0.5))
def beat(text: str = "{queue}") -> None:
    write(text)
"""
TABLE = """
import logging.config
logging.config.dictConfig({"version": 1})

def rows():
    yield "good", every(seconds=0.5), beat.args("row")
    yield "bad", cron("0 0 31 2 *"), beat.args()
"""


@contextmanager
def worker(folder, url, *words):
    with (folder / "log").open("ab") as log:
        words = [LEVERET, "worker", "tasks:app", "--url", url, "--threads", "2", "--quiet", *words]
        process = subprocess.Popen(words, cwd=folder, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(PATIENCE)


def write_app(folder, queue="jobs", settings="", more="", after=""):
    folder.mkdir(exist_ok=True)
    (folder / "tasks.py").write_text(more + APP.format(queue=queue, settings=settings) + after)
    return folder


def ran(folder):
    return (folder / "ran").read_text().split() if (folder / "ran").exists() else []


def listed(url):
    return json.loads(leveret("schedules", "list", "--json", "--url", url).stdout)


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path}/queue.db"


def test_a_burst_says_that_it_sends_no_schedules(tmp_path, url):
    words = ["worker", "tasks:app", "--url", url, "--burst"]
    assert "sends no jobs of schedules" in leveret(*words, cwd=write_app(tmp_path)).stderr
    assert "schedules" not in leveret(*words, "--no-schedules", cwd=tmp_path).stderr


def test_a_bad_row_is_in_the_log_the_list_and_the_doctors_checks(tmp_path, url):
    with worker(write_app(tmp_path, settings="schedules=rows", more=TABLE), url):
        until(lambda: "row" in ran(tmp_path), "the row before the bad one runs")
    assert (tmp_path / "log").read_text().count("there is no such day") == 1
    (trouble,) = listed(url)["troubles"]
    assert '"0 0 31 2 *": there is no such day' in trouble
    assert trouble in leveret("schedules", "list", "--url", url).stdout
    checks = json.loads(leveret("doctor", "--json", "--url", url).stdout)["checks"]
    assert {"check": "schedules", "status": "warning", "detail": trouble} in checks


def own_task(name):
    return f'@app.task(queue="{name}")\ndef work_of_{name}() -> None: ...\n'


def test_a_second_application_in_a_module_of_the_same_name_runs_once_it_has_a_name(tmp_path, url):
    shop, blog = (write_app(tmp_path / name, name, after=own_task(name)) for name in ("shop", "blog"))
    with worker(shop, url):
        until(lambda: ran(shop), "the first application runs")
        with worker(blog, url) as refused:
            assert refused.wait(PATIENCE) == 2
        assert "give this one a name: App(name=...)" in (blog / "log").read_text()
        with worker(write_app(blog, "blog", 'name="blog"', after=own_task("blog")), url):
            until(lambda: ran(blog), "the second application runs")
            before = len(ran(shop))
            until(lambda: len(ran(shop)) > before + 1, "the first one goes on")


def test_a_new_version_in_another_directory_may_have_other_queues(tmp_path, url):
    old, new = (write_app(tmp_path / name, name) for name in ("old", "new"))
    with worker(old, url):
        until(lambda: ran(old), "the old version runs")
        with worker(new, url) as process:
            until(lambda: ran(new) and "App(name=...)" in (new / "log").read_text(), "the new version runs, and warns")
            assert process.poll() is None


def test_schedules_go_on_after_rabbitmq_has_lost_its_streams(tmp_path, node):
    url = node.add_vhost(f"emptied-{time.time_ns()}")
    with worker(write_app(tmp_path), url):
        until(lambda: ran(tmp_path), "the schedule runs")
        leveret("schedules", "add", "added", "0.5s", "beat", '["added"]', "--queue", "jobs", "--url", url)
        until(lambda: "added" in ran(tmp_path), "the added schedule runs")
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            for stream in ("facts", "leaders", "control", "workers"):
                connection.channel().queue_delete(f"leveret.{stream}")
        until(lambda: "storing them again" in (tmp_path / "log").read_text(), "the worker notices")
        (tmp_path / "ran").unlink()
        until(lambda: min(map(ran(tmp_path).count, ("jobs", "added"))) > 1, "both schedules go on")


@pytest.mark.nightly("waits for reports; tests/python/schedules/test_workers.py has a smaller twin")
def test_no_job_starts_beside_the_last_one_after_a_takeover_on_rabbitmq_without_a_store(tmp_path, node):
    url = node.add_vhost(f"takeover-{time.time_ns()}")
    write_app(tmp_path, more="import os, time\n")
    with (tmp_path / "tasks.py").open("a") as file:
        file.write('    while not os.path.exists("finish"):\n        time.sleep(0.05)\n')

    def left_out():
        return listed(url)["schedules"][0]["left_out"].get("running", 0)

    with worker(tmp_path, url, "--queue", "other") as first:
        until(lambda: "keeps the schedules" in (tmp_path / "log").read_text(), "the first worker leads")
        with worker(tmp_path, url):
            try:
                until(lambda: ran(tmp_path), "the job runs")
                first.terminate()
                first.wait(PATIENCE)
                before = left_out()
                until(lambda: left_out() > before + 1, "the next leader leaves ticks out")
                assert len(ran(tmp_path)) == 1
            finally:
                (tmp_path / "finish").touch()
            until(lambda: len(ran(tmp_path)) > 1, "the schedule goes on")
