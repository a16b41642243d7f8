"""The app, its settings, and what it refuses."""

from __future__ import annotations

import importlib
import json
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import leveret
import leveret.celery
import pytest
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery, Task, current_app, current_task, shared_task, signals
from leveret.celery.exceptions import NotRegistered
from leveret.celery.schedules import crontab
from leveret.celery.utils.log import get_task_logger, task_logger
from leveret.cli import main


def add(x, y):
    return x + y


def test_leveret_itself_loads_nothing_of_the_layer():
    script = "import sys, leveret, leveret.cli.worker; print([name for name in sys.modules if '.celery.' in name])"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stdout == b"[]\n"


def test_settings_have_a_namespace_and_are_read_when_they_are_used(app):
    source = SimpleNamespace(CELERY_TASK_TIME_LIMIT="30", CELERY_DEFAULT_QUEUE="ignored", CELERY_OWN=1)
    app.config_from_object(source, namespace="CELERY")
    assert (app.conf.task_time_limit, app.conf.task_default_queue, app.conf["own"]) == ("30", "celery", 1)
    source.CELERY_TASK_ALWAYS_EAGER = True
    assert app.task(add).delay(1, 2).get() == 3
    app.conf.update(CELERY_TASK_ALWAYS_EAGER=False)
    assert app.conf.task_always_eager is False


def test_settings_have_their_old_names_and_the_environment_wins(app, monkeypatch):
    app.config_from_object({"CELERY_ALWAYS_EAGER": True, "CELERYD_CONCURRENCY": 3, "CELERYBEAT_SCHEDULE": {"a": 1}})
    assert (app.conf.task_always_eager, app.conf.worker_concurrency, app.conf.beat_schedule) == (True, 3, {"a": 1})
    monkeypatch.setenv("CELERY_BROKER_URL", "sqlite:///other.db")
    assert app.conf.BROKER_URL == "sqlite:///other.db"


def test_modules_are_found_and_settings_are_imported_late(app, tmp_path, monkeypatch):
    for package in ("found_a", "found_b"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").touch()
    task = "from leveret.celery import shared_task\n@shared_task\ndef work(): pass\n"
    (tmp_path / "found_a/jobs.py").write_text(task)
    (tmp_path / "found_b/more.py").write_text(task)
    app.config_from_object("found_settings")
    (tmp_path / "found_settings.py").write_text("imports = ['found_b.more']")
    monkeypatch.syspath_prepend(tmp_path)
    app.autodiscover_tasks(lambda: ["found_a", "found_b"], related_name="jobs")
    assert list(app.tasks) == ["celery.starmap"]
    app.import_default_modules()
    assert sorted(app.tasks) == ["celery.starmap", "found_a.jobs.work", "found_b.more.work"]


def test_a_module_of_tasks_that_cannot_be_imported_is_an_error(app, tmp_path, monkeypatch):
    (tmp_path / "found_c").mkdir()
    (tmp_path / "found_c/tasks.py").write_text("import not_installed")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ModuleNotFoundError, match="not_installed"):
        app.autodiscover_tasks(["found_c"], force=True)


def test_a_shared_task_belongs_to_the_current_app(app):
    task = shared_task(name="sum", own=7)(add)
    assert (task.app, task.own, task(1, 2), task.__wrapped__(1, 2), current_app.main) == (app, 7, 3, 3, "shop")
    assert isinstance(task, Task)
    other = Celery("other")
    assert task.app is other
    with pytest.raises(NotRegistered):
        app.tasks["nothing"]


def test_the_base_class_can_be_replaced_after_tasks_were_declared(app):
    task = app.task(add)

    class Doubling(app.Task):
        def __call__(self, *args):
            return 2 * super().__call__(*args)

    app.Task = Doubling
    assert (task(1, 2), task.name) == (6, f"{__name__}.add")


def test_a_class_can_be_a_task(app):
    class Current(Task):
        def run(self):
            return current_task.name, self.request.called_directly

    task = app.register_task(Current)
    assert (task(), task.apply().get(), bool(current_task)) == ((task.name, True), (task.name, False), False)
    assert task.name == f"{__name__}.Current"


def test_an_app_without_autofinalize_must_be_finalized(app):
    del app
    late, told = Celery(autofinalize=False), []
    late.on_after_configure.connect(lambda **_: told.append("configured"), weak=False)
    late.on_after_finalize.connect(lambda **_: told.append("finalized"), weak=False)
    task = late.task(add)
    with pytest.raises(RuntimeError, match="finalize"):
        task(1, 2)
    late.finalize()
    assert (task(1, 2), told) == (3, ["configured", "finalized"])


def test_the_logger_of_a_task_is_below_celerys():
    assert get_task_logger("shop.own.logger").parent is task_logger


