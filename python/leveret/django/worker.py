"""The site's app with all its tasks, as each process of a worker loads it: `leveret worker leveret.django.worker`.

Importing this module sets Django up, by the environment variable DJANGO_SETTINGS_MODULE.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import django
from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from leveret.django._site import site_app

if TYPE_CHECKING:
    from leveret.app import App

__all__ = ["app"]


def _loaded() -> App:
    if not apps.ready:
        django.setup()
    site = site_app()
    site.load()
    # The checks import the URLs and the views, which may have more tasks.
    if site.settings.get("checks", True) and not os.environ.get("CELERY_SKIP_CHECKS"):
        errors = [each for each in checks.run_checks() if each.is_serious() and not each.is_silenced()]
        if errors:
            raise ImproperlyConfigured(f"Django's system checks failed; `manage.py check` lists all: {errors[0]}")
    connections.close_all()  # this thread runs no jobs
    return site


app = _loaded()
"""The same as `leveret.django.app`."""
