"""The libraries that sites have around Celery, with the real packages. They import Celery itself."""

from __future__ import annotations

import subprocess
import sys

import pytest
from support.processes import PATIENCE
from support.redis_server import RedisServer

pytestmark = pytest.mark.long("starts a program that imports Celery")

START = """
import pytest
from leveret.celery import Celery, Task, group, shared_task
from leveret.celery._forgotten import other_integrations
from leveret.testing import Engine
app = Celery("shop", broker="memory://shop", backend="rpc://")
"""


@pytest.fixture
def run(tmp_path):
    def call(program):
        (tmp_path / "shop.py").write_text(START + program)
        words = [sys.executable, "-c", "import shop"]
        ran = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert ran.returncode == 0, ran.stderr
        assert "of the signal" not in ran.stderr

    return call


def test_celerys_own_signals_and_exceptions_work_and_other_receivers_are_named(run):
    run("""
import time, billiard, celery.app.control, celery.app.task
from celery import exceptions, signals
heard = []

@signals.task_failure.connect
@signals.heartbeat_sent.connect
def page(exception, **_):
    heard.append(type(exception))

@app.task(bind=True, max_retries=0, autoretry_for=(Exception,))
def work(self, what):
    if what == "ignore":
        raise exceptions.Ignore
    try:
        self.retry() if what == "retry" else {}[what]
    except exceptions.MaxRetriesExceededError:
        return "caught"

with Engine(app.leveret) as engine:
    results = [work.delay(what) for what in ("ignore", "retry", "fail")]
    engine.run_until_idle()
    assert ([each.state for each in results], heard) == (["PENDING", "SUCCESS", "FAILURE"], [KeyError])
[warning] = other_integrations(app.conf)
assert warning.startswith("shop uses Celery itself: its receivers of heartbeat_sent")
app.conf.leveret_left_on_celery = ["shop"]
assert not other_integrations(app.conf)

@app.task(soft_time_limit=0.05)
def slow():
    try:
        while True:
            time.sleep(0.01)
    except exceptions.SoftTimeLimitExceeded:
        return "caught"

with app.leveret, app.leveret.worker():
    assert slow.delay().get(timeout=60) == "caught"
    assert billiard.current_process().index == 0

from leveret.celery._refusals import ATTRIBUTES
for theirs, ours in {
    celery.Celery: app,
    celery.Task: slow,
    celery.Signature: slow.s(),
    celery.app.task.Context: slow.request,
    celery.app.control.Control: app.control,
    celery.app.control.Inspect: app.control.inspect(),
    celery.result.AsyncResult: app.AsyncResult("a"),
    celery.result.GroupResult: app.GroupResult(),
}.items():
    names = {name for name in dir(theirs) if name[0].islower() and not name.endswith(("_cls", "_fixups"))}
    unknown_to_doctor = [name for name in names - ATTRIBUTES - {*dir(ours)} if not hasattr(ours, name)]
    assert not unknown_to_doctor, unknown_to_doctor
""")


def test_sentry_gets_spans_in_the_senders_trace_and_only_unexpected_errors(run):
    run("""
import sentry_sdk
events, spans, traces = [], [], []

class Kept(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            if item.type == "event":
                events.append(item.payload.json)
            elif item.type == "span":
                spans.extend(item.payload.json["items"])

sentry_sdk.init("http://key@127.0.0.1:9/1", transport=Kept, traces_sample_rate=1)

@app.task(throws=(KeyError,), name="work")
def work(kind=None):
    traces.append(sentry_sdk.get_traceparent()[:32])
    if kind:
        raise {"key": KeyError, "value": ValueError}[kind]("declined")

with Engine(app.leveret) as engine:
    with sentry_sdk.start_span(name="view") as view:
        work.delay("key"), (work.si() | work.si("value"))()
    sentry_sdk.get_current_scope().set_new_propagation_context()
    engine.run_until_idle()
sentry_sdk.flush()
assert traces == [view.trace_id] * 3
[event] = events
assert (event["exception"]["values"][-1]["value"], event["contexts"]["trace"]["trace_id"]) == ("declined", traces[0])
found = sorted((each["attributes"]["sentry.op"]["value"], each["status"]) for each in spans if each["name"] == "work")
assert found == [("queue.process", "error")] * 2 + [("queue.process", "ok"), ("queue.publish", "ok")], found
assert not other_integrations(app.conf)
""")


def test_django_guid_and_django_structlog_carry_their_context_into_a_job(run):
    run("""
import django, structlog
from django.conf import settings
from django_guid.integrations import CeleryIntegration
settings.configure(
    INSTALLED_APPS=["django_guid", "django_structlog"],
    DJANGO_GUID={"INTEGRATIONS": [CeleryIntegration()]},
    DJANGO_STRUCTLOG_CELERY_ENABLED=True,
)
django.setup()
from django_guid import clear_guid, get_guid, set_guid
from django_structlog.celery.receivers import CeleryReceiver
receiver = CeleryReceiver()
receiver.connect_worker_signals()

@app.task
def work():
    return get_guid(), structlog.contextvars.get_contextvars()["request_id"]

with Engine(app.leveret) as engine, structlog.testing.capture_logs() as logs:
    set_guid("of the view"), structlog.contextvars.bind_contextvars(request_id=17)
    result, last = work.delay(), (work.si() | group(work.si(), work.si() | work.si()))()
    clear_guid(), structlog.contextvars.clear_contextvars()
    work.delay().revoke()
    engine.run_until_idle()
    assert [result.get(), *last.get()] == [("of the view", 17)] * 3
assert {"task_enqueued", "task_started", "task_succeeded", "task_revoked"} <= {each["event"] for each in logs}
""")