@pytest.mark.parametrize(
    ("broker", "backend", "url"),
    [
        ("pyamqp://ann:pw@host//", "rpc://", "amqp://ann:pw@host/%2F"),
        ("amqp://host/shop", "redis://cache/1", "amqp://host/shop?results=redis://cache/1"),
        ("amqp://host", "db+postgresql+psycopg2://db/shop", "amqp://host?results=postgresql://db/shop"),
        ("sqlite:///jobs.db", "redis://cache", "sqlite:///jobs.db"),
    ],
)
def test_celerys_urls_become_leverets(app, broker, backend, url):
    app.conf.update(broker_url=broker, result_backend=backend)
    assert app.broker.url() == url


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"broker_url": "redis://:secret@host"}, "redis as the broker.*use postgresql://"),
        ({"broker_url": "sqs://"}, "sqs as the broker"),
        ({"broker_url": None}, "set broker_url"),
        ({"result_backend": "django-db"}, "the broker's URL"),
        ({"task_serializer": "pickle"}, "travel as JSON"),
        ({"task_acks_on_failure_or_timeout": False}, "self.retry"),
        ({"broker_url": "postgresql:///?host=/nonexistent", "broker_use_ssl": True}, "into broker_url"),
        ({"broker_url": "amqp://:secret@", "broker_use_ssl": {"ciphers": "ALL"}}, "ciphers in broker_use_ssl"),
        ({"broker_transport_options": {"global_keyprefix": "a"}}, "of its own"),
        ({"task_routes": {"*": {"queue": "a", "routing_key": "b"}}}, "by their names"),
        ({"task_default_priority": 3}, "leveret_priorities"),
        ({"task_protocol": 1}, "own format"),
        ({"worker_autoscaler": "shop:Scaler"}, "with -c"),
    ],
)
def test_a_setting_that_would_change_an_outcome_is_refused(app, settings, remedy):
    app.conf.update(settings)
    with pytest.raises(leveret.Unsupported, match=remedy) as raised:
        app.task(add).delay(1, 2)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("url", "use_ssl", "expected"),
    [
        ("pyamqp://u:p?@host//", True, "amqps://u:p?@host/%2F"),
        ("amqp://host?heartbeat=5", {"cert_reqs": 0, "server_hostname": None}, "amqps://host?verify=none&heartbeat=5"),
        ("memory://", True, "memory://"),
    ],
)
def test_broker_use_ssl_becomes_a_part_of_the_url(app, url, use_ssl, expected):
    app.conf.update(broker_url=url, broker_use_ssl=use_ssl, result_backend=None)
    assert app.broker.url() == expected


def test_such_a_setting_is_refused_also_after_the_first_send(app):
    app.task(add).delay(1, 2)
    with pytest.raises(leveret.Unsupported, match="travel as JSON"):
        app.conf.task_serializer = "pickle"


def test_settings_that_change_no_outcome_are_listed(app):
    app.conf.update(accept_content=["json"], result_expires="3600", broker_transport_options={"visibility_timeout": 9})
    app.task(add).delay(1, 2)
    assert sorted(app.conf.ignored()) == ["accept_content", "broker_transport_options"]


@pytest.mark.parametrize(
    ("use", "remedy"),
    [
        (lambda _: shared_task(serializer="pickle")(add), "JSON"),
        (lambda app: app.register_task(type("Own", (Task,), {"Request": object})), "middleware"),
        (lambda app: app.task(add).apply_async((1, 2), priority=9), "leveret_priorities"),
        (lambda app: app.task(add).apply_async((1, 2), exchange="all"), "by their names"),
        (lambda app: app.task(add).apply_async((1, 2), app_id="x"), "in the manual"),
        (lambda app: app.task(add).add_to_chord, "steps and children"),
        (lambda app: app.task(add).s().stamp, "steps and children"),
        (lambda app: app.connection(), "leveret purge"),
        (lambda app: app.steps, "worker_process_init"),
        (lambda app: app.control.revoke("a", signal="SIGUSR1"), "cancelled"),
        (lambda app: app.control.inspect().reserved, "leveret jobs list"),
        (lambda _: leveret.celery.exceptions.BackendError, "never raises it"),
        (lambda _: leveret.celery.states.precedence, "READY_STATES"),
        (lambda _: leveret.celery.app.default_app, "current_app"),
        (lambda app: setattr(app.task(add).request, "chain", None), "raise leveret.celery.exceptions.Ignore"),
        (lambda app: setattr(app.task(add).request, "callbacks", None), "raise leveret.celery.exceptions.Ignore"),
        (lambda _: signals.heartbeat_sent, "worker_process_init"),
        (lambda _: leveret.celery.schedules.solar, "checks first"),
        (lambda _: crontab(nowfun=datetime.now), "checks first"),
        (lambda _: leveret.celery.bootsteps, "middleware"),
    ],
)
def test_what_is_not_supported_raises_with_a_remedy(app, use, remedy):
    with pytest.raises(leveret.Unsupported, match=remedy):
        use(app)


