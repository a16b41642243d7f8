"""The tables and the admin page of django-celery-beat, with the meaning that they have for Celery's beat.

Rows that repeat become schedules. A row that runs once is sent here, in the transaction that disables it.
"""

from __future__ import annotations

import math
import threading
from collections import Counter
from datetime import datetime, timedelta
from functools import lru_cache, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.conf import settings
from django.db import router, transaction
from django.db.models import F
from django.utils import timezone

from leveret._tasks.cron import Cron, When, cron, every
from leveret._tasks.middleware import Middleware, Outgoing
from leveret._tasks.registry import AnyApp, sender_of
from leveret._tasks.schedule import fitting_name
from leveret._tasks.task import Args
from leveret.django._settings import QUEUE_READER
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Iterator


_NAME = "periodic_task_name"
"""The header with the name of a job's row, as in Celery."""
_REFUSED = {
    "solar_id": "solar schedules are not supported; use a crontab and a task that checks the time",
    "exchange": "Leveret has no exchanges; leave the field empty, and name a queue",
    "routing_key": "Leveret has no routing keys; leave the field empty, and name a queue",
    "priority": "its number has another meaning on each broker; leave the field empty, and give the task a priority",
}


class BeatTable(Middleware):
    """Reads the rows, and counts the jobs that are sent for them. The same worker does both."""

    def __init__(self, app: AnyApp) -> None:
        """Make it, after Django has loaded its models."""
        self._app = app
        self._model: Any = apps.get_model("django_celery_beat", "PeriodicTask")
        self._lock = threading.Lock()
        self._runs: Counter[str] = Counter()
        """The jobs that the table does not count yet, by the names of their rows."""
        self._last: dict[str, datetime] = {}
        self._jobs: dict[tuple[Any, ...], Args[Any]] = {}
        """The jobs of the last reading. Workers compare them quickly if they are the same objects."""

    def sending(self, job: Outgoing) -> None:
        """Count a job. The next reading writes it, so that a slow database delays no schedule."""
        name = job.headers.get(_NAME)
        if isinstance(name, str):
            with self._lock:
                self._runs[name] += 1
                self._last[name] = timezone.now()

    def rows(self) -> Iterator[Any]:
        """Yield the schedules. A bad row has its error in place of its job."""
        self._write_runs()
        now = timezone.now()
        before, jobs = self._jobs, dict[tuple[Any, ...], Args[Any]]()
        rows = self._model.objects.filter(enabled=True).exclude(task__startswith="celery.")
        for row in rows.select_related("clocked", "crontab", "interval").order_by("pk"):
            try:
                if row.expires is not None and row.expires <= now:
                    self._unchanged(row).update(enabled=False)
                    continue
                _check(row)
                if row.one_off or row.clocked_id is not None:
                    self._send_if_due(row, now)
                elif _has_started(when := _when(row), row.start_time, now):
                    expires = _expiry(row, now)
                    key = (row.name, row.task, row.args, row.kwargs, row.headers, row.queue, expires)
                    jobs[key] = before.get(key) or _job(self._app, row, expires)
                    yield fitting_name(row.name), when, jobs[key]
            except Exception as error:  # noqa: BLE001 - Celery's parser and the site's middleware raise many kinds
                yield fitting_name(row.name), None, error
        self._jobs = jobs

    def _write_runs(self) -> None:
        with self._lock:
            runs = [(name, count, self._last[name]) for name, count in self._runs.items() if count]
        for name, count, last in runs:
            rows = self._model.objects.filter(name=name, one_off=False)
            rows.update(last_run_at=last, total_run_count=F("total_run_count") + count)
            with self._lock:
                self._runs[name] -= count
                if not self._runs[name]:
                    del self._runs[name], self._last[name]

    def _unchanged(self, row: Any) -> Any:
        """Return a query for a row, unless an editor or another worker has changed it since it was read."""
        return self._model.objects.filter(pk=row.pk, enabled=True, date_changed=row.date_changed)

    def _send_if_due(self, row: Any, now: datetime) -> None:
        """Send the job of a row that runs once. Like beat, leave it disabled and with a count of 0."""
        if row.total_run_count:  # Celery's beat disables such a row only some time after its run
            self._unchanged(row).update(enabled=False, total_run_count=0)
        elif _due_once(row) <= now.timestamp():
            job = _job(self._app, row, _expiry(row, now))
            with transaction.atomic(router.db_for_write(self._model)):
                if self._unchanged(row).update(enabled=False, last_run_at=now):
                    _send(job)


def _check(row: Any) -> None:
    """Raise ValueError for a row with a field that Leveret cannot follow."""
    for field, why in _REFUSED.items():
        if getattr(row, field) not in {None, ""}:
            raise ValueError(f"it has a value for {field.removesuffix('_id')}: {why}")


