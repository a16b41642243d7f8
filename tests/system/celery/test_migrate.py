"""`leveret celery migrate`, between Celery itself and leveret.celery. Celery is only imported by child processes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections import Counter
from contextlib import ExitStack

import pytest
from support.celery_releases import EXITED, MOMENT, counts, reasons
from support.pages import blocks
from support.paths import ROOT
from support.processes import LEVERET, PATIENCE, until
from support.redis_server import RedisServer

pytestmark = [pytest.mark.long("starts Celery and many commands"), pytest.mark.each_broker_in_ci]

MAIL = """mail.apply_async(VALUES, {"to": VALUES}, task_id="mail 1", queue="letters", priority=3, retries=2,
    expires=LATER, root_id="root", parent_id="parent", group_id="group", time_limit=900, soft_time_limit=800,
    headers={"tenant": "north"})"""
MAILED = [True, "letters", 3, MOMENT[:13], 2, "root", "parent", "group", [900, 800], "north"]
NIGHT = pytest.mark.nightly("CI has time for one case of each of Celery's brokers")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("rabbitmq", "sqlite"),
        pytest.param("redis", "postgresql", marks=NIGHT),
        pytest.param("rabbitmq", "rabbitmq+sqlite", marks=NIGHT),
    ],
)
def test_jobs_of_each_kind_move_or_stay_and_are_named(site_on, old, new):
    site = site_on(old, new)
    site.add("old", "app.conf.task_queue_max_priority = 9")
    site.add("new", "app.conf.task_queues = ['celery', 'letters']; app.conf.task_default_expires = 3600")
    site.python(
        "old",
        f"""{MAIL}
class Trap:
    def __reduce__(self): return os.mkdir, ("unpickled",)
def step(name, *args): return add.s(*args).set(task_id=name)
add.apply_async([1], task_id="later", eta=LATER, priority=9)
add.apply_async([2], task_id="packed", compression="bzip2")
add.apply_async([3], task_id="revoked")
add.apply_async([3], task_id="revoked-here")
add.apply_async([4], task_id="expired", headers={{"expires": "2020-01-01T00:00:00"}})
add.apply_async([5], task_id="linked", link=step("link", 1))
add.apply_async([None], task_id="fails", link_error=add.si(6).set(task_id="errback"))
(step("first", 1) | step("second", 2).set(queue="letters") | group(step("a", 1), step("b", 2)) | step("last", 1))()
group(step("member", 7))()
add.apply_async([Trap()], task_id="pickled", serializer="pickle")
add.apply_async([1], task_id="urgent", priority=5)
app.send_task("billing.charge", task_id="foreign")
chord([step("header", 1), step("header-2", 1) | step("header-3")])(add.s())
add.apply_async([1], task_id="twice", eta=LATER), add.apply_async([2], task_id="twice", eta=LATER)
with app.producer_or_acquire() as producer:
    producer.publish("{{", routing_key="celery", content_type="application/json", correlation_id="garbage")
    old = app.amqp.as_task_v1("protocol-1", "shop.add", [8], callbacks=[step("link-1", 1)])
    app.amqp.send_task_message(producer, "shop.add", old)
""",
    )
    site.python("new", "app.control.revoke('revoked-here')")
    (site.folder / "new/revoked.json").write_text('{"celery@one": ["revoked"]}')
    words = '"$OLD" "$NEW" --revoked revoked.json'
    assert counts(site.migrate(f"{words} --dry-run", expect=1)) == (11, 2, 6)
    report = site.migrate(words, expect=1)
    assert counts(report) == (10, 2, 7)
    assert report["queues"]["letters"] == {"moved": 1, "revoked": 0, "stayed": 0}
    expected = {"pickled": "never decoded", "urgent": "leveret_priorities", "foreign": "has no task"}
    expected |= {"header": "chord", "header-2": "chord", "twice": "has its id", "garbage": "cannot be read"}
    assert all(text in reasons(report)[job] for job, text in expected.items()), report
    assert not (site.folder / "new/unpickled").exists()
    assert "stays in celery: shop.add[pickled]: " in site.run(f"cd new && leveret celery -A shop migrate {words}", 1)

    with site.running("cd new && leveret celery -A shop worker -c 1"):
        assert site.mailed() == MAILED
        site.python(
            "new",
            """
