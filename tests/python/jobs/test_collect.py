"""What event loops are told of results that came."""

from __future__ import annotations

import asyncio
import sys
import threading
from typing import Any

from leveret._jobs.collect import Arrivals


def test_no_arrival_stays_behind_whoever_tells_of_it_meanwhile() -> None:
    number = 100_000
    before = sys.getswitchinterval()

    async def take_all() -> None:
        arrivals: Any = Arrivals()

        def put() -> None:
            for n in range(number):
                arrivals.put(n)

        threads = [threading.Thread(target=put) for _ in range(2)]
        for thread in threads:
            thread.start()
        got = 0
        while got < 2 * number:
            got += len(await asyncio.wait_for(arrivals.take(), 60))
        for thread in threads:
            thread.join()

    sys.setswitchinterval(1e-5)
    try:
        for _ in range(5):
            asyncio.run(take_all())
    finally:
        sys.setswitchinterval(before)