def _when(row: Any) -> When:
    """Return the times of a row. As in Celery, a job is sent also if the last one still runs."""
    if row.interval is not None:
        return every(timedelta(**{row.interval.period: row.interval.every}), overlap=True)
    tab = row.crontab
    if tab is None:
        raise ValueError("it has no schedule; choose an interval, a crontab or a clocked time")
    zone = tab.timezone if getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True) else settings.TIME_ZONE
    return _cron(str(zone), tab.minute, tab.hour, tab.day_of_month, tab.month_of_year, tab.day_of_week)


@lru_cache(4096)
def _cron(zone: str, *fields: str) -> Cron:
    """Return the times of a crontab. Celery, which django-celery-beat needs anyway, reads the fields."""
    sizes = {"minute": 60, "hour": 24, "day_of_month": 31, "month_of_year": 12, "day_of_week": 7}
    tab = import_module("celery.schedules").crontab(**dict(zip(sizes, fields, strict=True)))
    minute, hour, day, month, weekday = (
        "*" if len(values := getattr(tab, name)) == size else ",".join(map(str, sorted(values)))
        for name, size in sizes.items()
    )
    both = "" if "*" in {day, weekday} else "+"
    return cron(f"{minute} {hour} {day} {month} {both}{weekday}", tz=zone, overlap=True)


def _following(when: When, seconds: float) -> float:
    return when.following(round(seconds * 1000)) / 1000


def _has_started(when: When, start: datetime | None, now: datetime) -> bool:
    """Tell whether a row is a schedule by now. A crontab is one earlier, since it may be due at the start itself."""
    if start is None or start <= now:
        return True
    return isinstance(when, Cron) and _following(when, now.timestamp()) >= start.timestamp()


def _due_once(row: Any) -> float:
    """Return when a row that runs once is due, in seconds since 1970."""
    start = 0.0 if row.start_time is None else float(row.start_time.timestamp())
    if row.clocked is not None:
        return max(start, float(row.clocked.clocked_time.timestamp()))
    when = _when(row)
    if isinstance(when, Cron):
        return _following(when, start - 0.001 if start else row.date_changed.timestamp())
    return start or float(row.date_changed.timestamp() + when.ms / 1000)


def _expiry(row: Any, now: datetime) -> int | None:
    """Return the seconds after which a job expires. Whole minutes, or the schedule would change at each reading."""
    if row.expires is None:
        return row.expire_seconds or None
    return 60 * math.ceil(float(row.expires.timestamp() - now.timestamp()) / 60)


def _job(app: AnyApp, row: Any, expires: int | None) -> Args[Any]:
    """Return the job of a row. Raises ValueError or TypeError if the row is invalid."""
    if row.task not in app.tasks and not row.queue:
        raise ValueError(f'the site has no task "{row.task}"; correct its name, or name the queue of its workers')
    args, kwargs, headers = _json(row, "args", list), _json(row, "kwargs", dict), _json(row, "headers", dict)
    headers[_NAME] = row.name
    sender = sender_of(app, row.task).options(queue=row.queue or None, headers=headers, expires=expires)
    return Args(tuple(args), kwargs, sender)


def _json(row: Any, field: str, kind: type[Any]) -> Any:
    """Return the value of a field, in the JSON of Celery, which marks dates and other types."""
    try:
        value = import_module("kombu.utils.json").loads(getattr(row, field) or "null")
    except ValueError as error:
        raise ValueError(f"its {field} are not JSON: {error}; correct them") from None
    if value is not None and type(value) is not kind:
        raise ValueError(f"its {field} must be a JSON {'array' if kind is list else 'object'}; correct them")
    return kind(value or ())


def _send(job: Args[Any]) -> None:
    assert job.sender is not None  # noqa: S101 - for the type checker
    job.sender.send(*job.positional, **job.keywords)


def take_over_admin(app: AnyApp) -> None:
    """Let the admin page list and run the app's tasks, and not those of Celery. Derived classes follow."""
    admin: Any = import_module("django_celery_beat.admin")

    def choices(_widget: object) -> list[tuple[str, str]]:
        return [(name, name) for name in ("", *sorted(app.load())) if not name.startswith(QUEUE_READER)]

    @wraps(admin.PeriodicTaskAdmin.run_tasks)
    def run_tasks(page: Any, request: Any, rows: Any) -> None:
        app.load()
        for row in rows:
            try:
                _send(_job(app, row, None))
            except (Error, TypeError, ValueError) as error:
                page.message_user(request, f'Cannot run "{row.name}": {error}', level="error")
            else:
                page.message_user(request, f'The job of "{row.name}" was sent.')

    admin.TaskSelectWidget.tasks_as_choices = choices
    admin.PeriodicTaskAdmin.run_tasks = run_tasks