results = {"packed": 2, "link": 6, "errback": 6, "last": 10, "member": 7, "link-1": 9}
assert {job: app.AsyncResult(job).get(timeout=100) for job in results} == results
for job in ("revoked", "revoked-here", "expired"):
    app.AsyncResult(job).get(timeout=100, propagate=False)
    assert app.AsyncResult(job).state == "REVOKED"
from leveret._tasks.publishing import connection_of
later = connection_of(app.leveret).client().look_up("later/1", lines=True)
assert (later.state, later.queue, later.due) == ("scheduled", "celery.priority.low", LATER.timestamp() * 1000)
assert json.loads(later.line)["expires_at"] > later.due
""",
        )
    ran = Counter(job for job, _, _ in site.runs())
    assert set(ran.values()) == {1}
    assert not ran.keys() & {"revoked", "revoked-here", "expired", "later", "twice"}


@NIGHT
@pytest.mark.parametrize(
    ("old", "new"),
    [("redis", "postgresql"), ("redis", "rabbitmq+redis"), ("rabbitmq", "rabbitmq"), ("rabbitmq", "rabbitmq+sqlite")],
)
def test_single_tasks_go_back_with_all_they_have_and_can_move_again(site_on, old, new):
    site = site_on(old, new)
    site.add("old", "app.conf.task_queue_max_priority = 9")
    site.add("new", "app.conf.task_queue_max_priority = 9; app.conf.task_queues = ['celery', 'letters']")
    site.knows_steps()
    has_chains = new not in {"rabbitmq", "rabbitmq+redis"}
    with site.running("cd new && leveret celery -A shop worker -c 1"):  # an earlier job with the id has finished
        site.python("new", "add.apply_async([0], task_id='mail 1').get(timeout=100)")
    (site.folder / "runs").write_text("")
    site.python(
        "new",
        f"""{MAIL}
add.apply_async([1], task_id="later", eta=LATER)
add.apply_async([[0] * 600_000], task_id="large")
add.apply_async([2], task_id="revoked").revoke()
add.apply_async([{{3}}], task_id="set")
app.leveret.tasks["shop.add"].send_many([(4,), (5,)])
if {has_chains}: (add.s(1) | add.s(2))()
""",
    )
    dry = site.back("--dry-run", expect=1)
    assert counts(dry) == (5, 0, 2) if new == "postgresql" else "not checked" in str(dry["notes"])
    report = site.back(expect=1)
    assert counts(report) == (5, 0, 1 + has_chains)
    assert "Celery cannot send" in reasons(report)["set"]
    assert counts(site.back(expect=1)) == (0, 0, 1 + has_chains)
    with site.running("cd old && celery -A shop worker -P solo -Q celery,letters --without-mingle"):
        assert site.mailed() == MAILED
        until(lambda: len(site.runs()) == 3, "the jobs that are due")
    assert sorted(values[:5] for _, _, values in site.runs()) == ["(4,)", "(5,)", "([0, "]
    assert counts(site.migrate(EXITED)) == (1, 0, 0)
    assert counts(site.back(expect=1))[0] == 1
    site.python(
        "old",
        """
later = app.connection().default_channel.basic_get("celery")
assert (later.headers["id"], datetime.fromisoformat(later.headers["eta"])) == ("later", LATER)
""",
    )


SENDER = """
import sys, threading
from shop import add
stopped = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), stopped.set())).start()
while not stopped.wait(0.05):
    print(add.apply_async([1], countdown=2).id, add.delay(1).id, flush=True)
