"""`leveret celery` with real processes."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager

import pika
import pytest
from leveret import App, PublishUnknown
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery
from leveret.celery.exceptions import OperationalError
from support.django_site import Site
from support.processes import LEVERET, PATIENCE, Worker, leveret, until
from support.proxy import ProxyProcess
from support.redis_server import RedisServer

SHOP = """
import os, time
from leveret.celery import Celery, Task, signals
from leveret.celery.exceptions import *
from leveret.celery.utils.log import get_task_logger

app = Celery("shop", broker=URL, backend=BACKEND)
app.conf.beat_schedule = {"often": {"task": "shop.note", "schedule": 0.5, "args": ["beat"]}}

def write(*words):
    with open("notes", "a") as file:
        print(*words, file=file)

def notes():
    return open("notes").read().splitlines() if os.path.exists("notes") else []

def until(true):
    while not true():
        time.sleep(0.01)

class Told(Task):
    def on_failure(self, exc, *_):
        write("on_failure", type(exc).__name__)

for name in ("worker_process_init", "worker_process_shutdown", "after_setup_logger", "after_setup_task_logger"):
    getattr(signals, name).connect(lambda signal, **_: write(signal.name), weak=False)

@signals.task_failure.connect
def failed(exception, **_):
    write("task_failure", type(exception).__name__)

@signals.task_revoked.connect
def revoked(terminated, **_):
    write("task_revoked", terminated)

@app.task(bind=True)
def note(self, text):
    get_task_logger(__name__).warning("noting %s", text)
    write(text)
    return self.request.hostname

@app.task(bind=True)
def again(self):
    self.retry(countdown=1000)

@app.task(bind=True)
def half(self, text):
    self.update_state(state="BEGUN")
    until(lambda: "begun " + text in notes())
    self.update_state(state="HALF", meta=("x" * 200_000,))
    until(lambda: text in notes())

def sees_half(result, text):
    until(lambda: result.state == "BEGUN")
    write("begun", text)
    until(lambda: result.state == "HALF")
    assert result.info == ("x" * 200_000,)
    write(text)
    result.get()

@app.task(bind=True)
def becomes(self, signature):
    write("replaced")
    return self.replace(signature)

@app.task(queue="mail")
def mail(): pass

def crash(text):
    write(text)
    os._exit(1)

early, late = app.task(name="early", base=Told)(crash), app.task(name="late", acks_late=True)(crash)

@app.task(base=Told, track_started=True, acks_late=True)
def wait(text, seconds=1000):
    write(text)
    try:
        time.sleep(seconds)
    except SoftTimeLimitExceeded:
        return "soft"
    except Exception:
        return "caught"
    return "slept"

@app.task
def wait_for(text):
    write("waiting")
    until(lambda: text in notes())
    write("finished")
"""


class Shop:
    def __init__(self, folder, url=None, backend=None):
        self.folder = folder
        if url:
            (folder / "shop.py").write_text(f"URL, BACKEND = {url!r}, {backend or url!r}\n{SHOP}")

    def text(self, name):
        file = self.folder / name
        return file.read_text() if file.exists() else ""

    def run(self, program):
        words = [sys.executable, "-c", f"from shop import *\n{program}"]
        ran = subprocess.run(words, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert ran.returncode == 0, ran.stderr + self.text("log")

    @contextmanager
    def command(self, words):
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen([LEVERET, "celery", "-A", "shop", *words.split()], cwd=self.folder, stderr=log)
        try:
            yield process
            if not self.text("log").count("stopping"):
                process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE) == 0, self.text("log")
        finally:
            process.kill()
            process.wait()


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path, f"sqlite:///{tmp_path}/jobs.db")


@pytest.mark.long("starts a worker's process six times")
def test_crashes_limits_and_revocations_end_jobs_as_in_celery(shop):
    with shop.command("worker -c 1 -l info"):
        shop.run("""
