"""The site's app: an `App` that is made from the setting LEVERET, and has all tasks of the site."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.connection import ConnectionProxy
from django.utils.module_loading import autodiscover_modules, import_string

from leveret._tasks.middleware import checked_middleware
from leveret.app import App
from leveret.django._connection import SiteConnection
from leveret.django._settings import OF_APP, checked

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from leveret._tasks.publishing import SendingConnection
    from leveret._tasks.registry import Row
    from leveret._tasks.task import NativeTask, Task

extensions: list[Callable[[SiteApp, bool], None]] = []
"""What layers above add to the app. Each is called when the app is ready, and with True whenever it loads its tasks."""


class SiteApp(App):
    """The app of a Django site. A process has one."""

    def __init__(self, given: object) -> None:
        """Take the setting LEVERET. This imports nothing of the site, whose modules may be importing the app.

        Raises:
            ImproperlyConfigured: If the setting is invalid.
        """
        self.settings = found = checked(given)
        """The checked setting."""
        self.is_ready = False
        """Whether `ready` has run."""
        self._has_modules = False
        defaults: Any = found.get("defaults", {})
        try:
            self._site = SiteConnection(found)
            if "database" in found:
                defaults = {"transaction": ConnectionProxy(connections, found["database"]), **defaults}
            passed: dict[str, Any] = {"full_names": True, **{key: found[key] for key in OF_APP if key in found}}
            super().__init__(defaults=defaults, **passed)
            self._connection: SendingConnection = self._site
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"cannot use LEVERET: {error}") from None

    def take_all_tasks(self) -> None:
        """Make every `@leveret.task` of this process one of the app's, now and later."""
        self._registry.include_all(self)

    def ready(self) -> None:
        """Import what the setting names, once the site's models are loaded. Raises ImproperlyConfigured."""
        if self.is_ready:
            return
        self.is_ready = True
        named = [_imported(each, "middleware") for each in self.settings.get("middleware", ())]
        middleware = [each() if isinstance(each, type) else each for each in named]
        self._registry.lifespan = _imported(self.settings.get("lifespan"), "lifespan")
        self._registry.rows = _imported(self.settings.get("schedules"), "schedules")
        if apps.is_installed("django_celery_beat"):
            middleware.append(self._read_beat(self._registry.rows))
        try:
            self._connection.middleware = checked_middleware(middleware)
        except TypeError as error:
            raise ImproperlyConfigured(f"cannot use LEVERET: {error}") from None
        for extend in extensions:
            extend(self, False)  # noqa: FBT003 - of a callable

    def _read_beat(self, own: Callable[[], Iterable[Row]] | None) -> object:
        """Add django-celery-beat's rows to the site's own schedules. Return the middleware that counts their runs."""
        from leveret.django._beat import BeatTable, take_over_admin

        table = BeatTable(self)

        def rows() -> Iterator[Row]:
            if own is not None:
                yield from own()
            if not (self._site.is_testing or self._site.is_redirected):  # it changes rows, maybe the real ones
                yield from table.rows()

        self._registry.rows = rows
        if apps.is_installed("django.contrib.admin"):
            take_over_admin(self)
        return table

    def load(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """Import the `tasks` modules of the installed apps, and do what `App.load` describes."""
        if apps.ready and not self._has_modules:
            autodiscover_modules("tasks")
            self._has_modules = True
        for extend in extensions if apps.ready else ():
            extend(self, True)  # noqa: FBT003 - of a callable
        return super().load()


def _imported(given: Any, key: str) -> Any:
    """Return what a dotted path names, or the object itself if it is not a text."""
    try:
        return import_string(given) if isinstance(given, str) else given
    except ImportError as error:
        raise ImproperlyConfigured(f'cannot import "{given}" of LEVERET["{key}"]: {error}') from error


@cache
def _made() -> SiteApp:
    app = SiteApp(getattr(settings, "LEVERET", {}))
    app.take_all_tasks()
    return app


def site_app() -> SiteApp:
    """Return the site's app. It works also if `leveret.django` is not an installed app, from its first use on."""
    app = _made()
    if apps.ready:
        app.ready()
    return app