"""


@pytest.mark.parametrize(
    ("old", "new"), [("redis", "sqlite"), pytest.param("rabbitmq", "rabbitmq+sqlite", marks=NIGHT)]
)
def test_a_site_follows_the_manual_to_leveret_and_back(site_on, old, new):
    site = site_on(old, new)
    page = blocks((ROOT / "docs/frameworks/celery-migration.md").read_text())
    dry_run, new_worker, save_revoked, migrate, old_worker, back = (each.text[2:].strip() for each in page)
    sent = []

    def sender(release):
        """Start a sender, and return what stops it."""
        (site.folder / release / "sender.py").write_text(SENDER)
        process = stack.enter_context(
            site.start(f"cd {release} && python sender.py", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        sent.extend(process.stdout.readline().split())
        return lambda: (process.stdin.close(), sent.extend(process.stdout.read().split()))

    def worker(command, package):
        """Start a worker, and return what stops it once it has run a job."""
        before, process = len(site.runs()), stack.enter_context(site.running(command))

        def stop():
            until(lambda: any(each[1] == package for each in site.runs()[before:]), package)
            process.terminate()
            assert process.wait(PATIENCE) == 0

        return stop

    with ExitStack() as stack:
        stop_old_worker, stop_old_sender = worker(old_worker, "celery"), sender("old")
        site.python("old", "for job in ('kept', 'revoked'): add.apply_async([1], task_id=job, eta=LATER)")
        until(site.runs, "Celery's worker")
        site.python("old", "app.control.revoke('revoked', reply=True, limit=1, timeout=100)")
        assert "still run" in site.run(dry_run)

        stop_new_worker, stop_new_sender = worker(new_worker, "leveret.celery"), sender("new")
        stop_old_sender()
        until(lambda: {job for job, _, _ in site.runs()} >= set(sent), "Celery's worker is idle")
        site.run(save_revoked)
        assert "still run" in site.run(migrate, expect=2)
        stop_old_worker()
        stop_old_sender = sender("old")  # one that the deployment has missed
        site.run(migrate, expect=(0, 1))
        stop_old_sender()
        site.run(f"{migrate} --workers-exited" if old == "rabbitmq" else migrate)
        site.python("new", "assert app.leveret.find_job('kept').state == 'scheduled'")

        stop_old_worker, stop_old_sender = worker(old_worker, "celery"), sender("old")
        assert "still run" in site.run(back, expect=2)
        stop_new_worker()
        site.run(back, expect=(0, 1))
        stop_new_sender()
        site.run(back)
        stop_old_sender()
        until(lambda: len(site.runs()) >= len(sent), "all jobs")
        stop_old_worker()
    times = Counter(job for job, _, _ in site.runs())
    assert [run for run in site.runs() if times[run[0]] > 1] == []
    assert times.keys() == set(sent)
    assert counts(site.migrate(EXITED)) == (1, 0, 0)  # the job for next month


@NIGHT
def test_a_job_that_becomes_due_during_the_way_back_returns_once(site_on):
    site = site_on("redis", "sqlite")
    site.knows_steps()
    site.python("new", "add.apply_async([1], task_id='due', eta=LATER)")
    site.add(
        "new",
        """
from leveret._admin.actions.waiting_jobs import run_now
from leveret.celery._migrate import back
def messages(client, queue, state, read=back.messages, **more):
    yield from read(client, queue, state, **more)
    if (queue, state) == ("celery", "scheduled") and app.leveret.job("due").state() == state:
        run_now(client, "due/1")
back.messages = messages
""",
    )
    assert counts(site.back()) == (1, 0, 0)


@NIGHT
def test_a_django_site_that_names_its_broker_in_its_own_setting(site_on):
    site = site_on("redis", "sqlite")
    site.python("old", "add.apply_async([1], task_id='later', eta=LATER)")
    (site.folder / "new/settings.py").write_text(f"SECRET_KEY = 'x'; LEVERET = {{'url': {site.new!r}}}")
    site.add("new", "app.conf.broker_url = None")
    site.environment["DJANGO_SETTINGS_MODULE"] = "settings"
    assert counts(site.migrate()) == (1, 0, 0)
    site.python("new", "import django; django.setup(); assert app.leveret.find_job('later').state == 'scheduled'")


@NIGHT
def test_redis_with_a_prefix_a_separator_and_the_jobs_of_a_killed_worker(site_on):
    site = site_on("redis", "sqlite")
    options = {"global_keyprefix": "shop[1]:", "sep": ":", "priority_steps": list(range(10))}
    site.add("old", f"app.conf.broker_transport_options = {options}")
    site.add("old", "app.conf.result_backend_transport_options = {'global_keyprefix': 'shop[1]:'}")
    site.python(
        "old",
        """