assert type(early.delay("early").get(propagate=False)) is WorkerLostError
assert type(late.delay("late").get(propagate=False)) is WorkerLostError
assert wait.apply_async(["soft"], soft_time_limit=0.1).get() == "soft"
assert type(wait.apply_async(["hard"], time_limit=1).get(propagate=False)) is TimeLimitExceeded
result = wait.delay("ended")
until(lambda: result.state == "STARTED" and "ended" in notes())
result.revoke(terminate=True)
assert type(result.get(propagate=False)) is TaskRevokedError
until(lambda: "task_revoked True" in notes() and sum("failure" in line for line in notes()) == 4)
assert [notes().count(text) for text in ("early", "late", "hard", "beat")] == [1, 3, 1, 0], notes()
assert sorted(line for line in notes() if "failure" in line) == [
    "on_failure TimeLimitExceeded", "task_failure TimeLimitExceeded", *["task_failure WorkerLostError"] * 2
]
""")
    assert "queue_without_tasks" not in shop.text("log")


@pytest.mark.long("starts a worker's process five times")
def test_under_the_workers_own_time_limit_only_a_crash_repeats_a_job(shop):
    with (shop.folder / "shop.py").open("a") as module:
        module.write("""
@app.task(base=Told, acks_late=True, reject_on_worker_lost=True)
def crash_then_hang():
    write("tried")
    os._exit(1) if notes().count("tried") == 1 else time.sleep(1000)
""")
    with shop.command("worker -c 1 --time-limit 1"):
        shop.run("""
assert type(wait.delay("hard").get(propagate=False)) is TimeLimitExceeded
assert type(crash_then_hang.delay().get(propagate=False)) is TimeLimitExceeded
until(lambda: notes().count("on_failure TimeLimitExceeded") == 2)
assert (notes().count("hard"), notes().count("tried")) == (1, 2), notes()
""")


@pytest.mark.long("starts a worker and beat")
def test_a_worker_has_a_name_logs_warns_and_finishes_its_jobs_and_beat_sends_schedules(shop):
    with shop.command("worker -c 1 -l INFO -n one@here --pidfile pid -E -Ofair --without-gossip") as worker:
        shop.run("""
assert note.delay("hello").get() == "one@here"
until(app.control.ping)
assert app.control.ping() == [{"one@here": {"ok": "pong"}}] and app.control.inspect(["other"]).ping() is None
assert app.control.inspect().stats()["one@here"]["pid"] == int(open("pid").read())
assert app.control.inspect().active().keys() == {"one@here"}
""")
        said = leveret("celery", "-A", "shop", "status", "--json", cwd=shop.folder).stdout
        assert json.loads(said) == {"one@here": {"ok": "pong"}}
        with shop.command("beat") as beat:
            until(lambda: "beat\n" in shop.text("notes"), "a job of the schedule")
        assert beat.returncode == 0
        shop.run("""
wait_for.delay("go")
# Until its next report, the worker may still show an earlier job.
until(lambda: "waiting" in notes() and "shop.wait_for" in str(app.control.inspect().active()))
[job] = app.control.inspect().active()["one@here"]
assert (job["name"], job["args"], job["delivery_info"]) == ("shop.wait_for", ["go"], {"routing_key": "celery"})
""")
        worker.send_signal(signal.SIGTERM)
        until(lambda: "stopping" in shop.text("log"), "the worker stops")
        with (shop.folder / "notes").open("a") as notes:
            notes.write("go\n")
    notes, log = shop.text("notes").split(), shop.text("log")
    assert notes[:4] == ["after_setup_logger", "after_setup_task_logger", "worker_process_init", "hello"]
    assert (notes[-2:], notes.count("worker_process_init")) == (["finished", "worker_process_shutdown"], 1)
    for text in ("] shop.note[", "]: noting hello", "does not read mail", "running jobs get all the time they need"):
        assert text in log
    assert shop.text("pid") == ""


@pytest.mark.long("starts two workers")
def test_a_chain_goes_on_when_the_workers_of_its_first_queue_have_stopped(shop):
    with shop.command("worker -c 1 -Q celery"):
        with shop.command("worker -c 1 -Q video") as video:
            shop.run("""
