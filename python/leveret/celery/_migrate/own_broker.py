"""Finds the broker that the app's own settings name, which tells a mistyped URL from the right one."""

import os
from typing import Any
lazy from collections.abc import Callable

from leveret._tasks.publishing import connection_of
from leveret.celery._loading import import_tasks


def own_broker(load: Callable[[], Any]) -> str:
    """Return its URL without the password, or an empty text if the app has no broker that Leveret can use.

    A child process loads the app. This one will do so with CELERY_BROKER_URL set, which many settings read.
    """
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            for output in (1, 2):
                os.dup2(os.open(os.devnull, os.O_WRONLY), output)
            app = load()
            if app.broker.find_site is not None:
                import_tasks(app)
            os.write(writing, f"{connection_of(app.leveret).url}\n".encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as answer:
        url = answer.readline().removesuffix("\n")
    os.waitpid(child, 0)
    return url