import kombu, redis
topic = kombu.Queue("feeds", kombu.Exchange("feeds", "topic"), "feed.#")
add.apply_async([1], task_id="held", eta=LATER, queue=topic, routing_key="feed.import")
assert app.connection().default_channel.basic_get("feeds")
add.apply_async([1], task_id="urgent", queue="rare:7", priority=3)
app.backend.mark_as_revoked(add.delay(1).id)
redis.from_url(app.conf.broker_url).lpush("visitors", "ann")
os._exit(0)
""",
    )
    report = site.migrate(expect=1)
    assert counts(report) == (0, 0, 3)
    assert "--transport-options" in reasons(report)[None]
    words = f""""$OLD" "$NEW" --transport-options '{json.dumps(options)}'"""
    assert "global_keyprefix" in site.back(expect=2)
    with RedisServer("appendonly no") as unused:
        assert "never used" in site.migrate(f'--back "$NEW" {unused.url}')["notes"][0]
    another_run = "import redis, subprocess\nlock = redis.from_url(app.conf.broker_url).pubsub()\n"
    another_run += "lock.subscribe('leveret-migrate:3:shop[1]:'); lock.get_message(timeout=60)\n"
    another_run += f"print(subprocess.getoutput({'cd ../new && leveret celery -A shop migrate ' + words!r}))"
    assert "another run" in site.python("old", another_run)
    assert "no worker reads" in report["notes"][0]
    assert site.migrate(f"{words} -Q feeds")["queues"].keys() == {"feeds"}
    assert counts(site.migrate(words)) == (1, 1, 0)
    site.python("new", "assert [app.leveret.find_job(job).queue for job in ('held', 'urgent')] == ['feeds', 'rare:7']")
    site.python(
        "old",
        """
import redis
client = redis.from_url(app.conf.broker_url)
assert not client.keys("*unacked*") and list(client.scan_iter(_type="list")) == [b"visitors"]
""",
    )


@NIGHT
def test_quorum_queues_and_delayed_delivery_move(site_on):
    site = site_on("rabbitmq", "sqlite")
    queues = """import kombu
app.conf.task_queues = [kombu.Queue("feeds", kombu.Exchange("site", "topic"), "feed", queue_arguments={"x-queue-type": "quorum"})]
"""  # noqa: E501
    site.add("old", queues)
    site.add("new", queues)
    site.python(
        "old",
        """
from kombu.transport import native_delayed_delivery as delays
app.conf.broker_transport_options = {"confirm_publish": True}
delays.declare_native_delayed_delivery_exchanges_and_queues(app.connection(), "quorum")
add.apply_async([1], task_id="later", eta=LATER, queue="feeds")
assert app.connection().default_channel.queue_declare("celery_delayed_21", passive=True).message_count == 1
for number in range(1000):
    add.apply_async([number], queue="feeds", serializer="json" if number % 3 else "pickle")
""",
    )
    assert counts(site.migrate('"$OLD" "$NEW" --dry-run', expect=1)) == (0, 0, 0)
    assert counts(site.migrate(expect=1)) == (667, 0, 334)
    assert counts(site.migrate(expect=1)) == (0, 0, 334)
    site.python("new", "job = app.leveret.find_job('later'); assert (job.queue, job.state) == ('feeds', 'scheduled')")
    site.python("new", "add.apply_async([2], task_id='soon', countdown=40, queue='feeds')")
    assert counts(site.back()) == (668, 0, 0)
    site.python(
        "old",
        """
import time
size = lambda queue: app.connection().default_channel.queue_declare(queue, passive=True).message_count
assert size("celery_delayed_21") == 1
while size("feeds") < 1001:
    time.sleep(0.5)