(note.si("encode").set(queue="video") | wait_for.si("go") | note.si("notify"))()
until(lambda: "waiting" in notes())
""")
        assert video.returncode == 0
        shop.run("write('go'), until(lambda: 'notify' in notes())")
        (shop.folder / "log").write_text("")  # so that this worker gets its signal too


@pytest.mark.long("starts a worker")
def test_a_pool_of_threads_interrupts_nothing_and_says_so(shop):
    with shop.command("worker --pool threads -c 2 -Q celery --time-limit 0.1 --soft-time-limit 0.05"):
        shop.run("""
assert wait.apply_async(["slow", 0.6], time_limit=0.1).get() == "slept"
result = wait_for.delay("go")
until(lambda: "waiting" in notes())
result.revoke(terminate=True)
note.apply_async(["go"], countdown=1)
assert result.get() is None
""")
    assert "interrupt no job" in shop.text("log")


@pytest.mark.long("starts a worker's process three times")
def test_processes_are_replaced_and_an_application_can_set_up_its_own_logging(shop):
    with (shop.folder / "shop.py").open("a") as module:
        module.write("app.conf.worker_max_tasks_per_child = '1'\n")
        module.write("signals.setup_logging.connect(lambda loglevel, **_: write(loglevel), weak=False)\n")
    with shop.command("worker -c 1 -l error"):
        shop.run("note.delay('first').get(), note.delay('second').get()")
    notes = shop.text("notes").split()
    assert notes[:3] == ["40", "worker_process_init", "first"]
    assert "worker_process_init" in notes[3 : notes.index("second")]


@pytest.mark.long("starts a worker")
@pytest.mark.parametrize(
    "kind",
    [pytest.param("postgresql", marks=pytest.mark.each_broker_in_ci), "rabbitmq"],
)
def test_chords_retries_and_revocations_work_on_other_brokers(kind, url_on, tmp_path):
    shop = Shop(tmp_path, url_on(kind), url_on("postgresql"))
    with shop.command("worker -c 1 -Q celery,video"):
        shop.run("""
from leveret.celery import chord
(note.si("encode").set(queue="video") | note.si("notify"))().get()
result = chord([note.s("a"), note.s("b") | note.si("c")], note.si("d"))()
assert result.get() == app.AsyncResult(result.parent[1].id).get()
assert sorted(notes()[-4:]) == list("abcd") and notes()[-1] == "d"

sees_half(app.AsyncResult(half.delay("seen").id), "seen")
sees_half(becomes.delay(half.s("seen too")), "seen too")
assert becomes.delay(note.si("e") | note.si("f")).get() == result.get() and notes().count("replaced") == 2

import subprocess, sys
from leveret._tasks.publishing import connection_of
purged, url = (mail.si() | mail.si())(), connection_of(app.leveret).broker_url()
subprocess.run([sys.executable, "-m", "leveret", "purge", "mail", "--yes", "--url", url], check=True)
assert [type(each.get(propagate=False)) for each in (purged, purged.parent)] == [TaskRevokedError] * 2

found = app.AsyncResult(again.delay().id)
until(lambda: found.state == "RETRY")
assert (found.name, found.retries, type(found.result).__name__) == ("shop.again", 1, "Retry")
found.revoke()

late = note.apply_async(["revoked"], countdown=1000)
late.revoke()
assert [type(each.get(30, False)) for each in (late, app.AsyncResult(late.id))] == [TaskRevokedError] * 2

found = app.AsyncResult(wait.delay("ended").id)
until(lambda: "ended" in notes())
assert (found.state, found.args, found.date_done) == ("STARTED", ["ended"], None)
found.revoke(terminate=True)
assert type(found.get(propagate=False)) is TaskRevokedError
done = app.AsyncResult(result.id)
assert (done.name, done.args, done.worker, bool(done.date_done)) == ("shop.note", ["d"], done.result, True)

chains = [(note.si("first") | note.si("revoked").set(countdown=3))() for _ in range(3)]
for chain in chains:
    chain.revoke()
