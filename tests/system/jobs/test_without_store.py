"""What RabbitMQ cannot do without a store is refused, or said."""

import json
import uuid

import leveret as library
import pytest
from leveret.celery import Celery
from support.processes import leveret

REFUSAL = 'cannot send a job with the id "order-17".*results='


@pytest.fixture
def url(node):
    return node.add_vhost(uuid.uuid4().hex)


class Naming(library.Middleware):
    def sending(self, job):
        job.id = "order-17"


def test_each_way_to_choose_an_id_is_refused(url):
    with library.App(url) as app, library.App(url, middleware=[Naming()]) as naming:
        pack = app.task(name="pack")(lambda: None)
        sends = [
            pack.options(id="order-17").send,
            lambda: pack.send_many([pack.options(id="order-17").args()]),
            lambda: app.send_task("pack", id="order-17"),
            lambda: naming.send_task("pack"),
        ]
        for send in sends:
            with pytest.raises((library.Unsupported, library.SendManyError), match=REFUSAL):
                send()
        assert "order-17" in leveret("send", "pack", "--id", "order-17", "--url", url, expect=2).stderr
        assert [queue for queue in app.queues() if queue.ready] == []


def test_celerys_task_id_is_accepted(url):
    with Celery("shop", broker=url) as celery:
        assert celery.send_task("shop.mail", task_id="mail-17").id == "mail-17"
        mail = celery.task(name="shop.mail")(lambda: None)
        assert len(celery.leveret.tasks[mail.name].send_many([(), ()])) == 2  # Celery gives each an id


def test_a_purge_fails_only_if_scheduled_jobs_stay(url):
    words = "purge", "mail", "--url", url, "--yes"
    with library.App(url) as app:
        app.send_task("mail", queue="mail", ignore_result=True)
        assert leveret(*words).stdout == "mail: deleted 1 job\n"
        for delay in (0, 3600):
            app.send_task("mail", queue="mail", ignore_result=True, delay=delay)
    purged = leveret(*words, expect=1)
    assert purged.stdout == "mail: deleted 1 job\n"
    assert "scheduled jobs and retries stay, and will run: RabbitMQ's delay queues have 1 message" in purged.stderr
    assert "scheduled" in json.loads(leveret(*words, "--json", expect=1).stdout)["stays"]
    leveret(*words, "--dead")
    with Celery("shop", broker=url) as celery, pytest.warns(RuntimeWarning, match="scheduled jobs and retries stay"):
        celery.control.purge()
