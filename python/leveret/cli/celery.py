"""`leveret celery`. It belongs to `leveret.celery`, a layer above this one, which only this entry loads."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import click

command: click.Group = import_module("leveret.celery._command").command
