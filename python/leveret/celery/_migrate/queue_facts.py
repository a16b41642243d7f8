"""What AMQP reveals of a queue of RabbitMQ without delivering a message."""

import re
from contextlib import suppress
from importlib import import_module
from typing import Any

_MISSING = re.compile(r"inequivalent arg '(x-[\w-]+)' .* current is the value '(.*)' of type '(\w+)'")


def state_of(connection: Any, queue: str) -> Any:
    """Return the counts of a queue of RabbitMQ. If it is missing, return None: that resets the default channel."""
    with suppress(import_module("amqp").NotFound):
        return connection.default_channel.queue_declare(queue, passive=True)
    return None


def counts_deliveries(connection: Any, queue: str) -> bool:
    """Tell whether a queue may be a quorum queue. RabbitMQ names the type when it refuses an argument for streams."""
    with connection.channel() as channel:
        channel.basic_qos(0, 1, a_global=False)
        try:
            channel.basic_consume(queue, arguments={"x-stream-offset": "next"})
        except import_module("amqp").PreconditionFailed as error:
            return not str(error).endswith("rabbit_classic_queue")
    return True


def arguments_of(connection: Any, queue: str) -> dict[str, Any]:
    """Return those of a quorum queue, but not its policy. RabbitMQ names one each time it refuses a declaration."""
    amqp = import_module("amqp")
    known: dict[str, Any] = {"x-queue-type": "quorum"}
    while True:
        try:
            connection.default_channel.queue_declare(queue, durable=True, auto_delete=False, arguments=known)
        except (amqp.AccessRefused, amqp.PreconditionFailed) as error:
            if (found := _MISSING.search(str(error))) and found[1] not in known:
                name, text, kind = found.groups()
                is_number = kind != "longstr" and text.lstrip("-").isdigit()
                known[name] = int(text) if is_number else text == "true" if kind == "bool" else text
                continue
        return known
