"""Free TCP ports for the servers of tests, which run in several processes at once."""

from __future__ import annotations

import random
import socket

__all__ = ["TOOLS_PORTS", "free_port"]

_PORTS = range(20_000, 32_000)
"""Below the ports that the kernel gives to clients, so that no connection takes a port before its server listens."""
TOOLS_PORTS = range(32_000, 32_768)
"""For programs that pick the first free port of a range themselves."""


def free_port() -> int:
    """Returns a free TCP port of 127.0.0.1. No other process gets it from this function until this process exits."""
    chance = random.SystemRandom()
    while True:
        port = chance.choice(_PORTS)
        # An abstract socket name reserves the port. The kernel releases the name however this process exits.
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            claim.bind(f"\0leveret-tests-port-{port}")
        except OSError:
            claim.close()
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                claim.close()
                continue
        claim.detach()  # stays open
        return port