def test_a_task_can_ask_for_attributes_of_its_own_that_have_celerys_names(app):
    assert getattr(app.task(add), "connection", None) is None


def test_a_module_that_is_not_there_has_a_remedy():
    with pytest.raises(ModuleNotFoundError, match="use the fixtures"):
        importlib.import_module("leveret.celery.contrib.testing.manager")


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        ("worker --autoscale=many", "such as 10,3"),
        ("worker --uid 7", "service manager"),
        ("worker --pool gevent", "--pool threads"),
        ("beat -S redbeat.RedBeatScheduler", "checks first"),
        ("flower", "leveret dashboard"),
    ],
)
@pytest.mark.filterwarnings("ignore:.* is multi-threaded, use of fork")  # the threads are those of pytest
def test_the_command_refuses_with_a_remedy(app, words, remedy, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "refusing", SimpleNamespace(app=app))
    monkeypatch.setenv("CELERY_APP", "refusing:app")
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("command", "node", "pool"):
        monkeypatch.setattr(leveret.celery._state.process, name, getattr(leveret.celery._state.process, name))  # noqa: SLF001
    with pytest.raises(SystemExit, match="2"):
        main(["celery", *words.split()])
    assert remedy in capsys.readouterr().err


@pytest.mark.parametrize(
    ("tab", "text"),
    [
        (crontab(hour=3), "* 3 * * *"),
        (crontab(0, "22-2/2"), "0 0,2,22 * * *"),
        (crontab("*/20", day_of_week="Friday-mon"), "0,20,40 * * * 0,1,5,6"),
        (crontab(0, 0, "sat", "1-7"), "0 0 1,2,3,4,5,6,7 * +6"),
        (crontab([5, 1], 0, day_of_month="*/10", month_of_year="jan,7"), "1,5 0 1,11,21,31 1,7 *"),
    ],
)
def test_a_crontab_has_celerys_meaning(tab, text):
    assert tab.when("UTC") == leveret.cron(text, overlap=True)


@pytest.mark.parametrize("fields", [{"minute": 60}, {"day_of_week": 7}, {"hour": "5/2"}, {"hour": "*/0"}, {"hour": ""}])
def test_an_invalid_crontab_is_refused(fields):
    with pytest.raises(ValueError, match="invalid crontab"):
        crontab(**fields)


def test_equal_crontabs_compare_equal():
    assert crontab("*/30") == crontab("0,30") != crontab(0)


def test_schedules_send_jobs_with_uuids_in_the_apps_zone(app, heard):
    runs, told = [], heard("before_task_publish")

    @app.task(bind=True, name="note")
    def note(self, text):
        runs.append((text, self.request.delivery_info["routing_key"], leveret.current_job().tick.hour))
        assert re.fullmatch(r"[0-9a-f-]{36}", self.request.id)

    app.conf.timezone = "Europe/Berlin"
    app.on_after_configure.connect(lambda sender, **_: sender.add_periodic_task(86_400, note.s("daily")), weak=False)
    app.conf.beat_schedule = {
        "a": {"task": "note", "schedule": crontab(0, 3), "args": ["x"], "options": {"queue": "q"}}
    }
    with leveret.testing.Engine(
        app.broker.load(), queues=["q", "celery"], now=datetime(2027, 1, 1, tzinfo=UTC)
    ) as engine:
        assert engine.advance(86_400).succeeded == 2
    assert ("x", "q", 2) in runs
    assert (sorted(run[0] for run in runs), len(told)) == (["daily", "x"], 2)


def test_the_job_of_a_schedule_goes_through_the_tasks_own_apply_async(app, start):
    runs = []

    class Marking(Task):
        def apply_async(self, args=None, kwargs=None, **options):
            return super().apply_async(args, {**kwargs, "mark": 1}, **options)

    app.task(name="note", base=Marking)(lambda mark=None: runs.append(mark))
    app.conf.beat_schedule["a"] = {"task": "note", "schedule": timedelta(hours=1)}
    start().advance(3600)
    assert runs == [1]


def test_a_periodic_task_may_have_arguments_that_are_too_long_for_a_name(app, start):
    seen = []
    task = app.task(lambda _text, last: seen.append(last))
    for last in "ab":
        app.add_periodic_task(60, task.s("é" * 300, last))
    start().advance(60)
    assert sorted(seen) == ["a", "b"]


def test_the_loader_imports_the_modules_of_tasks(app):
    app.conf.imports = ["no_such_module"]
    with pytest.raises(ModuleNotFoundError, match="no_such_module"):
        app.loader.import_default_modules()


