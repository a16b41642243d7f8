"""A Django site whose PostgreSQL database is its broker."""

from __future__ import annotations

import secrets

import pytest
from support.django_site import Site
from support.postgresql_server import PostgresServer

MORE_TASKS = """
from asgiref.sync import sync_to_async
from django.db import connection

def backend():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]

@leveret.task(max_retries=0)
def plain() -> int:
    return backend()

@leveret.task(max_retries=0)
async def coroutine() -> int:
    return await sync_to_async(backend)()
"""


def database(server, name="app", **more):
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": name,
        "USER": "postgres",
        "HOST": "127.0.0.1",
        "PORT": server.port,
        **more,
    }


@pytest.fixture
def name(postgres):
    made = f"site_{secrets.token_hex(4)}"
    postgres.add_database(made)
    return made


@pytest.mark.long("starts a server, a worker and two programs with Django")
@pytest.mark.each_broker_in_ci
def test_jobs_follow_transactions_and_survive_a_restart_of_the_database(tmp_path):
    with PostgresServer() as server:
        site = Site(tmp_path, database=database(server, CONN_MAX_AGE=None))
        site.append("shop/tasks.py", MORE_TASKS)
        with site.worker("--threads", "1"):
            site.run("""
from asgiref.sync import async_to_sync
from shop.accounts import sign_up
from shop.tasks import coroutine, plain
call_command("migrate", verbosity=0)
assert sign_up("ann").result(120) == "Welcome, ann"

with pytest.raises(KeyError), transaction.atomic():
    jobs = [sign_up("bob"), async_to_sync(plain.send_async)(), *async_to_sync(plain.send_many_async)([()])]
    plain.options(queue="unread").send_on_commit()
    raise KeyError
for job in jobs:
    with pytest.raises(leveret.NotFound, match="rolled back"):
        job.result(120)
with transaction.atomic():
    job = async_to_sync(plain.send_async)()
    plain.options(queue="unread").send_on_commit()
    assert connection.run_on_commit == []
assert job.result(120) == async_to_sync(plain.send_async)().result(120), "the connection is kept"
assert [each.ready for each in app.queues() if each.name == "unread"] == [1]
assert coroutine.send().result(120) == coroutine.send().result(120)
""")
            server.restart()
            site.run("""
from shop.tasks import coroutine, plain
assert plain.send().result(120) != coroutine.send().result(120)
""")


@pytest.mark.long("starts Django's test runner twice")
@pytest.mark.each_broker_in_ci
def test_djangos_tests_use_the_test_database_and_can_drop_it(postgres, name, tmp_path):
    site = Site(tmp_path, database=database(postgres, name, OPTIONS={"pool": True}))
    site.append(
        "shop/tests.py",
        """
from django.db import connection
from django.test import SimpleTestCase, TransactionTestCase
from shop.tasks import welcome

class Sent(TransactionTestCase):
    def test_a_worker_of_the_test_runs_the_job(self):
        self.assertTrue(app.url.endswith("/" + connection.settings_dict["NAME"]), app.url)
        with app.worker():
            self.assertEqual(sign_up("bob").result(120), "Welcome, bob")

class Simple(SimpleTestCase):
    def test_a_job_is_stored(self):
        self.assertEqual(welcome.options(queue="unread").send(1).state(), "queued")
""",
    )
    assert "Ran 3 tests" in site.python("manage.py", "test", "--parallel", "2")
    assert "Ran 1 test" in site.python("manage.py", "test", "shop.tests.Simple")
    assert postgres.sql("SELECT count(*) FROM pg_namespace WHERE nspname = 'leveret'", database=name) == "0"
    assert f"test_{name}" not in postgres.sql("SELECT datname FROM pg_database")


@pytest.mark.long("starts Django's test runner")
@pytest.mark.each_broker_in_ci
def test_the_broker_has_the_login_and_the_options_of_the_database_and_lets_go_of_it(postgres, name, tmp_path):
    postgres.add_role(f"{name}@x", "p@ss/w?rd% &=", "CREATEDB IN ROLE app")
    postgres.sql("ALTER ROLE app CREATEDB")
    options = {"assume_role": "app", "connect_timeout": 100, "options": "-c lock_timeout=100s"}
    login = {"USER": f"{name}@x", "PASSWORD": "p@ss/w?rd% &=", "OPTIONS": options}
    site = Site(tmp_path, database=database(postgres, name, **login), settings='LEVERET["schema"] = "jobs"')
    site.write(
        "shop/tests.py",
        """
from django.db import connection
from django.test import TestCase
from leveret.django import app
from shop.tasks import welcome

class Owner(TestCase):
    def test_the_role_owns_the_schema(self):
        welcome.send(1)
        self.assertNotIn("rd%", app.url)
        with connection.cursor() as cursor:
            cursor.execute("SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = 'jobs'")
            self.assertEqual(cursor.fetchall(), [("app",)])
""",
    )
    try:
        assert "Ran 1 test" in site.python("manage.py", "test")
    finally:
        postgres.sql("ALTER ROLE app NOCREATEDB")


BACKEND = """
from pathlib import Path
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        found = super().get_connection_params()
        found["password"] = Path(found.pop("token_file")).read_text()
        return found
"""


@pytest.mark.long("starts a worker and a program with Django")
@pytest.mark.each_broker_in_ci
def test_a_backend_supplies_passwords_that_expire(postgres, name, tmp_path):
    token = tmp_path / "token"
    token.write_text("db:5432/?first\\")
    postgres.add_role(name, token.read_text(), "IN ROLE app")
    login = {"ENGINE": "shop", "USER": name, "OPTIONS": {"token_file": str(token)}}
    site = Site(tmp_path, database=database(postgres, name, **login))
    site.environment["TMPDIR"] = str(tmp_path)
    site.write("shop/base.py", f"{BACKEND}\nfrom leveret.django import _passwords\n_passwords._RENEW_EVERY = 0.2\n")
    site.append("shop/tasks.py", MORE_TASKS)
    with site.worker("--processes", "1"):
        site.run("""
from pathlib import Path
from shop.tasks import plain
plain.send().result(120)
with connection.cursor() as cursor:
    cursor.execute("ALTER ROLE CURRENT_USER PASSWORD 'second'")
    Path("token").write_text("second")
    others = "pg_stat_activity WHERE usename = current_user AND pid <> pg_backend_pid()"
    cursor.execute(f"SELECT pg_terminate_backend(pid, 60000) FROM {others}")
plain.send().result(120)
""")


@pytest.mark.long("starts a program with Django")
@pytest.mark.each_broker_in_ci
def test_a_migration_runs_the_sql_of_setup(postgres, name, tmp_path):
    site = Site(tmp_path, database=database(postgres, name))
    script = site.python("manage.py", "leveret", "setup", "--sql", "--queue", "mail")
    (tmp_path / "shop/migrations").mkdir()
    site.write("shop/migrations/__init__.py", "")
    site.write(
        "shop/migrations/0001_jobs.py",
        f"""
from django.db import migrations

class Migration(migrations.Migration):
    operations = [migrations.RunSQL({script!r}), migrations.RunSQL("DROP TABLE old")]
""",
    )
    site.run("""
with pytest.raises(django.db.ProgrammingError, match="old"):
    call_command("migrate", "shop")
with connection.cursor() as cursor:
    assert cursor.execute("SELECT to_regnamespace('leveret')").fetchall() == [(None,)]
    cursor.execute("CREATE TABLE old ()")
call_command("migrate", "shop")
assert [queue.name for queue in app.queues()] == ["mail"]
""")
