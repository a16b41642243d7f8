"""What `leveret doctor` checks of RabbitMQ's streams, and of the losses that workers have noted there."""

import re
import shlex

from leveret._admin.actions.pauses import paused_queues
from leveret._admin.queues.losses import lost_dead_jobs
from leveret._base.errors import Error
from leveret.cli import _common, _policies

_AMAZON_MQ = re.compile(r"\.mq\..*\.(?:amazonaws\.com(?:\.cn)?|on\.aws)$", re.IGNORECASE)
_STREAMS = ("leveret.cancelled", "leveret.control", "leveret.facts", "leveret.leaders", "leveret.workers")
_ENOUGH_REPLICAS = 3
"""A stream runs while a majority of its replicas does."""


def amazon_host(url: str) -> str:
    """Return the URL's host if it is one of Amazon MQ's; otherwise an empty text."""
    return next((each.host for each in _policies.servers_of(url) if _AMAZON_MQ.search(each.host)), "")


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


def replica_status(url: str, plugin: _policies.Management) -> tuple[str, str]:
    """Tell whether the streams outlast the loss of one server of a cluster."""
    servers = plugin.servers() or len(_policies.servers_of(url))
    if servers == 1:
        return "ok", "there is one server"
    enough = min(servers, _ENOUGH_REPLICAS)
    replicas = {stream: plugin.replicas(stream) for stream in _STREAMS}
    few = [f"{stream} is only on {', '.join(on)}" for stream, on in replicas.items() if 0 < len(on) < enough]
    if not few:
        return "ok", f"no stream has fewer than {enough}"
    return "warning", (
        f"{'; '.join(few)}: a stream stops with such a server, and workers start no job without cancellations and "
        f"pauses; for each other server run rabbitmq-streams add_replica -p {shlex.quote(_policies.vhost_of(url))} "
        "STREAM NODE"
    )
