"""Celery is the judge: the same values, commands and site run on it and on leveret.celery."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.processes import LEVERET, PATIENCE, until
from support.redis_server import RedisServer

SHOP = """
import logging.config, os, time
from PACKAGE import Celery, signals
app = Celery("shop", broker=URL, backend=URL)
app.conf.beat_schedule = {"sweep-the-floor": {"task": "shop.add", "schedule": 0.5, "args": [1, 2]}}

@signals.setup_logging.connect
def own_logging(**_):
    logging.config.dictConfig({
        "version": 1,
        "formatters": {"plain": {"format": "%(levelname)s %(message)s"}},
        "handlers": {"file": {"class": "logging.FileHandler", "filename": "site.log", "formatter": "plain"}},
        "loggers": {"celery": {"handlers": ["file"], "level": "INFO", "propagate": False}},
    })

@app.task
def add(x, y): return x + y
@app.task
def crash(): os.kill(os.getpid(), 9)
@app.task(time_limit=0.2)
def hang(): time.sleep(1000)
"""


class Site:
    def __init__(self, folder, package, url):
        self.folder = folder
        self.is_celery = package == "celery"
        self.words = [*([sys.executable, "-m"] if self.is_celery else [LEVERET]), "celery", "-A", "shop"]
        (folder / "shop.py").write_text(SHOP.replace("PACKAGE", package).replace("URL", repr(url)))
        (folder / "site.log").touch()

    def run(self, words, expect=0):
        return run(*self.words, *words.split(), cwd=self.folder, expect=expect)

    def python(self, program):
        return run(sys.executable, "-c", f"from shop import *\n{program}", cwd=self.folder)

    def logs(self, pattern):
        until(lambda: re.search(f"(?m)^{pattern}", (self.folder / "site.log").read_text()), pattern)

    @contextmanager
    def running(self, words):
        with subprocess.Popen([*self.words, *words.split()], cwd=self.folder) as process:
            try:
                yield
            finally:
                process.terminate()
        assert process.returncode == 0


def run(*words, cwd=None, expect=0):
    ran = subprocess.run(words, cwd=cwd, input="", capture_output=True, text=True, timeout=4 * PATIENCE, check=False)
    assert ran.returncode == expect, (words, ran.stdout + ran.stderr)
    return ran.stdout.strip()


@pytest.fixture(
    params=[
        pytest.param("leveret.celery", marks=pytest.mark.long("starts many commands")),
        pytest.param("celery", marks=pytest.mark.nightly("shows that the expected values are Celery's")),
    ]
)
def site(request, tmp_path):
    if request.param == "celery":
        with RedisServer() as redis:
            yield Site(tmp_path, request.param, redis.url)
    else:
        yield Site(tmp_path, request.param, f"sqlite:///{tmp_path}/jobs.db")


@pytest.mark.parametrize(
    ("seed", "count"),
    [
        pytest.param("1", "80", marks=pytest.mark.long("imports Celery and Django")),
        pytest.param("2", "400", marks=pytest.mark.nightly("sends many values")),
    ],
)
def test_a_value_that_only_celery_sends_arrives_as_it_does_there(seed, count):
    run(sys.executable, "-m", "support.celery_values", seed, count, cwd=Path(__file__).parents[2])


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("status", 69),
        ("inspect ping -j -d celery@other", 69),
        ("inspect nothing", 2),
        ("--version", 0),
        ("-A missing status", 2),
        ("-A broken status", 2),
        ("worker --autoscale=many", 2),
        ("worker -n one@here --pidfile %n.pid", 73),
        ("beat --pidfile one.pid", 73),
        ("call shop.add -a {}", 2),
        ("purge", 1),
    ],
)
def test_exit_codes(site, words, code):
    (site.folder / "one.pid").write_text(f"{os.getpid()}\n")
    (site.folder / "broken.py").write_text("{}['SECRET_KEY']")
    site.run(words, expect=code)


def test_status_exits_with_69_if_the_broker_refuses_connections(site):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        scheme = "redis" if site.is_celery else "postgresql"
        site.run(f"-b {scheme}://127.0.0.1:{closed.getsockname()[1]}/0 status", expect=69)


def test_a_purge_counts_its_jobs_and_leaves_other_queues(site):
    site.python("for queue in 'celery celery mail mail mail video'.split(): add.apply_async((1, 2), queue=queue)")
    assert site.run("purge -f -Q mail,video -X video") == "Purged 3 messages from 1 known task queue."
    assert site.python("print(app.control.purge(), app.control.discard_all())") == "2 0"
    (site.folder / "config.py").write_text("task_default_queue = 'video'")
    assert site.run("--config config purge -f") == "Purged 1 message from 1 known task queue."


def test_a_worker_takes_celerys_options_and_answers_commands(site):
    left = site.python("print([add.apply_async((1, 2), queue=queue).id for queue in ('celery', 'mail')])")
    with site.running("worker --autoscale 1,2 --purge -Q celery,mail -X mail -S state --without-mingle"):
        site.python("while not app.control.ping(): time.sleep(0.05)")
        assert site.run("result " + site.run('call shop.add -a [2] -k {"y":3}')) == "5"
        site.run("result " + site.run("call shop.add -a [2,null]"), expect=1)
        assert site.run("inspect ping -t 5").split()[2:] == ["OK", "pong", "1", "node", "online."]
        site.python(f"""
assert not any(app.AsyncResult(each).successful() for each in {left})
[stats] = app.control.inspect(timeout=60, limit=1).stats().values()
assert stats.get("autoscaler", {{}}).get("max", stats["pool"]["max-concurrency"]) == 2
""")
    assert "Purged 1 message" in site.run("purge -f -Q celery,mail")


def test_the_logger_celery_hears_of_beats_sends_and_of_each_job_that_goes_wrong(site):
    with site.running("worker -c 1 -l error --without-mingle"):
        site.python("app.send_task('audit.record'), add.delay(1, None), hang.delay(), crash.delay()")
        for text in ("audit.record", "shop.add.* raised unexpected: TypeError", "limit", "SIGKILL"):
            site.logs(f"ERROR .*{text}")
    with site.running("beat"):
        site.logs("INFO .*sweep-the-floor")


@pytest.mark.long("imports Celery")
def test_each_command_option_and_setting_is_as_in_celery_or_has_words_of_its_own():
    program = """
from celery import Celery as Judge
from celery.app.defaults import DEFAULTS
from celery.bin.celery import celery
from leveret.celery import Celery, _command, _settings

def words(command):
    options = {word for each in command.params for word in each.opts if word[0] == "-"}
    return options | {*getattr(command, "commands", ())}

ours = _command.command
for own, other in [(ours, celery), *((each, celery.commands.get(name, each)) for name, each in ours.commands.items())]:
    assert not (lacking := words(other) - words(own) - _command._REMEDIES.keys()), lacking

for name in _settings._FOLLOWED:
    for key, namespace in ((name, None), (_settings._OLD_NAMES[name], None), (f"SHOP_{name.upper()}", "SHOP")):
        there = Judge(config_source={key: 7}, namespace=namespace).conf
        is_known = name.startswith("leveret_") or (name in DEFAULTS and there[name] == 7)
        warnings = Celery(config_source={key: 7}, namespace=namespace).conf.warnings()
        assert [key in each for each in warnings] == ([] if is_known else [True]), (key, warnings)
"""
    run(sys.executable, "-c", program)
