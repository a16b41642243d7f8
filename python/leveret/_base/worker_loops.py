"""The event loops of this process's workers. Not in awaiting.py, because that imports asyncio."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

worker_loops: list[tuple[object, Callable[[], asyncio.AbstractEventLoop]]] = []
"""The apps that workers of this process run, with the loops of their coroutines."""
os.register_at_fork(after_in_child=worker_loops.clear)