""",
    )
    assert counts(site.migrate(expect=1)) == (668, 0, 334)
    assert "134 more stay" in site.run('cd new && leveret celery -A shop migrate "$OLD" "$NEW"', 1)
    assert counts(site.migrate(expect=1)) == (0, 0, 334)


def test_one_virtual_host_for_both_is_refused_under_any_name(site_on):
    site = site_on("rabbitmq", "sqlite")
    other = site.old.replace("127.0.0.1", "localhost")
    assert "virtual host of its own" in site.migrate(f'"$OLD" {other}', expect=2)


@NIGHT
@pytest.mark.parametrize("old", ["redis", "rabbitmq"])
def test_errors_and_reports_have_no_password(site_on, old):
    site = site_on(old, "sqlite")
    scheme, address = site.old.partition("://")[0], site.old.rpartition("@")[2].rpartition("://")[2]
    for password, code in (("s3cret", 1), ("s3cret/s3cret", 2)):
        text = site.migrate(f'{scheme}://ann:{password}@{address} "$NEW"', expect=code)
        assert "s3cret" not in text
        assert len(text.splitlines()) == 1, text
    assert ":guest@" not in site.migrate(expect=1)["source"]
    assert "-Q" in site.migrate('"$OLD" "$NEW" --limit 5', expect=2)
    assert "--back" in site.migrate('"$NEW" "$OLD"', expect=2)


FILL = """
import socket, uuid
# Celery would otherwise connect again if a busy RabbitMQ reads nothing for a second, and lose what it had written.
app.conf.broker_transport_options = {"socket_settings": {socket.TCP_USER_TIMEOUT: 0}}
with app.producer_or_acquire() as producer:
    for number in range(COUNT):
        eta = LATER if number % 2 else None
        message = app.amqp.as_task_v2(str(uuid.uuid4()), "shop.add", [number], eta=eta)
        app.amqp.send_task_message(producer, "shop.add", message)
    while producer.channel.queue_declare("celery", passive=True).message_count < COUNT:
        pass
"""


@NIGHT
@pytest.mark.parametrize(
    ("old", "new"), [("redis", "sqlite"), ("rabbitmq", "postgresql"), ("redis", "rabbitmq+sqlite")]
)
def test_after_kills_and_ctrl_c_each_job_is_there_once(site_on, old, new):
    site = site_on(old, new)
    site.python("old", FILL.replace("COUNT", "2000"))
    site.add(
        "new",
        """
import leveret
class Stop(leveret.Middleware):
    def sending(self, job):
        if job.args[0] == int(os.environ.get("AT", -1)):
            os.kill(os.getpid(), int(os.environ["SIGNAL"]))
app.conf.task_annotations = {"shop.add": {"leveret": {"middleware": [Stop()]}}}
""",
    )
    for at, number, code in ((400, signal.SIGKILL, -9), (900, signal.SIGINT, 1), (1500, signal.SIGKILL, -9)):
        site.environment |= {"AT": str(at), "SIGNAL": str(int(number))}
        report = site.migrate(expect=code)
        assert number == signal.SIGKILL or counts(report) == (3 * 256, 0, 0), report["left"][:3]
    del site.environment["AT"]
    assert counts(site.migrate()) == (2000 - 5 * 256, 0, 0)
    assert counts(site.migrate()) == (0, 0, 0)
    assert counts(site.back()) == (2000, 0, 0)


COUNT_CALLS = """
import atexit, itertools, pathlib, sys
calls = itertools.count(1)
sys.settrace(lambda *_: next(calls) and None)
atexit.register(lambda: pathlib.Path("../calls").write_text(str(next(calls))))
"""


@pytest.mark.nightly("moves 100,000 jobs")
@pytest.mark.parametrize("old", ["redis", "rabbitmq"])
def test_many_jobs_move_with_level_work_for_each_and_in_level_memory(site_on, old):
    site = site_on(old, "sqlite")
    site.add("new", COUNT_CALLS)
    peaks, calls = [], []
    for count in (10_000, 100_000):
        site.python("old", FILL.replace("COUNT", str(count)))
        words = [LEVERET, "celery", "-A", "shop", "migrate", site.old, site.new, "--json"]
        with subprocess.Popen(words, cwd=site.folder / "new", stdout=subprocess.PIPE) as process:
            assert json.loads(process.stdout.read())["moved"] == count
            peaks.append(os.wait4(process.pid, 0)[2].ru_maxrss)
        calls.append(int((site.folder / "calls").read_text()) / count)
    assert 0 < calls[1] < min(1.1 * calls[0], 1000), calls
    assert peaks[1] < 1.25 * peaks[0]