assert [type(chain.get(propagate=False)) for chain in chains] == [TaskRevokedError] * 3
until(lambda: notes().count("task_revoked False") >= 3)
assert "revoked" not in notes()
assert {str(app.AsyncResult(chain.id).result) for chain in chains} == {"revoked"}
""")


@pytest.mark.long("starts a worker and RabbitMQ")
def test_a_job_that_is_revoked_before_rabbitmq_shows_it_as_running_ends_with_its_result(url_on, tmp_path):
    shop = Shop(tmp_path, url_on("rabbitmq"), url_on("sqlite"))
    with shop.command("worker -c 3"):
        shop.run("""
(note.si("a") | note.si("b"))().get()
app.control.revoke("opens the connections")
running = [wait_for.delay("go").id, (note.si("first") | wait_for.si("go"))().id]
until(lambda: notes().count("waiting") == 2)
app.control.revoke(running)
note.apply_async(["old"], countdown=1000, task_id="again").revoke()
note.apply_async(["new"], countdown=1000, task_id="again")
late = note.apply_async(["late"], countdown=1000)
late.revoke()
assert type(late.get(propagate=False)) is TaskRevokedError
assert [app.AsyncResult(each).state for each in (*running, "again")] == ["PENDING"] * 3
write("go")
assert [app.AsyncResult(each).get() for each in running] == [None, None]
""")


@pytest.mark.nightly("starts a worker and RabbitMQ")
def test_revoked_jobs_end_with_their_results_if_more_run_than_a_report_names(url_on, tmp_path):
    shop = Shop(tmp_path, url_on("rabbitmq"), url_on("sqlite"))
    with shop.command("worker -P threads -c 111"):
        shop.run("""
running = [wait_for.delay("go").id for _ in range(110)]
until(lambda: notes().count("waiting") == 110)
app.control.revoke(running)
note.apply_async(["after the revocations"], countdown=12).get()
write("go")
assert {app.AsyncResult(each).get() for each in running} == {None}
""")


@pytest.mark.nightly("starts a worker and RabbitMQ")
def test_rabbitmq_without_a_store_has_results_for_the_sender_and_refuses_chains_and_celerys_queues(url_on, tmp_path):
    shop = Shop(tmp_path, url := url_on("rabbitmq"), "rpc://")
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        connection.channel().queue_declare("of-celery", durable=True)
    said = leveret("celery", "-A", "shop", "worker", "-c", "1", "-Q", "of-celery", cwd=tmp_path, expect=2).stderr
    assert "it may be Celery's" in said
    (tmp_path / "left.py").write_text("from shop import app\napp.conf.task_default_queue = 'of-celery'")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        doctor = f"doctor --json --management http://127.0.0.1:{closed.getsockname()[1]}"
        for words, code in ((doctor, 1), ("purge -f", 2)):
            ran = leveret("celery", "-A", "left", *words.split(), cwd=tmp_path, expect=code)
            assert (ran.stdout + ran.stderr).count("choose another name with the setting task_default_queue") == 1
    shop.run("note.delay('a'), note.delay('b')\nassert app.control.purge() == 2")
    with shop.command("worker -c 1"):
        shop.run("""
import leveret, pytest
from leveret.celery import group
assert len(group(note.s("a"), note.s("b"))().get()) == 2
sees_half(half.delay("seen"), "seen")
with pytest.raises(leveret.Unsupported, match="set result_backend"):
    (note.s("a") | note.s())()
with pytest.raises(leveret.Unsupported, match="it may be Celery's"):
    note.apply_async(["a"], queue="of-celery")
from leveret.celery._scanning import findings
open("views.py", "w").write("from shop import note\\ndef view(): return note.s() | note.s()")
import views
assert [each.partition(":")[0] for each in findings(app)[0] if "set result_backend" in each] == ["shop.py", "views.py"]
""")


@pytest.mark.nightly("starts a worker, RabbitMQ and Redis")
@pytest.mark.parametrize("store", ["redis", "sqlite"])
def test_another_program_sees_the_state_of_a_job_on_rabbitmq_until_it_is_forgotten(url_on, tmp_path, store):
    with RedisServer() as redis:
        shop = Shop(tmp_path, url_on("rabbitmq"), redis.url if store == "redis" else url_on(store))
        with shop.command("worker -c 1"):
            shop.run("half.apply_async(['seen'], task_id='export')")
            shop.run("""
