"""The app and its tasks, under Celery's names."""

from leveret.celery.app.base import Celery, shared_task

__all__ = ["Celery", "shared_task"]
