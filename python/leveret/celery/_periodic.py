"""`beat_schedule` as schedules of Leveret's, or as rows of django-celery-beat's table."""

from __future__ import annotations

import json
import os
from importlib import import_module
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from leveret._tasks.schedule import fitting_name
from leveret.celery import _sending
from leveret.celery._noting import doctor_goes_on
from leveret.celery._refusals import refusal
from leveret.celery._settings import as_seconds
from leveret.celery._values import for_each, sendable
from leveret.celery.schedules import crontab, maybe_schedule

if TYPE_CHECKING:
    import leveret

_OWN = {"celery.beat.PersistentScheduler", "celery.beat.Scheduler"}
_OF_TABLE = {"django", "django_celery_beat.schedulers.DatabaseScheduler"}
_declared: WeakSet[leveret.App] = WeakSet()


def is_scheduler(name: object) -> bool:
    """Tell whether a name is that of a scheduler which is supported."""
    return str(name).replace(":", ".") in _OWN | _OF_TABLE


def uses_table(conf: Any) -> bool:
    """Tell whether `beat_scheduler` is that of django-celery-beat. Raises Unsupported unless it is that or Celery's."""
    name = str(conf.beat_scheduler).replace(":", ".")
    if not is_scheduler(name):
        raise refusal(f"the scheduler {conf.beat_scheduler}", "beat_scheduler")
    return name in _OF_TABLE


def zone_of(conf: Any) -> Any:
    """Return the time zone of crontabs: `timezone`, or else Django's, or else UTC."""
    if not conf.timezone and os.environ.get("DJANGO_SETTINGS_MODULE"):
        return import_module("django.conf").settings.TIME_ZONE or "UTC"
    return conf.timezone or "UTC"


def _entries(conf: Any) -> dict[str, Any]:
    """Return the entries of `beat_schedule`, each with all its keys."""
    found: dict[str, Any] = {}
    for given, entry in conf.beat_schedule.items():
        with doctor_goes_on():
            if entry.get("relative"):
                raise refusal(f'"relative" in the schedule "{given}"', "relative")
            name = fitting_name(given)  # that of `add_periodic_task` has all the arguments
            options = dict[str, Any](entry.get("options") or ())
            found[name] = {
                "task": entry["task"],
                "schedule": maybe_schedule(entry["schedule"]),
                "args": list(entry.get("args") or ()),
                "kwargs": dict(entry.get("kwargs") or {}),
                "options": {key: value for key, value in options.items() if value is not None},
            }
    return found


def declare(app: Any, native: leveret.App) -> None:
    """Give Leveret's app the entries, once. Raises Unsupported for what cannot be followed."""
    if native in _declared or uses_table(app.conf):
        return
    for name, entry in _entries(app.conf).items():
        with doctor_goes_on():
            _declare(app, native, name, entry)
    _declared.add(native)


def _declare(app: Any, native: leveret.App, name: str, entry: dict[str, Any]) -> None:
    conf, task, given = app.conf, app.tasks.get(entry["task"]), entry["options"]
    if given.keys() & {"countdown", "eta", "link", "link_error", "task_id"}:
        raise refusal(f'the options of the schedule "{name}"', remedy="let a task send the job with these options")
    own = {key: getattr(task, key, None) for key in ("expires", "priority", "queue")}
    options = _sending.translated(app, entry["task"], own | given, entry)
    kept = options["headers"][_sending.HEADER]
    kept["due"] = {key: kept[key] for key in ("priority", "soft_time_limit", "time_limit") if key in kept}
    args, kwargs = for_each(sendable, entry["args"], entry["kwargs"])
    job = _sending.sender_for(native, entry["task"], options).args(*args, **kwargs)
    native.schedule(name, entry["schedule"].when(zone_of(conf), as_seconds(conf.beat_cron_starting_deadline)), job)


def entries_for_table(conf: Any) -> dict[str, Any]:
    """Return the entries. Raises Unsupported for options that a row of the table does not get."""
    found = _entries(conf)
    for name, entry in found.items():
        if others := sorted(entry["options"].keys() - {"expire_seconds", "expires", "headers", "queue"}):
            with doctor_goes_on():
                raise refusal(f'{", ".join(others)} in the schedule "{name}"', remedy="give that option to the task")
    return found


def copy_to_table(conf: Any) -> None:
    """Write the entries into django-celery-beat's table, as its scheduler does when it starts."""
    models = import_module("django_celery_beat.models")
    dumps = import_module("kombu.utils.json").dumps
    for name, entry in entries_for_table(conf).items():
        when, options = entry["schedule"], dict(entry["options"])
        row: dict[str, Any] = dict.fromkeys(("clocked", "crontab", "interval", "solar"))
        if isinstance(when, crontab):
            row["crontab"] = _first(models.CrontabSchedule, timezone=zone_of(conf), **when.fields)
        else:
            unit, size = ("seconds", 1) if when.seconds.is_integer() else ("microseconds", 1_000_000)
            row["interval"] = _first(models.IntervalSchedule, every=round(when.seconds * size), period=unit)
        expires = as_seconds(options.pop("expire_seconds", options.pop("expires", None)))
        row |= {"expire_seconds": expires and round(expires), "headers": json.dumps(options.pop("headers", {}))}
        row |= {"queue": options.pop("queue", None), "args": dumps(entry["args"]), "kwargs": dumps(entry["kwargs"])}
        models.PeriodicTask.objects.update_or_create(name=name, defaults={"task": entry["task"], **row})


def _first(model: Any, **fields: Any) -> Any:
    """Return a row with these fields. Several may exist, so `get_or_create` would fail."""
    return model.objects.filter(**fields).first() or model.objects.create(**fields)
