"""What Django loads for `leveret.django` in INSTALLED_APPS."""

from __future__ import annotations

from django.apps import AppConfig

from leveret.django._site import site_app

__all__ = ["LeveretConfig"]


class LeveretConfig(AppConfig):
    """The installed app. It has no models: on PostgreSQL, Leveret creates its own schema."""

    name = "leveret.django"
    label = "leveret"

    def ready(self) -> None:
        """Make the site's app. This does not connect to the broker."""
        site_app().ready()
