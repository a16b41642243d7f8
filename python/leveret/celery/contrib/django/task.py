"""`DjangoTask`, from which Celery's users derive their classes for `delay_on_commit`. Here `Task` has that too."""

from leveret.celery.app.task import Task

__all__ = ["DjangoTask"]

DjangoTask = Task
