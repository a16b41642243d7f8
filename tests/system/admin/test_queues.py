"""`App.queues` shows what `leveret queues` shows, on each broker."""

from __future__ import annotations

import leveret
from support.processes import until


def test_an_app_sees_jobs_of_high_priority_and_the_queues_that_workers_read(broker):
    other = f"{broker.queue}-other"
    with leveret.App(broker.url) as app, leveret.App(broker.url) as elsewhere:
        task = app.task(name="ours", queue=broker.queue)(lambda: None)
        elsewhere.task(name="theirs", queue=other)(lambda: None)
        assert broker.queue not in [queue.name for queue in app.queues()]
        task.send()
        task.options(priority="high").send()
        with elsewhere.worker():
            until(lambda: other in [queue.name for queue in app.queues()], "the worker has reported")
            ready = {queue.name: queue.ready for queue in app.queues()}
    assert (ready[broker.queue], ready[f"{broker.queue}.priority.high"]) == (1, 1)
