"""What `leveret doctor` checks of RabbitMQ's streams, and of the losses that workers have noted there."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from leveret._admin.losses import lost_dead_jobs
from leveret._admin.pauses import paused_queues
from leveret._base.errors import Error
from leveret.cli import _common

__all__ = ["amazon_host", "status"]

_AMAZON_MQ = re.compile(r"[^,@]*\.mq\.[^,:]*\.(?:amazonaws\.com(?:\.cn)?|on\.aws)(?=$|[:,])", re.IGNORECASE)


def amazon_host(url: str) -> str:
    """Return the URL's host if it is one of Amazon MQ's; otherwise an empty text."""
    found = _AMAZON_MQ.search(urlsplit(url).netloc.rpartition("@")[2])
    return found[0] if found else ""


def status(url: str) -> tuple[str, str]:
    """Tell whether workers can use streams. At Amazon MQ, this creates none."""
    if host := amazon_host(url):
        return "failed", (
            f"{host} is Amazon MQ, which does not support streams; workers need them for cancellations, pauses and "
            "schedules: use another RabbitMQ"
        )
    broker = _common.client(url)
    try:
        paused_queues(broker)  # raises if they cannot be read
        lost = lost_dead_jobs(broker)
    except Error as error:
        return "failed", f"workers start no job: {error}"
    finally:
        broker.close(1.0)
    return ("warning", "; ".join(lost)) if lost else ("ok", "they can be read")
