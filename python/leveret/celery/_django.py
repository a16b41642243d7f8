"""Turns `leveret.django` on for a Celery app: the site's app gets its broker and its tasks."""

from __future__ import annotations

import os
import sys
from functools import cache
from typing import TYPE_CHECKING, Any

import django
from django.apps import apps
from django.core import checks
from django.core.signals import request_started
from django.db import connections
from django.urls import get_resolver
from django.utils.module_loading import import_string

from leveret._base.more_checks import more_checks
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import registry_of
from leveret.celery import _periodic
from leveret.celery._broker import KEEP_DEAD, lifespan_around
from leveret.celery._forgotten import forgotten_tasks, other_integrations
from leveret.celery._refusals import refusal
from leveret.celery._state import process
from leveret.django._site import SiteApp, extensions, site_app
from leveret.errors import Unsupported

if TYPE_CHECKING:
    from collections.abc import Iterator


_owners: list[Any] = []
"""The Celery app whose tasks the site's app has. Later ones of the process get an app of their own."""


def turn_on(app: Any) -> None:
    """Let the first Celery app of a process use the site's app. This reads no settings."""
    if _owners:
        return
    _owners.append(app)
    app.broker.find_site = lambda: _joined(site_app())
    extensions.append(_extend)
    checks.register(_check)
    more_checks["celery settings"] = app.conf.status
    request_started.connect(_make_site)


def _make_site(**_signal: Any) -> None:
    """Make the site's app also if it is not an installed app, since it takes over django-celery-beat's admin page."""
    request_started.disconnect(_make_site)
    site_app()


def _extend(site: SiteApp, is_loading: bool) -> None:  # noqa: FBT001 - as `extensions` calls it
    _joined(site)
    if is_loading:
        _owners[0].broker.load()


@cache
def _with_broker(site: SiteApp) -> None:
    app = _owners[0]
    if not site.settings.keys() & {"database", "url"}:
        connection: Any = connection_of(site)
        connection.find_url = app.broker.url
    elif app.conf.broker_url:
        raise refusal("both LEVERET and broker_url", remedy="each names a broker; leave one out")


@cache
def _with_lifespan(site: SiteApp) -> None:
    registry = registry_of(site)
    registry.lifespan = lifespan_around(registry.lifespan)
    registry.keep_dead_ms = registry.keep_dead_ms or round(KEEP_DEAD.total_seconds() * 1000)
    if process.command and not _periodic.uses_table(_owners[0].conf):  # then Celery's beat would not read the table
        own = site.settings.get("schedules")
        registry.rows = import_string(own) if isinstance(own, str) else own


def _joined(site: SiteApp) -> SiteApp:
    _with_broker(site)
    if apps.ready or site.is_ready:
        _with_lifespan(site)
    return site


def installed_apps() -> list[str]:
    """Return the packages of the installed apps."""
    if not apps.ready and not apps.loading:
        django.setup()
    return [each.name for each in apps.get_app_configs()]


def set_up(app: Any, *, sends_schedules: bool) -> None:
    """Prepare a process of `leveret celery`. The system checks import URLs and views, which may have more tasks."""
    if not apps.ready:
        django.setup()
    if not os.environ.get("CELERY_SKIP_CHECKS") and site_app().settings.get("checks", True):
        errors = [each for each in checks.run_checks() if each.is_serious() and not each.is_silenced()]
        if errors:
            raise ValueError(f"Django's system checks failed; `manage.py check` lists all: {errors[0]}")
    site_app().load()
    if sends_schedules and _periodic.uses_table(app.conf):
        _periodic.copy_to_table(app.conf)
    connections.close_all()  # this thread may run no jobs


def import_views() -> None:
    """Import the site's URLs and views, and the checks of django-health-check that they only name."""
    checks.run_checks(tags=[checks.Tags.urls])
    if "health_check.views" in sys.modules:
        for check in _health_checks(get_resolver().url_patterns):
            pair: Any = check if type(check) in {list, tuple} else (check, ())
            name, options = pair
            if name == "health_check.contrib.celery.Ping" and "app" not in options:
                import_string(name)


def _health_checks(patterns: list[Any]) -> Iterator[Any]:
    for pattern in patterns:
        yield from _health_checks(getattr(pattern, "url_patterns", []))
        view: Any = getattr(pattern.callback, "view_class", None)
        if hasattr(view, "get_checks"):
            yield from pattern.callback.view_initkwargs.get("checks", view.checks)


def _check(**_options: Any) -> list[Any]:
    """Django's system check: the broker must be one of Leveret's, and nothing may be left on Celery itself."""
    app = _owners[0]
    import_views()  # checks have no order
    found: list[Any] = []
    try:
        app.import_task_modules()
        if app.conf.broker_url and not app.conf.task_always_eager:
            app.broker.url()
    except Unsupported as error:
        found.append(checks.Error(str(error), id="leveret.E002"))
    found += [checks.Warning(text, id="leveret.W001") for text in other_integrations(app.conf)]
    if text := forgotten_tasks(app.conf):
        found.append(checks.Error(text, id="leveret.E001"))
    return found