def test_celery_once_and_celery_singleton_keep_a_job_from_being_sent_twice(run):
    with RedisServer() as redis:
        run(f"""
from celery_once import AlreadyQueued, QueueOnce
from celery_singleton import Singleton
app.conf.ONCE = {{"backend": "celery_once.backends.Redis", "settings": {{"url": "{redis.url}"}}}}
assert "set singleton_backend_url" in other_integrations(app.conf)[0]
app.conf.singleton_backend_url = "{redis.url}"
assert not other_integrations(app.conf)

@app.task(base=QueueOnce, bind=True)
def once(self, number):
    return self.request.retries or self.retry(countdown=1)

@app.task(base=Singleton)
def single(number):
    return number

with Engine(app.leveret) as engine:
    first, only = once.delay(1), single.delay(2)
    with pytest.raises(AlreadyQueued):
        once.delay(1)
    assert once.apply_async((1,), once={{"graceful": True}}).state == "REJECTED"
    assert single.delay(2).id == only.id
    engine.advance(60)
    assert (first.get(), only.get()) == (1, 2)
    assert once.delay(1).id != first.id and single.delay(2).id != only.id

    from leveret.celery import chord
    single.apply_async((3,), countdown=1000), once.apply_async((3,), countdown=1000)
    chains = [(single.si(4) | single.si(3))(), (single.si(5) | once.si(3).set(once={{"graceful": True}}))()]
    chords = [chord([single.si(number), single.si(3)], single.s()) for number in (6, 7)]
    chords = [chords[0](), (single.si(8) | chords[1])()]
    engine.advance(60)
    assert [each.state for each in chains + chords] == ["PENDING"] * 4
    assert [each.parent[0].get() for each in chords] == [6, 7]
""")


def test_progress_health_checks_and_opentelemetry_work_with_the_remedy_of_their_warning(run):
    run("""
from django.conf import settings
settings.configure()
import celery_progress.views
from celery_progress.backend import Progress, ProgressRecorder
from health_check.contrib.celery import Ping
from health_check.exceptions import ServiceUnavailable
from opentelemetry import trace
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider
CeleryInstrumentor().instrument(tracer_provider=TracerProvider())
assert [text.partition(".")[0] for text in other_integrations(app.conf)] == [
    "celery_progress", "health_check", "opentelemetry"
]

@app.task(bind=True)
def work(self):
    ProgressRecorder(self).set_progress(1, 4)
    return Progress(app.AsyncResult(self.request.id)).get_info()["progress"]["percent"]

with Engine(app.leveret) as engine:
    result = work.delay()
    assert not trace.get_current_span().is_recording()
    engine.run_until_idle()
    assert Progress(app.AsyncResult(result.id)).get_info()["result"] == 25

import leveret.otel
leveret.otel.instrument(provider := TracerProvider())
traced = app.task(name="traced")(lambda: hex(trace.get_current_span().get_span_context().trace_id))
with Engine(app.leveret) as engine:
    with provider.get_tracer("shop").start_as_current_span("view"):
        view, body = traced(), (group(traced.si(), traced.si()) | traced.si())()
    engine.run_until_idle()
    assert [*body.parent.get(), body.get()] == [view] * 3

with app.leveret:
    with pytest.raises(ServiceUnavailable):
        Ping(app=app).run()
    with app.leveret.worker():
        while not app.control.ping():
            work.delay().get(timeout=60)
        Ping(app=app).run()
""")


def test_flasks_way_to_set_up_celery_gives_tasks_the_apps_context(run):
    run("""
from flask import Flask, current_app
site = Flask("site")

class FlaskTask(Task):
    def __call__(self, *args, **kwargs):
        with site.app_context():
            return self.run(*args, **kwargs)

app = Celery(site.name, task_cls=FlaskTask)
app.config_from_object({"broker_url": "memory://site", "result_backend": "rpc://", "task_ignore_result": True})
app.set_default()

@shared_task(bind=True, ignore_result=False)
def process(self, total):
    self.update_state(state="PROGRESS", meta={"current": 1, "total": total})
    return current_app.name, site.test_client().get(f"/result/{self.request.id}").json

@site.get("/result/<id>")
def result(id):
    from leveret.celery.result import AsyncResult
    found = AsyncResult(id)
    return {"ready": found.ready(), "value": found.result}

with Engine(app.leveret) as engine:
    sent = process.delay(total=2)
    engine.run_until_idle()
    assert sent.get() == ("site", {"ready": False, "value": {"current": 1, "total": 2}})
""")
