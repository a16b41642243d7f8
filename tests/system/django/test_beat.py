"""The tables and the admin page of django-celery-beat."""

from __future__ import annotations

import pytest
from support.django_site import Site

SETTINGS = """
INSTALLED_APPS += ["django_celery_beat"]
TASKS = {"default": {"BACKEND": "leveret.django.backend.LeveretBackend", "QUEUES": ["default", "mail"]}}
PROCESSORS = ["django.contrib.auth.context_processors.auth", "django.contrib.messages.context_processors.messages"]
OPTIONS = {"context_processors": ["django.template.context_processors.request", *PROCESSORS]}
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True, "OPTIONS": OPTIONS}]
"""
TASKS = """
from django.conf import settings

@leveret.task
def note(text: str, times: int = 1) -> None:
    with open(settings.BASE_DIR / "notes", "a") as file:
        file.write(f"{text * times} {leveret.current_job().headers['periodic_task_name']}\\n")

from django.tasks import task

@task
def of_django(text):
    note(text)
"""
ROWS = """
from datetime import UTC, datetime, timedelta
from django.utils import timezone
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask
now, day = timezone.now(), timedelta(days=1)

def row(name, **fields):
    if not {"crontab", "clocked"} & fields.keys():
        fields["interval"] = IntervalSchedule.objects.get_or_create(every=1, period="seconds")[0]
    return PeriodicTask.objects.create(**{"name": name, "task": "shop.tasks.note", "args": '["a"]', **fields})

def clocked(time):
    return {"clocked": ClockedSchedule.objects.create(clocked_time=time), "one_off": True}

def notes():
    return open("notes").read().splitlines() if os.path.exists("notes") else []
"""


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path, settings=SETTINGS)
    made.append("shop/tasks.py", TASKS)
    return made


@pytest.mark.nightly("waits for several readings of the table")
def test_a_worker_sends_the_rows_and_counts_their_runs_beside_a_bad_row(site):
    with site.worker("--threads", "1"):  # before the tables exist
        site.run(f"""{ROWS}
call_command("migrate", "django_celery_beat", verbosity=0)
row("bad", args="[")
once, often = row("once", **clocked(now)), row("often", kwargs='{{"times": 2}}')
until(lambda: notes().count("aa often") >= 2 and "a once" in notes())
PeriodicTask.objects.filter(name="often").update(enabled=False)
until(lambda: not app.schedules.list())
until(lambda: often.refresh_from_db() or often.total_run_count == notes().count("aa often"))
once.refresh_from_db()
assert often.last_run_at > now and once.last_run_at > now and not once.enabled
assert notes().count("a once") == 1
""")
    assert 'cannot schedule "bad": its args are not JSON' in site.log()


@pytest.mark.long("migrates a database, and loads Celery")
def test_rows_and_the_admin_page_keep_their_meaning(site):
    site.run(f"""{ROWS}
import json
from django.contrib.auth.models import User
from django.test import Client
from django_celery_beat.admin import PeriodicTaskForm
from leveret._tasks.registry import registry_of
from leveret.schedules.declared import defined
from leveret.testing import Engine
call_command("migrate", verbosity=0)
app.load()

def tab(**fields):
    return CrontabSchedule.objects.create(minute="0", **fields)

row("second Saturday", crontab=tab(hour="9", day_of_month="8-14", day_of_week="sat", timezone="Europe/Berlin"))
row("nights", crontab=tab(hour="22-2"), queue="reports", headers='{{"tenant": "ann"}}', expire_seconds=30)
row("я" * 200)
row("foreign", task="other.task", queue="other")
row("later", start_time=now + day)
new_year = datetime(now.year + 1, 1, 1, tzinfo=UTC)
row("yearly", crontab=tab(hour="0", day_of_month="1", month_of_year="1"), start_time=new_year)
row("expires", expires=now + day)
row("expired", expires=now - day)
row("disabled", enabled=False)
row("cleanup", task="celery.backend_cleanup")
row("due", **clocked(now - day))
row("due at its start", one_off=True, start_time=now - day)
row("due by its crontab", one_off=True, crontab=tab(), start_time=now - day)
row("not due", **clocked(now + day))
row("run by Celery", total_run_count=1, **clocked(now - day))
bad = {{
    "priority": dict(priority=0),
    "exchange": dict(exchange="x"),
    "JSON object": dict(kwargs="[]"),
    "no task": dict(task="shop.tasks.gone"),
    "times": dict(kwargs='{{"times": "x"}}'),
    "25": dict(crontab=tab(hour="25")),
}}
for number, fields in enumerate(bad.values()):
    row(f"bad {{number}}", **fields)

for _ in range(2):
    invalid = {{}}
    found = {{each.name: each for each in defined(registry_of(app).rows(), {{}}, invalid)}}
long = found.pop(next(name for name in found if name.startswith("яяя")))
assert json.loads(long.line)["headers"] == {{"periodic_task_name": "я" * 200}}
assert list(found) == ["second Saturday", "nights", "foreign", "yearly", "expires"], (found, invalid)
assert all(word in said for word, said in zip(bad, invalid.values(), strict=True)), invalid
first = found["second Saturday"].when.following(int(datetime(2030, 1, 1, tzinfo=UTC).timestamp() * 1000))
assert datetime.fromtimestamp(first / 1000, UTC) == datetime(2030, 1, 12, 8, tzinfo=UTC)
nights = found["nights"]
assert nights.cron == "0 0,1,2,22,23 * * *"
assert (nights.queue, nights.expires_ms, nights.overlap) == ("reports", 30_000, True)
assert json.loads(nights.line)["headers"] == {{"tenant": "ann", "periodic_task_name": "nights"}}
assert 0 < found["expires"].expires_ms <= 86_400_000
disabled = {{each.name for each in PeriodicTask.objects.filter(enabled=False)}}
assert disabled == {{"expired", "disabled", "due", "due at its start", "due by its crontab", "run by Celery"}}
assert [each.ready for each in app.queues() if each.name == "default"] == [3]

assert ("shop.tasks.note",) * 2 in PeriodicTaskForm().fields["regtask"].widget.choices
client = Client()
client.force_login(User.objects.create(username="ann", is_staff=True, is_superuser=True))
chosen = [each.pk for each in PeriodicTask.objects.filter(name__in=["bad 3", "disabled"])]
row("due in a test", **clocked(now - day))
with Engine(app, eager=True):
    form = {{"action": "run_tasks", "_selected_action": chosen}}
    answer = client.post("/admin/django_celery_beat/periodictask/", form)
assert notes() == ["a disabled"]
assert sorted(each.level_tag for each in answer.wsgi_request._messages) == ["error", "info"]
assert PeriodicTask.objects.get(name="due in a test").enabled

page = "/admin/django_celery_beat/periodictask/"
text = client.get(page + "add/").text
assert '<option value="shop.tasks.of_django">' in text and "leveret.django.queue" not in text
form = {{"name": "new", "regtask": "shop.tasks.of_django", "args": '["b"]', "kwargs": "{{}}", "headers": "{{}}"}}
assert client.post(page + "add/", {{**form, "crontab": tab().pk}}).status_code == 302
with Engine(app, eager=True):
    form = {{"action": "run_tasks", "_selected_action": PeriodicTask.objects.get(name="new").pk}}
    assert "The job of &quot;new&quot; was sent." in client.post(page, form, follow=True).text
assert notes()[-1] == "b new"
""")
