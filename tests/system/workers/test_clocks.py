"""Workers whose clocks differ from their server's."""

from __future__ import annotations

import os
import subprocess
import uuid
from contextlib import ExitStack

import leveret
import pytest
from leveret._admin.jobs.diagnose import why
from leveret._tasks.publishing import connection_of
from support.processes import Worker, until

pytestmark = pytest.mark.more

SHIFTED_CLOCK = """
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static const long shift = atol(getenv("SHIFT"));
int clock_gettime(clockid_t clock, timespec* time) noexcept {
  const long failed = syscall(SYS_clock_gettime, clock, time);
  if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) time->tv_sec += shift;
  return failed;
}
"""


@pytest.mark.parametrize("kind", ["postgresql", "rabbitmq"])
def test_a_worker_with_a_wrong_clock_warns_and_is_listed(kind, url_on, node, effects, tmp_path):
    url = node.add_vhost(uuid.uuid4().hex) if kind == "rabbitmq" else url_on(kind)
    library = tmp_path / "clock.so"
    subprocess.run(["c++", "-shared", "-fPIC", "-xc++", "-", "-o", library], input=SHIFTED_CLOCK.encode(), check=True)

    def start(shift):
        environment = {**os.environ, "LD_PRELOAD": str(library), "SHIFT": shift}
        return Worker(effects, "--url", url, "--pool", "threads", environment=environment)

    with ExitStack() as stack, leveret.App(url) as app:
        right, ahead, behind = (stack.enter_context(start(shift)) for shift in ("0", "30", "-30"))
        until(lambda: len(app.workers()) == 3, "all are listed")
        ahead.wait_log("clock is more than 5 s ahead of")
        behind.wait_log("clock is more than 5 s behind")
        right.stop()
        assert not any("clock_skew" in line for line in right.log)
        ahead.stop()
        job = app.send_task("gated", [str(tmp_path / "effects"), 1, str(tmp_path / "gate")], queue="native")
        until(lambda: why(connection_of(app).client(), job.id).startswith("It has been running"), "it is not silent")
