"""A Django site with `leveret.django`, on SQLite."""

from __future__ import annotations

import shutil

import pytest
from support.django_site import Site
from support.paths import ROOT


@pytest.mark.long("starts a worker and a program with Django")
def test_a_worker_has_all_tasks_and_cares_for_connections_and_caches(tmp_path):
    settings = """
LEVERET = {"include": ["shop.other"], "middleware": ["shop.hooks.Hooks"]}
CACHES = {"default": {"BACKEND": "shop.hooks.Counted"}}
"""
    site = Site(tmp_path, settings=settings)
    site.append("shop/urls.py", "import leveret\n@leveret.task\ndef in_a_view():\n    return 1\n")
    site.write("shop/other.py", "import leveret\n@leveret.task\ndef included():\n    return 2\n")
    site.write(
        "shop/hooks.py",
        """
import leveret
from django.conf import settings
from django.core.cache.backends.locmem import LocMemCache
from django.db import connection
from leveret.django import app

class Counted(LocMemCache):
    made = closed = 0
    def __init__(self, *given):
        super().__init__(*given)
        Counted.made += 1
    def close(self, **_):
        Counted.closed += 1

def query_and_lose_the_connection():
    connection.cursor().execute("SELECT 1")
    connection.connection.close()

class Hooks(leveret.Middleware):
    def ended(self, job):
        query_and_lose_the_connection()
        (settings.BASE_DIR / f"ended-{job.task}").touch()
""",
    )
    site.append(
        "shop/tasks.py",
        """
from asgiref.sync import sync_to_async
from django.core.cache import cache
from django.db import transaction
from shop.hooks import Counted, query_and_lose_the_connection

class Leaves(BaseException):
    pass

@leveret.task(max_retries=0)
def plain(how=""):
    cache.set("a", 1)
    assert not transaction.get_connection().queries
    transaction.get_connection().force_debug_cursor = True
    if how == "in atomic":
        transaction.atomic().__enter__()
    query_and_lose_the_connection()
    if how == "raises":
        raise Leaves
    return Counted.made, Counted.closed

@leveret.task(max_retries=0)
async def coroutine():
    await cache.aset("a", 1)
    await sync_to_async(query_and_lose_the_connection)()
    return Counted.made
""",
    )
    with site.worker("--threads", "1", "--settings", "shop.settings"):
        site.run("""
from shop.other import included
from shop.tasks import coroutine, plain
from shop.urls import in_a_view
assert (in_a_view.name, in_a_view.app) == ("shop.urls.in_a_view", app)
assert (in_a_view.send().result(120), included.send().result(120)) == (1, 2)
made, closed = plain.send().result(120)
plain.send("in atomic").result(120)
with pytest.raises(leveret.JobDead, match="Leaves"):
    plain.send("raises").result(120)
later = plain.send().result(120)
assert later[0] == made and later[1] >= closed + 3, later
until(lambda: os.path.exists("ended-shop.tasks.plain") and os.path.exists("ended-shop.other.included"))
assert [coroutine.send().result(120) for _ in range(4)][-1] <= made + 1  # `ended` may run at the same time
call_command("leveret", "queues")
assert "LEVERET_URL" not in os.environ
""")
    assert (tmp_path / "leveret.db").exists()
    assert "cannot clean up" not in site.log()


@pytest.mark.long("waits for a second reading of schedules")
def test_any_app_gets_the_care_and_a_coroutine_keeps_its_cursor_while_other_jobs_end(tmp_path):
    Site(tmp_path).run("""
import asyncio
from asgiref.sync import sync_to_async
readings = []

def table():
    connection.cursor().execute("SELECT 1")
    connection.connection.close()
    readings.append(1)
    return []

own = leveret.App("memory://", schedules=table, defaults={"max_retries": 0})
opened, go_on = asyncio.Event(), asyncio.Event()

@own.task
async def reads():
    cursor = await sync_to_async(lambda: connection.cursor().execute("SELECT 1 UNION SELECT 2"))()
    opened.set()
    await go_on.wait()
    return len(await sync_to_async(lambda: cursor.fetchall())())

@own.task
async def other(last: bool):
    await opened.wait()
    if last:
        go_on.set()

with own, own.worker():
    job = reads.send()
    other.send(False).result(120)
    other.send(True).result(120)
    assert job.result(120) == 2
    until(lambda: len(readings) >= 2)
""")


@pytest.mark.nightly("starts a worker with Django twice")
def test_a_failed_system_check_stops_the_worker_unless_checks_are_off(tmp_path):
    site = Site(tmp_path)
    site.append("shop/tasks.py", "from django.core import checks\nchecks.register(lambda **_: [checks.Error('odd')])\n")
    said = site.python("manage.py", "leveret", "worker", "--burst", expect=2)
    assert "Django's system checks failed" in said
    assert "odd" in said
    site.environment["CELERY_SKIP_CHECKS"] = "1"
    assert "shop.tasks.welcome" in site.python("manage.py", "leveret", "worker", "--describe")
    del site.environment["CELERY_SKIP_CHECKS"]
    site.append("shop/settings.py", "LEVERET = {'checks': False}")
    assert "shop.tasks.welcome" in site.python("manage.py", "leveret", "worker", "--describe")


