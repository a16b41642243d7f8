"""Small helpers, under Celery's names."""

from leveret.celery._state import uuid

__all__ = ["uuid"]
