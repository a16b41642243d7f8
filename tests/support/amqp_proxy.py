"""A proxy in front of a real RabbitMQ that lets a test read, change and delay the frames that the broker sends."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from typing import TYPE_CHECKING, BinaryIO, NamedTuple, Self

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.rabbitmq_node import RabbitNode

METHOD, HEADER = 1, 2
DELIVER, GET_OK, ACK = (60, 60), (60, 71), (60, 80)


class Frame(NamedTuple):
    """A frame of AMQP 0-9-1."""

    kind: int
    channel: int
    payload: bytes

    @property
    def method(self) -> tuple[int, int] | None:
        """Its class and method, if it is a method."""
        return struct.unpack(">HH", self.payload[:4]) if self.kind == METHOD else None

    def __bytes__(self) -> bytes:
        return struct.pack(">BHI", self.kind, self.channel, len(self.payload)) + self.payload + b"\xce"


class AmqpProxy:
    """Calls `on_frame(frame, send)` for each frame of the broker. Only what it sends reaches that client."""

    def __init__(self, node: RabbitNode, on_frame: Callable[[Frame, Callable[[Frame], None]], None]) -> None:
        self._port = node.port
        self._on_frame = on_frame
        self._server = socket.create_server(("127.0.0.1", 0))
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._sockets: list[socket.socket] = []
        self._held: dict[tuple[socket.socket, int, int], bytes] = {}
        self.frames = 0
        """How many frames the clients and the broker have sent."""
        self.loses_acks_of: str | None = None
        """A queue. The next acknowledgement for it is lost with its connection."""
        self.renames: tuple[bytes, bytes] | None = None
        """Two names of the same length: what clients write, and what the broker reads instead."""
        self.url = f"amqp://guest:guest@127.0.0.1:{self._server.getsockname()[1]}/"

    def __enter__(self) -> Self:
        self._acceptor.start()
        return self

    def __exit__(self, *_: object) -> None:
        _end(self._server)
        self._acceptor.join()  # it may be adding the sockets of a last connection
        self.cut()
        for each in (self._server, *self._sockets):
            each.close()

    def cut(self) -> None:
        """End all open connections."""
        for each in list(self._sockets):
            _end(each)

    def cut_last(self) -> None:
        """End the newest connection."""
        for each in self._sockets[-2:]:
            _end(each)

    def held(self, queue: str) -> int:
        """Count the deliveries of a queue that clients have not acknowledged."""
        return sum(payload.endswith(queue.encode()) for payload in list(self._held.values()))

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._server.accept()
                broker = socket.create_connection(("127.0.0.1", self._port))
                for each in (client, broker):
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    self._sockets.append(each)
                for way in (self._up, self._down):
                    threading.Thread(target=way, args=(client, broker), daemon=True).start()

    def _up(self, client: socket.socket, broker: socket.socket) -> None:
        with contextlib.suppress(OSError, struct.error), client.makefile("rb") as frames:
            broker.sendall(frames.read(8))  # the protocol's name
            while True:
                frame = _read(frames)
                self.frames += 1
                if frame.method == ACK:
                    last, multiple = struct.unpack(">QB", frame.payload[4:])
                    delivery = self._held.get((client, frame.channel, last), b"")
                    if self.loses_acks_of and delivery.endswith(self.loses_acks_of.encode()):
                        self.loses_acks_of = None
                        break
                    for tag in range(1 if multiple else last, last + 1):
                        self._held.pop((client, frame.channel, tag), None)
                broker.sendall(bytes(frame).replace(*self.renames) if self.renames else bytes(frame))
        _end(broker)

    def _down(self, client: socket.socket, broker: socket.socket) -> None:
        lock = threading.Lock()

        def send(frame: Frame) -> None:
            with lock, contextlib.suppress(OSError):
                client.sendall(bytes(frame))

        with contextlib.suppress(OSError, struct.error), broker.makefile("rb") as frames:
            while True:
                frame = _read(frames)
                self.frames += 1
                if frame.method == DELIVER:
                    (tag,) = struct.unpack_from(">Q", frame.payload, 5 + frame.payload[4])
                    self._held[client, frame.channel, tag] = frame.payload
                if self.renames:
                    frame = frame._replace(payload=frame.payload.replace(*reversed(self.renames)))
                self._on_frame(frame, send)
        _end(client)


def _read(frames: BinaryIO) -> Frame:
    kind, channel, size = struct.unpack(">BHI", frames.read(7))
    return Frame(kind, channel, frames.read(size + 1)[:-1])


def _end(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
