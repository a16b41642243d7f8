"""A virtual host of its own, what its broker counts, and what older versions of Leveret write into its streams."""

from __future__ import annotations

import contextlib
import json
import re
import uuid

import pika
from leveret import _core

from support.processes import PATIENCE, until

FACTS, CONTROL, CANCELLED = "leveret.facts", "leveret.control", "leveret.cancelled"


class Host:
    """A new virtual host. The counts are those of the whole node."""

    def __init__(self, node):
        self.node = node
        self.name = f"streams-{uuid.uuid4().hex[:8]}"
        self.url = node.add_vhost(self.name)

    @contextlib.contextmanager
    def client(self, query=""):
        """A connection of the core."""
        client = _core.Client(self.url + query, PATIENCE, 65536)
        try:
            yield client
        finally:
            client.close(PATIENCE)

    @contextlib.contextmanager
    def channel(self):
        """A channel of another program."""
        with pika.BlockingConnection(pika.URLParameters(self.url)) as connection:
            yield connection.channel()

    def published(self):
        """Return how many messages the broker has received."""
        return self._count("[{protocol,amqp091}]", "messages_received_total")

    def delivered(self):
        """Return how many messages the broker has delivered from streams."""
        return self._count("[{protocol,amqp091},{queue_type,rabbit_stream_queue}]", "messages_delivered_total")

    def _count(self, group, name):
        # A group is a list in RabbitMQ 3, and a map in 4.2.
        groups = "rabbit_global_counters:overview()"
        counters = f"maps:get({group}, {groups}, maps:get(maps:from_list({group}), {groups}, none))"
        return int(self.node.ctl("eval", f"maps:get({name}, {counters})"))

    def errors(self):
        """Return the channel errors that the broker has logged for this host."""
        last = uuid.uuid4().hex
        with self.channel() as channel, contextlib.suppress(pika.exceptions.ChannelClosedByBroker):
            channel.queue_declare(last, passive=True)
        until(lambda: last in self.node.log(), "the broker has written its log")
        found = re.findall(rf"caused a channel exception .*'{self.name}'.*", self.node.log())
        return [line for line in found if not re.search("'[0-9a-f]{32}'", line)]

    def declare(self, stream, retention):
        """Declare a stream with small segments and a short retention. Leveret uses it as it is."""
        with self.channel() as channel:
            arguments = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 50_000, **retention}
            channel.queue_declare(stream, durable=True, arguments=arguments)

    def delete(self, queue):
        """Delete a queue or a stream."""
        with self.channel() as channel:
            channel.queue_delete(queue)

    def set_policy(self, pattern, key, value):
        """Set a policy with one key."""
        words = f'<<"{self.name}">>, <<"theirs">>, <<"{pattern}">>, [{{<<"{key}">>, {value}}}], 0, <<"all">>, <<"t">>'
        assert self.node.ctl("eval", f"rabbit_policy:set({words})").strip() == "ok"

    def mark(self, stream, count, size):
        """Append marks, as older versions do each time they read a stream."""
        with self.channel() as channel:
            channel.confirm_delivery()
            for _ in range(count):
                properties = pika.BasicProperties(message_id=str(uuid.uuid4()), headers={"x-leveret-mark": "1"})
                channel.basic_publish("", stream, b"{}\n".ljust(size), properties)

    def cancel_as_before(self, job_id):
        """Cancel a job as older versions and other programs do."""
        with self.channel() as channel:
            channel.confirm_delivery()
            line = json.dumps({"task": "leveret.cancel", "id": job_id, "retry_count": 0})
            channel.basic_publish("", CONTROL, line + "\n")

    def read(self, stream, offset):
        """Return the headers of the first message from "first" or "last"."""
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=1)
            found = []
            # The blocking channel would reject the other messages at its end, which streams do not allow.
            channel._impl.basic_consume(  # noqa: SLF001
                stream, lambda _c, _m, p, _b: found.append(p.headers), arguments={"x-stream-offset": offset}
            )
            until(lambda: channel.connection.process_data_events() or found, f"a message of {stream}")
            return found[0]

    def first_place(self, stream):
        """Return the place of the oldest message that a stream still has."""
        return self.read(stream, "first")["x-stream-offset"]


def facts_of(client):
    """Return all facts, in their order."""
    return {name: value for name, value, _ in client.facts(0)[2]}