from leveret.celery._progress import read
sees_half(app.AsyncResult("export"), "seen")
app.AsyncResult("export").forget()
assert read(app, "export", None) is None
""")


@pytest.mark.nightly("starts RabbitMQ")
def test_a_send_gives_up_soon_while_rabbitmq_is_away(node, monkeypatch):
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    with ProxyProcess(node.port) as proxy:
        app = Celery("away", broker=node.url.replace(f":{node.port}", f":{proxy.port}", 1), set_as_current=False)
        app.conf.update(task_default_queue="celery-away", broker_connection_timeout=2)
        app.send_task("mail")
        client = connection_of(app.leveret).client()
        proxy.tell("refuse")
        proxy.tell("reset")
        until(lambda: "during the greeting" in client.health()[1], "the connections are lost, and a new one is refused")
        with pytest.raises(OperationalError, match="retry=False"):
            app.send_task("mail", retry=False)
        began = time.monotonic()
        with pytest.raises(OperationalError):
            app.send_task("mail")
        assert 2.5 < time.monotonic() - began < 25
        proxy.tell("accept")
        until(lambda: client.health()[0] == "connected", "the connection is back without a send")
        app.send_task("mail", retry=False)
        app.leveret.close()


@pytest.mark.long("starts RabbitMQ")
def test_a_send_that_rabbitmq_does_not_confirm_raises_celerys_error(node, monkeypatch):
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    with ProxyProcess(node.port) as proxy:
        app = Celery("silent", broker=node.url.replace(f":{node.port}", f":{proxy.port}", 1), set_as_current=False)
        app.conf.update(task_default_queue="celery-silent")
        app.send_task("mail")
        proxy.tell("blackhole both")
        with pytest.raises(OperationalError, match="cannot tell whether") as raised:
            app.send_task("mail")
        assert isinstance(raised.value, PublishUnknown)
        proxy.tell("pass")
        proxy.tell("reset")
        app.leveret.close()


@pytest.mark.long("starts RabbitMQ and a worker")
def test_a_send_in_leverets_own_worker_waits_longer_than_celerys_settings_say(node, tmp_path):
    with ProxyProcess(node.port) as proxy:
        proxy.tell("delay 0.02 1")
        slow = node.url.replace(f":{node.port}", f":{proxy.port}", 1)
        (tmp_path / "hasty.py").write_text(f"""
from leveret.celery import Celery
app = Celery("hasty", broker={slow!r})
app.conf.update(broker_connection_timeout=0.01, task_publish_retry_policy={{"max_retries": 0}})

@app.leveret.task(name="forward", queue="celery-hasty", max_retries=0)
def forward() -> str:
    return app.send_task("mail", queue="celery-hasty-mail").id
""")
        with Worker("hasty:app.leveret", "--processes", "1", cwd=tmp_path), App(node.url) as app:
            assert app.send_task("forward", queue="celery-hasty").result(PATIENCE)


@pytest.mark.long("starts a worker")
def test_a_worker_says_once_that_it_is_ready_and_has_stopped_and_logs_to_a_file(shop):
    with (shop.folder / "shop.py").open("a") as module:
        module.write("""
app.conf.beat_schedule = {}
for name in ("worker_init", "worker_ready", "worker_shutdown", "beat_init"):
    getattr(signals, name).connect(lambda signal, sender, **_: write(signal.name, sender.hostname), weak=False)
