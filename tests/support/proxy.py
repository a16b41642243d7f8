"""A TCP proxy that breaks connections on command, for tests of lost, half-open and cut connections.

As a program it prints the port it listens on, then takes one command a line on standard input and answers ``ok``::

    python3 tests/support/proxy.py TARGET_PORT

``pass``            forward both ways (the state at the start); bytes held back by a black hole go on
``blackhole up``    hold back what clients send: nothing reaches the target, and neither side gets an error
``blackhole down``  the same for what the target sends
``blackhole both``  both: a half-open connection, as after a pulled cable
``reset``           end all connections with RST
``close``           end all connections with FIN
``cut N``           end each connection, with RST, after N more bytes from client to target
``cut-next K N``    end each of the next K new connections, with RST, after its first N bytes from client to target
``cut-at WAY N K TEXT``  end the connection that is the K-th to send a packet with TEXT, with RST: after N bytes of that
                    packet (``up``) or of the next one to the client (``down``), and at the packet's end at the latest
``cut-size``        answers ``ok N``: the size of the packet that ``cut-at`` has cut, or 0 if it has not happened yet
``uncut``           forget the ``cut`` and ``cut-at`` that have not happened yet
``delay S CHANCE``  hold back this share of all packets, in both directions, for S seconds. Later packets
                    wait meanwhile, so this also limits the bytes per second
``latency S``       on new connections, each packet takes S seconds, however many are on their way
``refuse``          accept no more: new connections are reset at once
``garble TEXT``     reverse the first TEXT that each new connection sends: with a user name, the server refuses logins
``accept``          accept again, and garble no more
``count``           answers ``ok N``: how many connections are open
``cuts``            answers ``ok N``: how many connections were ended by ``cut`` or ``cut-next``
``passed TEXT``     answers ``ok N``: how many open connections have TEXT in the last 64 KiB sent to their client
``quit``

It ends when its standard input closes. Standard library only.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import struct
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import Self

CHUNK = 65536


@dataclass
class Cut:
    """The arguments of ``cut-at``, and its answer to ``cut-size``."""

    way: str = "up"
    place: int = 0
    packets_left: int = 0
    text: bytes = b""
    size: int = 0


class Proxy:
    """Forwards connections of a port of its own to ``target_port`` of 127.0.0.1."""

    def __init__(self, target_port: int) -> None:
        self.port = 0
        self._target_port = target_port
        self._links: set[_Link] = set()
        self._open = {"up": asyncio.Event(), "down": asyncio.Event()}
        for event in self._open.values():
            event.set()
        self._refusing = False
        self._next: list[int] = []
        self.delay = (0.0, 0.0)
        self.latency = 0.0
        self.garbled = b""
        self.cuts = 0
        self.cut = Cut()
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Starts to listen on a free port, ``self.port``."""
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, limit=CHUNK)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        """Ends all connections and the listening."""
        if self._server is not None:
            self._server.close()
        self.end_all(reset=True)

    def pass_all(self) -> None:
        """Forwards both ways."""
        for event in self._open.values():
            event.set()

    def blackhole(self, way: str) -> None:
        """Silently stops forwarding ``up`` (client to target), ``down``, or ``both``."""
        for name, event in self._open.items():
            if way in (name, "both"):
                event.clear()

    def end_all(self, *, reset: bool) -> None:
        """Ends all connections, with RST or FIN."""
        for link in list(self._links):
            link.end(reset=reset)

    def cut_after(self, size: int) -> None:
        """Ends each open connection, with RST, when it has sent ``size`` more bytes to the target."""
        for link in self._links:
            link.left = size

    def cut_next(self, count: int, size: int) -> None:
        """Ends each of the next ``count`` new connections, with RST, after its first ``size`` bytes to the target."""
        self._next = [size] * count

    def uncut(self) -> None:
        """Forgets the cuts that have not happened yet."""
        self.cut = Cut()
        for link in self._links:
            link.left = link.cut = None

    def refuse(self, *, refusing: bool) -> None:
        """Resets new connections at once, or serves them again."""
        self._refusing = refusing

    @property
    def count(self) -> int:
        """How many connections are open."""
        return len(self._links)

    def passed(self, text: bytes) -> int:
        """How many open connections have ``text`` in the last 64 KiB that they sent to their client."""
        return sum(text in link.last_down for link in self._links)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._refusing:
            _end(writer, reset=True)
            return
        try:
            up_reader, up_writer = await asyncio.open_connection("127.0.0.1", self._target_port, limit=CHUNK)
        except OSError:
            _end(writer, reset=True)
            return
        link = _Link(writer, up_writer)
        if self._next:
            link.left = self._next.pop()
        self._links.add(link)
        lines = [_LongLine(each, self.latency) for each in (reader, up_reader)] if self.latency else []
        up, down = lines or (reader, up_reader)
        ways = [
            asyncio.create_task(self._forward(link, up, up_writer, "up")),
            asyncio.create_task(self._forward(link, down, writer, "down")),
        ]
        # The wait is cancelled when the program exits, which is not an error.
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        ways += [line.filling for line in lines]
        for way in ways:
            way.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*ways, return_exceptions=True)
        link.end(reset=False)
        self._links.discard(link)

    async def _forward(
        self, link: _Link, reader: asyncio.StreamReader | _LongLine, writer: asyncio.StreamWriter, way: str
    ) -> None:
        gate, garbled = self._open[way], self.garbled if way == "up" else b""
        while data := await reader.read(CHUNK):
            if garbled and garbled in data:
                data, garbled = data.replace(garbled, garbled[::-1], 1), b""
            seconds, chance = self.delay
            if random.random() < chance:  # noqa: S311 - not for cryptography
                await asyncio.sleep(seconds)
            await gate.wait()
            if way == "up" and self.cut.packets_left > 0 and self.cut.text in data:
                self.cut.packets_left -= 1
                link.cut = None if self.cut.packets_left else self.cut
            if link.cut is not None and link.cut.way == way:
                writer.write(data[: link.cut.place])
                link.cut.size = len(data)
                link.end(reset=True)
                return
            if way == "up" and link.left is not None:
                if len(data) >= link.left:
                    writer.write(data[: link.left])
                    with contextlib.suppress(OSError):
                        await writer.drain()
                    link.end(reset=True)
                    self.cuts += 1
                    return
                link.left -= len(data)
            writer.write(data)
            if way == "down":
                link.last_down = (link.last_down + data)[-CHUNK:]
            await writer.drain()
        # A black hole also holds back the end of the stream.
        await gate.wait()


