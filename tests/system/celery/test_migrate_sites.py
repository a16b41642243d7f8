"""Sites with real settings move to Leveret and back. The workers of both sides count what they run."""

import json
from typing import NamedTuple

import pytest
from support.celery_releases import EXITED, counts, reasons
from support.processes import until

pytestmark = [pytest.mark.long("starts workers of Celery and of Leveret"), pytest.mark.each_broker_in_ci]


class Row(NamedTuple):
    old: str
    """Celery's broker."""
    settings: str = ""
    """Those of the old release. The new one has dropped them."""
    options: dict | None = None
    """The old `broker_transport_options`."""
    given: tuple[str, ...] = ()
    """The options that the operator remembers."""
    kept: str = ""
    """The settings of the new release."""
    new: str = "sqlite"


def only(serializer):
    return f"task_serializer={serializer!r}, accept_content=[{serializer!r}], result_accept_content=['json']"


def topics(arguments=None):
    queue = f"Queue(name, Exchange('site', 'topic'), f'task.{{name}}', queue_arguments={arguments})"
    return f"task_queues=[{queue} for name in ('celery', 'mail')]"


PRETIX = {"sep": ":", "priority_steps": [0, 4, 8], "queue_order_strategy": "priority"}
ONYX = PRETIX | {"priority_steps": [0, 1, 2, 3, 4], "retry_on_timeout": True, "socket_keepalive": True}
CONFIRMS = "broker_transport_options={'confirm_publish': True}"
QUORUM = topics({"x-queue-type": "quorum"})
SITES = {
    "pretix": Row("redis", "", PRETIX, ("sep",)),
    "onyx": Row("redis", "task_acks_late=True", ONYX, tuple(ONYX), new="postgresql"),
    "paperless": Row(
        "redis",
        "task_serializer='pickle', accept_content=['application/json', 'application/x-python-serialize'], "
        "worker_send_task_events=True, task_send_sent_event=True",
        {"global_keyprefix": "paperless"},
        ("global_keyprefix",),
    ),
    "defaults": Row("redis", new="rabbitmq+sqlite"),
    "steps-without-0": Row("redis", "", {"priority_steps": [1, 5, 9]}, ("priority_steps",)),
    "topics": Row("redis", topics()),
    "yaml": Row("redis", only("yaml")),
    "protocol-1": Row("redis", "task_protocol=1, task_compression='gzip'"),
    "msgpack-with-confirms": Row(
        "rabbitmq", f"{only('msgpack')}, {CONFIRMS}", kept=f"{CONFIRMS}, accept_content=['msgpack']"
    ),
    "pickle": Row("rabbitmq", only("pickle")),
    "priorities": Row("rabbitmq", "task_queue_max_priority=9, worker_enable_remote_control=False", new="postgresql"),
    "quorum": Row("rabbitmq", f"{QUORUM}, {CONFIRMS}", kept=f"{QUORUM}, {CONFIRMS}", new="rabbitmq+sqlite"),
}
IN_CI = {"pretix", "msgpack-with-confirms"}
NIGHT = pytest.mark.nightly("CI has time for one site on each of Celery's brokers")
SEND = """
more = {"serializer": "json"} if app.conf.task_serializer == "pickle" else {}
for queue in ("celery", "mail"):
    for priority in (0, 3, 5, 9):
        add.apply_async([priority], task_id=f"WAY-{queue}-{priority}", queue=queue, priority=priority, **more)
add.apply_async([1], task_id="WAY-soon", queue="mail", countdown=2, **more)
chain(add.s(2).set(task_id="WAY-chain", queue="mail", priority=5, **more)).apply_async()
"""


def expected(way, package):
    jobs = {f"{queue}-{priority}": priority for queue in ("celery", "mail") for priority in (0, 3, 5, 9)}
    return [[f"{way}-{job}", package, f"({value},)"] for job, value in (jobs | {"soon": 1, "chain": 2}).items()]


@pytest.mark.parametrize("name", [pytest.param(name, marks=() if name in IN_CI else NIGHT) for name in SITES])
def test_each_job_runs_once_on_the_other_side(site_on, name):
    row = SITES[name]
    site = site_on(row.old, row.new)
    site.add("old", f"app.conf.broker_transport_options = {row.options or {}}")
    site.add("new", "app.conf.leveret_priorities |= {0: 'normal', 5: 'normal'}")
    for release, settings in (("old", row.settings), ("new", row.kept)):
        site.add(release, f"from kombu import Exchange, Queue\napp.conf.update({settings})")
    given = f"--transport-options '{json.dumps({key: row.options[key] for key in row.given})}'"
    worker = "-P threads -Q celery,mail --without-gossip"
    if name == "quorum":
        with site.celery_worker(worker):  # it declares the queues of delayed delivery
            pass

    site.python("old", SEND.replace("WAY", "over") + "add.apply_async([1], eta=LATER, queue='mail', **more)")
    assert counts(site.migrate(f"{EXITED} {given}")) == (11, 0, 0)
    with site.running("cd new && leveret celery -A shop worker -P threads -c 1 -Q celery,mail"):
        until(lambda: len(site.runs()) >= 10, "Leveret's worker")

    site.python("new", SEND.replace("WAY", "back"))
    with site.celery_worker(worker):
        report = site.back(given)
        assert counts(report) == (11, 0, 0)
        until(lambda: len(site.runs()) >= 20, "Celery's worker")
    assert sorted(site.runs()) == sorted(expected("over", "leveret.celery") + expected("back", "celery"))
    assert ("plain list" in str(report["notes"])) == (row.old == "redis" and "priority_steps" not in row.given)

    if name not in IN_CI:  # only the job for next month is left, and Celery has it
        assert counts(site.back(given)) == (0, 0, 0)
        report = site.migrate(f"{EXITED} {given}", expect=int(name == "pickle"))
        assert report["queues"].keys() == {"mail"}
        assert sum(counts(report)) == 1, reasons(report)