def test_a_class_can_be_derived_from_djangos_task(app):
    base = importlib.import_module("leveret.celery.contrib.django.task").DjangoTask
    assert callable(app.task(base=base)(add).delay_on_commit)


def test_doctor_lists_the_settings_that_have_no_effect(tmp_path):
    (tmp_path / "shop.py").write_text("""
from leveret.celery import Celery
class Settings:
    CELERY_BROKER_URL = "sqlite:///jobs.db"
    CELERY_ACCEPT_CONTENT, CELERY_REDIS_MAX_CONNECTIONS, CELERY_DEFAULT_QUEUE = ["json"], 5, "low"
    CELERY_TASK_ACKS_LATE = CELERY_ACKS_LATE = DEBUG = True
app = Celery("shop")
app.config_from_object(Settings, namespace="CELERY")
""")
    words = [sys.executable, "-m", "leveret", "celery", "-A", "shop", "doctor", "--json"]
    said = subprocess.run(words, cwd=tmp_path, capture_output=True, check=True).stdout
    found = {each["check"]: (each["status"], each["detail"]) for each in json.loads(said)["checks"]}
    assert found["url"] == ("ok", f"sqlite:///{tmp_path}/jobs.db")
    assert found["celery settings"] == (
        "warning",
        (
            "these have no effect with Leveret: CELERY_ACCEPT_CONTENT, CELERY_ACKS_LATE, CELERY_DEFAULT_QUEUE, "
            "CELERY_REDIS_MAX_CONNECTIONS; CELERY_DEFAULT_QUEUE has no effect with a namespace; if it should apply, "
            "write CELERY_TASK_DEFAULT_QUEUE"
        ),
    )


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({"result_expires": 60}, None),
        ({"result_expires": timedelta(days=7)}, 604_800),
        ({"result_failure_expires": 604_800}, 604_800),
        ({"result_expires": None}, 3_153_600_000),
    ],
)
def test_results_stay_for_at_least_result_expires(app, settings, kept):
    app.conf.update(settings)
    app.task(add).delay(1, 2)
    assert connection_of(app.leveret).seconds_to_keep() == kept


def test_annotations_set_the_attributes_of_one_task_and_of_all(app):
    failures = []
    common = {"max_retries": 9, "on_failure": lambda self, error, *_: failures.append((self.name, type(error)))}
    app.conf.task_annotations = [{"one": {"queue": "mail"}}, {"one": {"queue": "never"}, "*": common}]
    one, other = app.task(name="one")(add), app.task(name="other")(add)
    other.apply((1, "a"))
    assert (one.queue, one.max_retries, other.max_retries, failures) == ("mail", 9, 9, [("other", TypeError)])


@pytest.mark.parametrize("disabled", [False, True])
def test_a_rate_limit_spreads_the_starts(app, start, disabled):
    app.conf.update(task_annotations={"slow": {"rate_limit": "2/m"}}, worker_disable_rate_limits=disabled)
    slow = app.task(name="slow")(add)
    engine = start()
    results, finished = [slow.delay(1, 2) for _ in range(3)], []
    for _ in range(3):
        engine.advance(25)
        finished.append(sum(each.ready() for each in results))
    assert finished == ([3, 3, 3] if disabled else [1, 2, 3])


def test_an_invalid_rate_limit_names_its_task(app):
    with pytest.raises(ValueError, match="invalid rate_limit '1/d' of \"slow\""):
        app.task(name="slow", rate_limit="1/d")(add).delay(1, 2)


@pytest.mark.long("starts pytest")
def test_celerys_fixtures_run_jobs(tmp_path):
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["leveret.celery.contrib.pytest"]')
    (tmp_path / "test_shop.py").write_text("""
import pytest
from leveret.celery import shared_task

@shared_task
def add(x, y):
    return x + y

def test_a_new_task(celery_app, celery_worker):
    @celery_app.task
    def mul(x, y):
        return x * y
    celery_worker.reload()
    assert (mul.s(4, 4) | add.s(1))().get(timeout=60) == 17

@pytest.mark.celery(task_always_eager=True)
def test_a_mark(celery_app):
    assert add.delay(1, 2).result == 3

def test_the_session(celery_session_worker):
    assert add.delay(1, 2).get(timeout=60) == 3
""")
    words = [sys.executable, "-m", "pytest", "--strict-markers"]
    ran = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "3 passed" in ran.stdout, ran.stdout


def test_a_worker_of_leverets_own_app_has_the_tasks_that_were_declared_later(tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    celery = Celery("late", broker=url, backend=url, set_as_current=False)
    with celery.leveret as native:
        celery.task(name="late", shared=False)(add)
        assert "late" in native.load()
