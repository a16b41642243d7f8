"""Leveret for a Django site. Add `leveret.django` to INSTALLED_APPS, and run `manage.py leveret worker`.

`leveret.django.app` is the site's `App`, made from the setting LEVERET. Every `@leveret.task` belongs to it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from leveret.app import App

__all__ = ["app"]

app: App
"""The site's app."""

if not TYPE_CHECKING:  # otherwise type checkers would accept every name

    def __getattr__(name: str) -> object:
        """Make the app at its first use, when Django's settings can be read."""
        if name != "app":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from leveret.django._site import site_app

        return site_app()
