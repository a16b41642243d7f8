"""Marking as done and erasing on the brokers that need a server. tests/python/admin has the details."""

import uuid

import leveret
import pytest
from leveret.errors import NotFound, Unsupported
from support.processes import PATIENCE, until


@pytest.mark.parametrize("kind", ["postgresql", "rabbitmq", "rabbitmq with sqlite"])
def test_a_dead_job_is_marked_as_done_and_others_are_erased(kind, url_on):
    queue = f"jobs-{uuid.uuid4().hex[:12]}"
    with leveret.App("?results=".join(map(url_on, kind.split(" with ")))) as app:

        @app.task(queue=queue, max_retries=0)
        def pay(who: str) -> int:
            raise OSError(f"no answer for {who}")

        def dead():
            return sorted(job.args[0] for job in app.jobs(state="dead", queue=queue))

        ann, bob, *_ = (pay.send(who) for who in ("ann", "bob", "eve", "joe"))
        with app.worker():
            until(lambda: len(dead()) == 4, "all are dead")
        app.mark_done(ann.id, 7)
        assert (app.erase(bob.id), app.erase(queue=queue, contains="eve"), dead()) == (1, 1, ["joe"])
        with pytest.raises(NotFound):
            app.erase("order-99")
        if kind == "rabbitmq":
            with pytest.raises(Unsupported, match="keeps finished jobs only in a store"):
                app.erase(state="succeeded")
        else:
            assert app.job(ann.id).result(PATIENCE) == 7
            assert (app.erase(ann.id), app.find_job(ann.id), app.find_job(bob.id)) == (1, None, None)