def test_sends_wait_for_the_commit_take_lazy_texts_and_never_leave_tests(tmp_path):
    site = Site(tmp_path)
    site.run("""
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.test.utils import setup_test_environment
from django.utils import translation
from django.utils.functional import lazy
from leveret._tasks.publishing import connection_of
from leveret.django._site import SiteApp
from leveret.testing import Engine

@leveret.task
def echo(text: str, anything=None, texts: list[str] | None = None):
    return [text, anything, texts, translation.gettext_lazy("No")]

with Engine(app, eager=True) as engine:
    with pytest.raises(KeyError), transaction.atomic():
        echo.send_on_commit("rolled back")
        raise KeyError
    with transaction.atomic():
        echo.send_on_commit("committed")
        with pytest.raises(TypeError):
            echo.send_on_commit()
        assert engine.sent() == []
        echo.send("now")
        connection.cursor().execute("SELECT 1")  # the job has left the transaction alone
    assert [job.args for job in engine.sent()] == [("now",), ("committed",)]
    yes = translation.gettext_lazy("Yes")
    with translation.override("de"):
        assert echo.send(yes, {"a": (yes,)}, [yes]).result(0)[:3] == ["Ja", {"a": ("Ja",)}, ["Ja"]]
    assert echo.send("", yes).result(0) == ["", "Yes", None, "No"]
    with pytest.raises(TypeError):
        echo.send("", lazy(lambda: 1, int)())

for wrong, said in [
    ({"databse": "default"}, 'did you mean "database"'),
    ({"database": "other"}, 'DATABASES has no "other"'),
    ({"database": "default"}, "it is SQLite, not PostgreSQL"),
    ({"database": "default", "url": "memory://"}, "leave one out"),
    ({"schema": "jobs"}, 'needs "database"'),
    ({"middleware": "shop.Hooks"}, "must be a list"),
    ({"middleware": ["shop.Hooks"]}, 'cannot import "shop.Hooks"'),
    ({"dashboard": {"readonly": True}}, 'did you mean "read_only"'),
    ({"defaults": {"time_limit": 1}}, "use hard_limit"),
    ("memory://", "must be a dict"),
]:
    with pytest.raises(ImproperlyConfigured, match=said):
        SiteApp(wrong).ready()

assert connection_of(SiteApp({"keep_finished": 5})).seconds_to_keep() == 5

def no_url():
    raise leveret.Unsupported("there is no broker")
connection_of(app).find_url = no_url  # as leveret.celery does
with pytest.raises(CommandError, match="there is no broker"):
    call_command("leveret", "queues")
connection_of(app).find_url = None

assert app.send_task("shop.tasks.welcome", [1]).queue == "default", "a task whose module was not imported"
setup_test_environment()
echo.send("of a test")
assert app.url.startswith("memory:")
assert [each.ready for each in leveret.App("sqlite:///leveret.db").queues() if each.name == "default"] == [1]
""")


@pytest.mark.long("migrates a database")
def test_the_dashboard_is_for_staff_only_under_wsgi_and_asgi(tmp_path):
    Site(tmp_path).run("""
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.test import AsyncClient, Client
call_command("migrate", verbosity=0)
bob, ann = User.objects.create(username="bob"), User.objects.create(username="ann", is_staff=True)
for client, plain in ((Client(enforce_csrf_checks=True), lambda f: f), (AsyncClient(True), async_to_sync)):
    async def get_async(path):
        return await client.get(path)
    async def post_async(*given, **named):
        return await client.post(*given, **named)
    get, post = (plain(get_async), plain(post_async)) if plain is async_to_sync else (client.get, client.post)
    def pause(origin):
        headers = {"X-Leveret": "1", "Origin": origin}
        return post("/jobs/act/pause", {"queue": "default"}, content_type="application/json", headers=headers)
    for user, status in ((None, 302), (bob, 403), (ann, 200)):
        if user:
            client.force_login(user)
        answers = [get("/jobs/"), get("/jobs/page.js"), get("/jobs/data/overview"), pause("http://testserver")]
        assert [each.status_code for each in answers] == [status] * 4, answers[-1].content
        assert user or answers[0].url == "/admin/login/?next=/jobs/"
    assert get("/jobs/data/about").json()["user"] == "ann"
    assert get("/jobs/").headers["Content-Type"].startswith("text/html")
    assert pause("http://other.example").status_code == 403
""")


@pytest.mark.nightly("starts a worker and a program with Django")
def test_the_example_sends_a_job_in_one_view_and_shows_its_result_in_another(tmp_path):
    site = Site(tmp_path)
    shutil.rmtree(tmp_path / "shop")
    shutil.copytree(ROOT / "examples/django", tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.db*"))
    with site.worker("--threads", "1"):
        site.run("""
from django.test import Client
client = Client(headers={"host": "localhost"})
job = client.post("/orders", [1.25, 1.25], content_type="application/json").json()["id"]
until(lambda: client.get(f"/orders/{job}").json() == {"state": "succeeded", "total": 2.5})
""")


@pytest.mark.long("starts a worker with Django")
def test_the_workers_own_process_keeps_no_copy_of_the_site(tmp_path):
    site = Site(
        tmp_path,
        settings="import os, numpy\nprint('parent has it:', 'numpy' in open(f'/proc/{os.getppid()}/maps').read())\n",
    )
    said = site.python("manage.py", "leveret", "worker", "--burst", "--preload")
    assert said.rpartition("parent has it: ")[2].startswith("False")
