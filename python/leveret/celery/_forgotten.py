"""Finds what still uses Celery itself, which django-celery-beat keeps installed."""

from __future__ import annotations

import json
import sys
from typing import Any

__all__ = ["forgotten_tasks", "other_integrations"]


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


def other_integrations() -> list[str]:
    """Return a warning for each integration that watches Celery itself, and so sees no job."""
    found: list[str] = []
    sentry: Any = sys.modules.get("sentry_sdk")
    if hasattr(sentry, "get_client") and "celery" in sentry.get_client().integrations:
        found.append("Sentry's CeleryIntegration sees no jobs; Leveret's workers report failures to Sentry themselves")
    if "opentelemetry.instrumentation.celery" in sys.modules:
        found.append("OpenTelemetry's CeleryInstrumentor sees no jobs; call leveret.otel.instrument() instead")
    return found
