"""Lives through a day of the model test in a full broker.

    python tests/faults/full_day.py SETUP [--seed 0] [--divide 1]

The broker has 300,000 queued, 300,000 scheduled, 100,000 dead and 100,000 parked jobs behind 50,000 keys, in queues
that the day does not use. The exit code is 1 if a rule was broken, or if the day has changed those jobs.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import leveret
from support.full_broker import LIMIT, Size, counts, fill

from faults.asking import WAYS
from faults.day import report
from faults.model import SLACK, plan_for
from faults.real_day import RealDay, broker_of
from faults.rules import judge

if TYPE_CHECKING:
    from collections.abc import Iterator


def live_beside_others(day: RealDay) -> None:
    """Live through a day. Its lists, which expect an empty broker, leave out the other jobs."""
    all_jobs, all_limits = leveret.App.jobs, leveret.App.limits

    def jobs(app: leveret.App, queue: str | None = None, **filters: Any) -> Iterator[leveret.JobInfo]:
        for name in [queue] if queue else day.queues:
            with suppress(leveret.NotFound):
                yield from all_jobs(app, queue=name, **filters)

    def limits(app: leveret.App, name: str | None = None) -> Iterator[leveret.LimitInfo]:
        return (each for each in all_limits(app, name) if each.name != LIMIT)

    with mock.patch.multiple(leveret.App, jobs=jobs, limits=limits), mock.patch.dict(WAYS):
        del WAYS["the SQL view"]  # it parses every job of the broker
        day.live()


def main() -> int:
    """Fill a broker, and live through the day."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("setup", choices=["sqlite", "postgresql"])
    parser.add_argument("--seed", type=int, default=0, help="of the day; faults of odd ones may remove the other jobs")
    parser.add_argument("--divide", type=int, default=1, help="with 10, the broker has a tenth of the jobs")
    parser.add_argument("--slack", type=float, default=SLACK, help="seconds by which a busy machine may be late")
    arguments = parser.parse_args()
    plan, size = plan_for(arguments.setup, arguments.seed), Size().divided(arguments.divide)
    folder = Path(tempfile.mkdtemp(prefix="leveret-day-"))
    broker = broker_of(plan, folder, "")
    try:
        broker.start()
        began = time.monotonic()
        fill(broker.direct_url, size)
        print(f"filled with {sum(size):,} jobs in {time.monotonic() - began:.0f} s", flush=True)
        day = RealDay(plan, folder, broker, arguments.slack)
        live_beside_others(day)
        left = counts(broker.direct_url)
    finally:
        broker.stop()
    story = day.story()
    failure = report(story, judge(story))
    if left != size._asdict() and not story.faults:
        failure += f"\nof the other jobs, {size}, these are left: {dict(left)}"
    if failure:
        print(f"{failure}\nledger and logs: {folder}")
        return 1
    shutil.rmtree(folder)
    print(f"{arguments.setup} {arguments.seed}: good; {len(story.lives)} jobs")
    return 0


if __name__ == "__main__":
    sys.exit(main())
