"""What `leveret doctor` checks on a Redis server with results: the rights of the user, and the eviction policy."""

from __future__ import annotations

import secrets
import socket
import ssl
from typing import IO
from urllib.parse import unquote, urlsplit

__all__ = ["RIGHTS", "ask", "evicts", "missing_rights"]

RIGHTS = (
    "~leveret:result:* ~leveret:once:* +eval +hlen +hsetnx +expire +hgetall +get +set +del +pttl +select +ping +info"
)
"""Of a user that workers and programs log in as."""
_TIMEOUT = 3.0


def ask(url: str, commands: list[list[str]]) -> list[str]:
    """Run commands on the server of a URL, and return one answer for each. A refusal begins with "-".

    Raises OSError if the server can't be reached or does not speak Redis's protocol.
    """
    scheme, _, rest = url.partition("://")
    login, _, rest = rest.rpartition("@")
    user, _, password = map(unquote, login.partition(":"))
    rest, _, parameters = rest.partition("?")
    address, _, database = rest.partition("/")
    server = urlsplit(f"//{address}")
    greeting = [["AUTH", *([user] if user else []), password]] if password else []
    greeting += [["SELECT", database]] if database.strip("0") else []
    host = server.hostname or "localhost"
    with socket.create_connection((host, server.port or 6379), timeout=_TIMEOUT) as plain:
        connection = plain
        if scheme == "rediss":
            context = ssl.create_default_context()
            if parameters == "verify=none":
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
            connection = context.wrap_socket(plain, server_hostname=host)
        connection.sendall(b"".join(_encode(words) for words in greeting + commands))
        with connection.makefile("rb") as stream:
            return [_answer(stream) for _ in greeting + commands][len(greeting) :]


def _encode(words: list[str]) -> bytes:
    parts = [word.encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def _answer(stream: IO[bytes]) -> str:
    line = stream.readline().decode("utf-8", "replace").rstrip("\r\n")
    kind, text = line[:1], line[1:]
    if kind == "$":
        return "" if text == "-1" else stream.read(int(text) + 2)[:-2].decode("utf-8", "replace")
    if kind == "*":
        return " ".join(_answer(stream) for _ in range(int(text)))
    if kind not in {"+", "-", ":"}:
        raise OSError("the server closed the connection, or is not a Redis server")
    return line if kind == "-" else text


def missing_rights(url: str) -> list[str]:
    """Try what workers and programs do on two keys of its own; return what the server refused, as it says it."""
    name = f"doctor-{secrets.token_hex(8)}"
    result, once = f"leveret:result:{name}", f"leveret:once:{name}"
    commands = [
        ["EVAL", "return 1", "0"],
        ["HSETNX", result, "field", ""],
        ["HLEN", result],
        ["HGETALL", result],
        ["EXPIRE", result, "1"],
        ["SET", once, "job", "PX", "1000"],
        ["GET", once],
        ["PTTL", once],
        ["DEL", once],
    ]
    answers = ask(url, commands)
    refused = zip(commands, answers, strict=True)
    return [f"{words[0]}: {answer[1:]}" for words, answer in refused if answer.startswith("-")]


def evicts(url: str) -> str | None:
    """Return the policy by which a full server deletes keys; empty: it deletes none; None: its user may not ask."""
    [answer] = ask(url, [["INFO", "memory"]])
    if answer.startswith("-"):
        return None
    found = {name: value for name, _, value in (line.partition(":") for line in answer.splitlines())}
    limited = found.get("maxmemory", "0") != "0"
    policy = found.get("maxmemory_policy", "noeviction")
    return policy if limited and policy != "noeviction" else ""
