"""The app and its tasks, under Celery's names."""

from typing import TYPE_CHECKING

from leveret.celery._refusals import missing_in
from leveret.celery.app.base import Celery, shared_task

__all__ = ["Celery", "shared_task"]

if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
