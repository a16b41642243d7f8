"""The files of docs/django.md in a small site, with the Django of examples/django."""

from __future__ import annotations

import pytest
from support.example import Example
from support.pages import blocks, write_file
from support.paths import ROOT

SETTINGS = """
SECRET_KEY = "for this test"
ALLOWED_HOSTS = ["www.example.com"]
ROOT_URLCONF = "shop.all_urls"
SILENCED_SYSTEM_CHECKS = ["admin.E403", "admin.E406", "admin.E409"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "CONN_MAX_AGE": 0}}
INSTALLED_APPS = ["shop", *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions"))]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
"""
URLS = """
from django.contrib import admin
from django.urls import include, path

urlpatterns = [path("admin/", admin.site.urls), path("", include("shop.urls"))]
"""
TASKS = """
from django.db import connection
from shop.jobs import app

@app.task(max_retries=0)
def query(then_lose_it: bool) -> str:
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    if then_lose_it:
        connection.connection.close()
    return "answered"
"""


@pytest.fixture
def site(tmp_path):
    example = Example("django", tmp_path)
    example.source = tmp_path
    example.environment["XDG_STATE_HOME"] = str(tmp_path)
    for block in blocks((ROOT / "docs/django.md").read_text()):
        write_file(block, tmp_path)
    for name, text in {"__init__": "", "settings": SETTINGS, "all_urls": URLS, "tasks": TASKS}.items():
        (tmp_path / f"shop/{name}.py").write_text(text)
    return example


def test_a_job_gets_a_new_connection_after_the_last_one_was_lost(site):
    program = """
from worker import app
for then_lose_it in (True, False):
    print(app.tasks["shop.tasks.query"].send(then_lose_it).result(timeout=60))
"""
    with site.running("leveret", "worker", "worker:app", "--threads", "1", ready="  stop "):
        assert site.run("python", "-c", program).stdout.split() == ["answered", "answered"]


def test_the_middleware_keeps_the_transaction_of_a_test(site):
    program = """
from worker import app
from django.db import connection, transaction
from leveret.testing import Engine
with transaction.atomic(), Engine(app, eager=True):
    app.tasks["shop.tasks.query"].send(False)
    print(connection.cursor().execute("SELECT 7").fetchone()[0])
"""
    assert site.run("python", "-c", program).stdout.split() == ["7"]


def test_the_dashboard_is_for_staff_only(site):
    program = """
import worker
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
call_command("migrate", verbosity=0)
client = Client(enforce_csrf_checks=True, headers={"host": "www.example.com"})
for user in (None, User.objects.create(username="bob"), User.objects.create(username="ann", is_staff=True)):
    if user:
        client.force_login(user)
    print(client.get("/jobs/").status_code, client.get("/jobs/data/overview").status_code)
"""
    assert site.run("python", "-c", program).stdout.splitlines() == ["302 302", "302 302", "200 200"]


def test_djangos_tests_send_no_job_to_the_broker(site):
    (site.source / "shop/tests.py").write_text("""
from django.test import TestCase
from shop.tasks import query

class Jobs(TestCase):
    def test_a_job_runs_without_a_worker(self):
        self.assertEqual(query.send(False).result(0), "answered")
""")
    ran = site.run("python", "-m", "django", "test", "--settings=shop.settings", "--testrunner=shop.runner.Runner")
    assert "Ran 1 test" in ran.stderr