class _LongLine:
    """Reads ahead, and gives out each packet some seconds after it has come."""

    def __init__(self, reader: asyncio.StreamReader, seconds: float) -> None:
        self._packets: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(64)  # like TCP's window
        self.filling = asyncio.create_task(self._fill(reader, seconds))

    async def _fill(self, reader: asyncio.StreamReader, seconds: float) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(CHUNK):
                await self._packets.put((time.monotonic() + seconds, data))
        await self._packets.put((0, b""))

    async def read(self, _size: int) -> bytes:
        due, data = await self._packets.get()
        await asyncio.sleep(due - time.monotonic())
        return data


class _Link:
    def __init__(self, client: asyncio.StreamWriter, target: asyncio.StreamWriter) -> None:
        self.left: int | None = None
        self.cut: Cut | None = None
        self.last_down = b""
        self._client = client
        self._target = target

    def end(self, *, reset: bool) -> None:
        _end(self._client, reset=reset)
        _end(self._target, reset=reset)


def _end(writer: asyncio.StreamWriter, *, reset: bool) -> None:
    if reset:
        with contextlib.suppress(OSError, AttributeError):
            raw: socket.socket = writer.get_extra_info("socket")
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()
    else:
        writer.close()


class ProxyProcess:
    """This program as a child process, for Python tests."""

    def __init__(self, target_port: int) -> None:
        command = [sys.executable, __file__, str(target_port)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        self.port = int(self._process.stdout.readline())

    def tell(self, command: str) -> int:
        """Gives it a command. Returns the number in its answer, or 0."""
        assert self._process.stdout is not None
        print(command, file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        assert answer.startswith("ok"), f"the proxy answered {answer!r} to {command!r}"
        return int(answer[2:].strip() or 0)

    def stop(self) -> None:
        """Ends it with all its connections."""
        self._process.communicate("quit\n")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()


def _obey(proxy: Proxy, words: list[str]) -> str:  # noqa: C901, PLR0912 - a case for each command
    """Carry out one command and return its answer."""
    match words:
        case ["pass"]:
            proxy.pass_all()
        case ["blackhole", ("up" | "down" | "both") as way]:
            proxy.blackhole(way)
        case [("reset" | "close") as how]:
            proxy.end_all(reset=how == "reset")
        case ["cut", size]:
            proxy.cut_after(int(size))
        case ["cut-next", count, size]:
            proxy.cut_next(int(count), int(size))
        case ["cut-at", ("up" | "down") as way, place, packets, text]:
            proxy.cut = Cut(way, int(place), int(packets), text.encode())
        case ["uncut"]:
            proxy.uncut()
        case ["delay", seconds, chance]:
            proxy.delay = (float(seconds), float(chance))
        case ["latency", seconds]:
            proxy.latency = float(seconds)
        case [("refuse" | "accept") as how]:
            proxy.refuse(refusing=how == "refuse")
            proxy.garbled = b""
        case ["garble", text]:
            proxy.garbled = text.encode()
        case [("count" | "cuts" | "cut-size") as what]:
            return f"ok {proxy.cut.size if what == 'cut-size' else getattr(proxy, what)}"
        case ["passed", text]:
            return f"ok {proxy.passed(text.encode())}"
        case _:
            return "failed: unknown command " + " ".join(words)
    return "ok"


async def _serve(target_port: int) -> None:
    proxy = Proxy(target_port)
    await proxy.start()
    print(proxy.port, flush=True)
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while (words := (await lines.readline()).decode().split()) and words != ["quit"]:
        print(_obey(proxy, words), flush=True)
    await proxy.stop()


if __name__ == "__main__":
    asyncio.run(_serve(int(sys.argv[1])))
