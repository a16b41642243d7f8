"""Records what a release leaves in RabbitMQ, and puts it into another virtual host.

    cd tests && python -m released.recording released/COMMIT/rabbitmq

This runs the folder's write.py against a RabbitMQ of its own, and reads all that the program sends there. It writes
messages.jsonl: a line for each declaration and binding, and then for each message that is still in a queue or stream.

In a table of arguments or headers, a number is a 64-bit integer, a text is a long string, and true is a boolean. The
recorder refuses a frame that it cannot make again from its line, byte for byte.
"""

import contextlib
import json
import os
import re
import socket
import socketserver
import subprocess
import sys
import threading
import uuid
from collections import Counter
from itertools import islice
from pathlib import Path

import pika
from pika import frame, spec
from pika.data import LongLong
from support.rabbitmq_node import RabbitNode

CALLS = {
    spec.Exchange.Declare: "exchange_declare",
    spec.Queue.Declare: "queue_declare",
    spec.Exchange.Bind: "exchange_bind",
    spec.Queue.Bind: "queue_bind",
    spec.Basic.Publish: "basic_publish",
}
SHORT_LIVED = ("leveret.workers", "leveret.leaders")
"""Streams whose messages matter only while their worker runs."""
REPEATED = re.compile(r"((.)\2{999,})")


def typed(fields):
    """Return the fields of a method or the properties of a message, with the types that their tables had."""
    return {
        name: {key: LongLong(each) if type(each) is int else each for key, each in value.items()}
        if isinstance(value, dict)
        else value
        for name, value in fields.items()
    }


def to_parts(body):
    """Return a body as a list of texts. `[character, count]` stands for a long run of one character."""
    pieces = REPEATED.split(body.decode(errors="surrogateescape"))
    return [[piece[0], len(piece)] if at % 3 else piece for at, piece in enumerate(pieces) if at % 3 != 2]


def from_parts(parts):
    return "".join(part if isinstance(part, str) else part[0] * part[1] for part in parts).encode(
        errors="surrogateescape"
    )


def load(folder):
    return [json.loads(line) for line in (folder / "messages.jsonl").read_text().splitlines()]


def restore(lines, url):
    """Declare and publish what was recorded."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for line in lines:
            fields = typed(line["fields"])
            if "body" in line:
                fields["properties"] = pika.BasicProperties(**typed(line["properties"]))
                fields["body"] = from_parts(line["body"])
            if "type" in fields:
                fields["exchange_type"] = fields.pop("type")
            getattr(channel, line["call"])(**fields)


def fields_of(decoded, sent):
    """Return a method or properties as JSON values. `sent` is their frame."""
    fields = json.loads(json.dumps({name: value for name, value in vars(decoded).items() if value is not None}))
    again = b"".join(type(decoded)(**typed(fields)).encode())
    assert sent[:-1].endswith(again), f"the file cannot keep the types of {decoded}"
    return {name: value for name, value in fields.items() if name not in {"ticket", "nowait", "immediate"}}


def lines_of(frames):
    """Yield a line for each declaration, binding and message among the frames of all connections."""
    publishing = {}
    for connection, sent in frames:
        _, decoded = frame.decode_frame(sent)
        channel = connection, decoded.channel_number
        if isinstance(decoded, frame.Method) and type(decoded.method) in CALLS:
            line = {"call": CALLS[type(decoded.method)], "fields": fields_of(decoded.method, sent)}
            publishing[channel] = line
            if not line["fields"].pop("passive", False):
                yield line
        elif isinstance(decoded, frame.Header):
            publishing[channel].update(properties=fields_of(decoded.properties, sent), body=b"")
        elif isinstance(decoded, frame.Body):
            publishing[channel]["body"] += decoded.fragment


class Tap(socketserver.StreamRequestHandler):
    """Passes a connection on to RabbitMQ, and notes the frames that the client sends."""

    def handle(self):
        with socket.create_connection(("127.0.0.1", self.server.target)) as broker, contextlib.suppress(OSError):
            threading.Thread(target=self.answer, args=[broker], daemon=True).start()
            broker.sendall(self.rfile.read(8))
            while head := self.rfile.read(7):
                sent = head + self.rfile.read(int.from_bytes(head[3:]) + 1)
                self.server.frames.append((self, sent))
                broker.sendall(sent)

    def answer(self, broker):
        with contextlib.suppress(OSError):
            while data := broker.recv(65536):
                self.request.sendall(data)
            self.request.shutdown(socket.SHUT_WR)


def read_stream(connection, stream):
    """Return the properties of the messages in a stream. This appends a mark, as Leveret's readers do."""
    found, mark = [], str(uuid.uuid4())
    with connection.channel() as channel:
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=100)
        channel.basic_publish(
            "", stream, b"{}\n", pika.BasicProperties(message_id=mark, headers={"x-leveret-mark": "1"})
        )
        for method, properties, _ in channel.consume(stream, arguments={"x-stream-offset": "first"}):
            if properties.message_id == mark:
                break
            found.append(properties)
            channel.basic_ack(method.delivery_tag)
    return found


def remaining(lines, url):
    """Return the lines without queues that were deleted and messages that were consumed."""
    declarations = list({json.dumps(line): line for line in lines if "body" not in line}.values())
    queues = {line["fields"]["queue"]: line["fields"] for line in declarations if line["call"] == "queue_declare"}
    streams = {name for name, fields in queues.items() if fields["arguments"].get("x-queue-type") == "stream"}
    deleted, stored = set(), Counter()
    for queue in queues.keys() - streams:
        # pika raises a channel's error again at later calls of its connection.
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            try:
                count = channel.queue_declare(queue, passive=True).method.message_count
            except pika.exceptions.ChannelClosedByBroker:
                deleted.add(queue)
                continue
            stored.update(properties.message_id for _, properties, _ in islice(channel.consume(queue), count))
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        for stream in streams.difference(SHORT_LIVED):
            stored.update(properties.message_id for properties in read_stream(connection, stream))
    kept = [line for line in declarations if line["fields"].get("queue") not in deleted]
    for line in lines:
        # A message that the broker refused was sent again. Copies would move the offsets that a snapshot names.
        if "body" in line and stored[line["properties"]["message_id"]] > 0:
            stored[line["properties"]["message_id"]] -= 1
            kept.append(line)
    return kept


def anonymous(body, folder):
    """Replace the paths and the host name, which dead jobs and retries have."""
    body = body.replace(bytes(folder), b"/app").replace(os.fsencode(sys.prefix), b"/app/venv")
    return body.replace(f'"{socket.gethostname()}:'.encode(), b'"host:')


def record(folder):
    with RabbitNode() as node, socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tap) as tap:
        tap.target, tap.frames = node.port, []
        threading.Thread(target=tap.serve_forever, daemon=True).start()
        url = f"amqp://guest:guest@127.0.0.1:{tap.server_address[1]}/"
        subprocess.run([sys.executable, folder / "write.py"], env={**os.environ, "RELEASED_URL": url}, check=True)
        tap.shutdown()
        lines = remaining(list(lines_of(tap.frames)), node.url)
    for line in lines:
        if "body" in line:
            line["body"] = to_parts(anonymous(line["body"], folder))
    (folder / "messages.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))


if __name__ == "__main__":
    record(Path(sys.argv[1]).resolve())
