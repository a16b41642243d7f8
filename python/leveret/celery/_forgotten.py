"""Finds what still uses Celery itself, which django-celery-beat keeps installed."""

import json
import sys
from typing import Any

from leveret.celery import _original, _sentry, signals

_LIBRARIES = {
    "celery_progress.views": "it finds no job; write a view that returns Progress(app.AsyncResult(id)).get_info()",
    "health_check.contrib.celery": "Ping finds no worker unless you give it your app as its option `app`",
    "health_check.contrib.celery_ping": "it finds no worker; use Ping of django-health-check 4, and give it your app",
    "opentelemetry.instrumentation.celery": "CeleryInstrumentor sees no jobs; call leveret.otel.instrument() instead",
}


def forgotten_tasks(conf: Any) -> str:
    """Return the complaint about tasks that were declared on Celery itself. Empty if there are none."""
    state: Any = sys.modules.get("celery._state")
    if not hasattr(state, "_get_active_apps"):
        return ""
    apps = {state.get_current_app(), *state._get_active_apps()}  # noqa: SLF001 - nothing public lists them
    allowed = tuple(f"{module}." for module in ("celery", *conf.leveret_left_on_celery))
    modules = {type(task).__module__ for app in apps if app.autofinalize for task in app.tasks.values()}
    left = sorted(module for module in modules if not f"{module}.".startswith(allowed))
    if not left:
        return ""
    return (
        f"{', '.join(left)} declares tasks on Celery itself, so no worker of Leveret gets their jobs; import from "
        "leveret.celery there. If you cannot edit it, and do not use its tasks or still run Celery for them, add this "
        f"setting: {conf.spelled('leveret_left_on_celery')} = {json.dumps([*conf.leveret_left_on_celery, *left])}"
    )


def _unheard() -> dict[str, set[str]]:
    """Return the signals of Celery itself that are never sent, by the modules that have receivers for them."""
    found: dict[str, set[str]] = {}
    for name, signal in vars(sys.modules.get("celery.signals", object)).items():
        if name not in vars(signals) and not isinstance(signal, type):
            for receiver in _original.receivers(signal, None):
                found.setdefault(_original.module_of(receiver), set()).add(name)
    return found


def _has_locks(conf: Any) -> bool:
    """Tell whether celery-singleton finds a store. Otherwise it takes the broker for Redis."""
    own = conf.get("singleton_backend_url") or conf.get("singleton_backend_class")
    return bool(own) or str(conf.result_backend).startswith("redis://")


def other_integrations(conf: Any) -> list[str]:
    """Return a warning for each library or module that watches Celery itself, and so misses something."""
    found = {module: text for module, text in _LIBRARIES.items() if module in sys.modules}
    for module, names in _unheard().items():
        found[module] = f"its receivers of {', '.join(sorted(names))} in celery.signals are never called; remove them"
    if "celery_singleton" in sys.modules and not _has_locks(conf):
        found["celery_singleton"] = f"its locks need Redis; set {conf.spelled('singleton_backend_url')}"
    if _sentry.monitors_beat():
        found["sentry_sdk"] = "monitor_beat_tasks sees no schedules; put @sentry_sdk.monitor on their tasks"
    allowed = tuple(f"{module}." for module in conf.leveret_left_on_celery)
    return [
        f"{module} uses Celery itself: {text}. To end this warning, add it to {conf.spelled('leveret_left_on_celery')}"
        for module, text in found.items()
        if not f"{module}.".startswith(allowed)
    ]