""")
    with shop.command("worker -c 2 -B -n one@here --logfile %n%I.log"):
        shop.run("note.delay('hello').get()")
    notes = shop.text("notes").splitlines()
    assert [notes.count(f"{name} one@here") for name in ("worker_ready", "beat_init", "worker_shutdown")] == [1, 1, 1]
    assert (notes[0], notes[-1]) == ("worker_init one@here", "worker_shutdown one@here")
    assert ("noting hello" in shop.text("one.log"), shop.text("log")) == (True, "")


SITE = """
import os
from leveret.celery import Celery
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
SETTINGS = """
INSTALLED_APPS += ["django_celery_beat"]
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = f"sqlite:///{BASE_DIR}/jobs.db"
CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
CELERY_BEAT_SCHEDULE = {"often": {"task": "shop.tasks.add_group", "schedule": 1, "args": ["beat"]}}
"""
LIBRARIES_IN_URLS = """
from django.urls import include, path
from health_check.views import HealthCheckView
health = HealthCheckView.as_view(checks=["health_check.Database", ("health_check.contrib.celery.Ping", {"limit": 1})])
urlpatterns += [path("", include("celery_progress.urls")), path("ops/", include(([path("health/", health)], "ops")))]
"""
TASKS = """
from leveret.celery import shared_task

@shared_task
def add_group(name):
    from django.contrib.auth.models import Group
    Group.objects.get_or_create(name=name)
"""


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path, settings=SETTINGS)
    made.write("shop/celery.py", SITE)
    made.write("shop/__init__.py", "from .celery import app as celery_app")
    made.append("shop/tasks.py", TASKS)
    made.append("shop/urls.py", TASKS.replace("add_group", "in_view"))
    return made


@pytest.mark.long("starts Django four times")
def test_a_django_site_has_all_its_tasks_and_its_table_of_schedules(site):
    site.run("call_command('migrate', verbosity=0)")
    with Shop(site.folder).command("worker -c 1 -B"):
        site.run("""
from django.contrib.auth.models import Group
from django.test import override_settings
from django_celery_beat.models import PeriodicTask
from shop.tasks import add_group
from shop.urls import in_view
with transaction.atomic():
    add_group.delay_on_commit("committed")
with pytest.raises(KeyError), transaction.atomic():
    add_group.delay_on_commit("rolled back")
    raise KeyError
in_view.delay("view").get(timeout=100)
with override_settings(CELERY_TASK_ALWAYS_EAGER=True):
    assert add_group.delay("eager").successful()
until(lambda: {group.name for group in Group.objects.all()} == {"beat", "committed", "eager", "view"})
assert [row.name for row in PeriodicTask.objects.all()] == ["often"]
assert {"shop.tasks.add_group", "shop.tasks.welcome"} <= app.load().keys()
""")
    assert "celery settings" in site.python("manage.py", "leveret", "doctor")


@pytest.mark.long("starts Django and Celery")
def test_a_check_names_the_module_whose_import_was_forgotten(site):
    site.append("shop/settings.py", "CELERY_LEVERET_LEFT_ON_CELERY = ['shop.tasks']")
    site.write("shop/tasks.py", TASKS.replace("leveret.celery", "celery"))
    site.append("shop/urls.py", "import shop.tasks")
    site.append("shop/urls.py", TASKS.replace("leveret.celery", "celery"))
    said = site.python("manage.py", "check", expect=1)
    assert ") shop.urls declares tasks on Celery itself" in said
    assert 'CELERY_LEVERET_LEFT_ON_CELERY = ["shop.tasks", "shop.urls"]' in said


@pytest.mark.long("starts Django and Celery")
def test_a_check_and_doctor_name_libraries_that_only_the_urls_know(site):
    site.append("shop/urls.py", LIBRARIES_IN_URLS)
    for words in (("manage.py", "check"), ("-m", "leveret", "celery", "-A", "shop", "doctor", "--json")):
        said = site.python(*words)
        assert "health_check.contrib.celery uses Celery itself" in said
        assert "celery_progress.views uses Celery itself" in said


@pytest.mark.long("starts Django and Celery")
def test_a_check_imports_the_modules_of_tasks_and_refuses_redis(site):
    site.append("shop/settings.py", "CELERY_BROKER_URL = 'redis://localhost'")
    site.write("shop/tasks.py", TASKS.replace("leveret.celery", "celery"))
    for words in (("manage.py", "check"), ("-m", "leveret", "celery", "-A", "shop", "doctor", "--json")):
        said = site.python(*words, expect=1)
        assert "shop.tasks declares tasks on Celery itself" in said
        assert "cannot use redis as the broker" in said
