"""`migrate` is killed at chosen points, or meets a full queue or a wrong address. Workers count what they run."""

from urllib.parse import urlsplit
from uuid import NAMESPACE_OID, uuid5

import amqp
import pytest
import redis
from support.celery_releases import counts, ran, reasons, with_quorum_queue
from support.postgresql_schema import query
from support.processes import until

pytestmark = [pytest.mark.long("starts Celery and many commands"), pytest.mark.each_broker_in_ci]
NIGHT = pytest.mark.nightly("CI has time for few runs of Celery")
FULL = {"x-max-length": 3, "x-overflow": "reject-publish"}
BACK = '--back "$NEW" "$OLD"'

KILLS = """
import amqp, itertools
from leveret.celery._migrate import back, forward
def kill_after(owner, name, number=1, having=b""):
    real, calls = getattr(owner, name), itertools.count(1)
    def call(self, first, *args, **kwargs):
        answer = real(self, first, *args, **kwargs)
        if (not having or having in bytes(first)) and next(calls) == number:
            os.kill(os.getpid(), 9)
        return answer
    setattr(owner, name, call)
if "KILL" in os.environ:
    eval(f"kill_after({os.environ['KILL']})")
"""
AFTER_A_COPY = "amqp.transport.TCPTransport, 'write', 2, b'shop.add'"


def connect(url):
    parts = urlsplit(url)
    return amqp.Connection(f"{parts.hostname}:{parts.port}", virtual_host=parts.path[1:])


def kill(site, point, words='"$OLD" "$NEW"'):
    """Run the command until it is killed, and wait until RabbitMQ has noticed that."""
    if KILLS not in (site.folder / "new/shop.py").read_text():
        site.add("new", KILLS)
    site.run(f'cd new && env KILL="{point}" leveret celery -A shop migrate {words}', expect=-9)
    source = site.new if words == BACK else site.old

    def is_unlocked():
        with connect(source) as connection, pytest.raises((amqp.NotFound, amqp.ResourceLocked)) as caught:
            connection.channel().queue_declare("leveret-migrate.lock", passive=True)
        return caught.type is amqp.NotFound

    until(lambda: source.startswith("redis") or is_unlocked(), "the end of the connection")


def send(site, release, jobs, options=""):
    site.python(release, f"for n in range({jobs}): add.apply_async([n], task_id=f'{{n:03}}', {options})")
    return [f"{n:03}" for n in range(jobs)]


def run_by_celery(site, at_least):
    with site.running("cd old && celery -A shop worker -P solo --without-mingle"):
        return run_to_the_end(site, "old", at_least)


def run_by_leveret(site, at_least):
    with site.running("cd new && leveret celery -A shop worker -P threads -c 1"):
        return run_to_the_end(site, "new", at_least)


def run_to_the_end(site, release, at_least):
    def jobs():
        return [job for job in ran(site) if not job.startswith("end")]

    until(lambda: len(jobs()) >= at_least, "the jobs")
    last = f"end{len(ran(site))}"
    site.python(release, f"add.apply_async([0], task_id={last!r})")
    until(lambda: last in ran(site), "the end of the queue")
    return jobs()


@NIGHT
def test_a_queue_with_a_delivery_limit_of_0_is_not_read(site_on):
    others = FULL | {"x-dead-letter-exchange": "", "x-single-active-consumer": True}
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), others | {"x-delivery-limit": 0})
    jobs = send(site, "old", 2)
    assert "x-delivery-limit of 0" in str(site.migrate(expect=1)["notes"])
    assert run_by_celery(site, 2) == jobs


@NIGHT
def test_a_kill_drops_only_one_of_the_jobs_at_their_delivery_limit(site_on):
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), {"x-delivery-limit": 1})
    send(site, "old", 9, "serializer='pickle'")
    with connect(site.old) as connection:
        with connection.channel() as channel:
            assert all(channel.basic_get("celery") for _ in range(9))
        until(lambda: connection.channel().queue_declare("celery", passive=True).message_count == 9, "their return")
    kill(site, "forward.Forward, '_stays', 5")
    assert counts(site.migrate(expect=1)) == (0, 0, 8)
    assert len(set(found := run_by_celery(site, 8))) == len(found) == 8


@NIGHT
@pytest.mark.parametrize("arguments", [{}, {"x-single-active-consumer": True}])
def test_urgent_jobs_that_stay_are_named_once_and_hide_no_others(site_on, arguments):
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), arguments)
    marked = "headers={'x-leveret-copied-by': 'migrate'}"
    send(site, "old", 20, f"{marked}, **(dict(serializer='pickle', priority=9) if n < 3 else {{}})")
    assert counts(site.migrate(expect=1)) == (17, 0, 3)
    assert run_by_celery(site, 3) == ["000", "001", "002"]


@NIGHT
def test_a_queue_above_its_max_length_loses_no_job_that_stays(site_on):
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), FULL)
    site.python(
        "old",
        """
app.conf.broker_transport_options = {}
with app.producer_or_acquire() as producer:
    producer.channel.tx_select()  # the queue takes all messages of one commit
    for n in range(9):
        add.apply_async([n], task_id=str(n), producer=producer, serializer="pickle" if n < 3 else "json")
    producer.channel.tx_commit()
""",
    )
    report = site.migrate(expect=1)
    assert (counts(report), "refused" in str(report["notes"])) == ((6, 0, 3), False)
    with site.running("cd old && celery -A shop worker -P solo --without-mingle"):
        until(lambda: ran(site) == ["0", "1", "2"], "the jobs")


@pytest.mark.parametrize("new", ["sqlite", pytest.param("rabbitmq+sqlite", marks=NIGHT)])
def test_jobs_that_a_full_queue_of_celerys_refuses_stay_in_leveret(site_on, new):
    site = with_quorum_queue(site_on("rabbitmq", new), FULL)
    send(site, "old", 4)
    site.python("new", "add.apply_async([1], task_id='full'); add.apply_async([1], queue='mail')")
    report = site.back("-Q celery,mail", expect=1)
    assert (counts(report), "max-length" in reasons(report)["full"]) == ((1, 0, 1), True)
    assert run_by_leveret(site, 1) == ["full"]


@NIGHT
def test_kills_on_the_way_back_make_no_job_dead_with_a_sql_store(site_on):
    site = site_on("redis", "rabbitmq+sqlite")
    jobs = send(site, "new", 5)  # without acks_late, they have max_crashes=1
    for point in (AFTER_A_COPY, *["back.Back, '_move'"] * 3):
        kill(site, point, BACK)
    assert run_by_leveret(site, 5) == jobs


@NIGHT
def test_the_way_back_leaves_ordered_jobs_in_their_order(site_on):
    site = site_on("redis", "rabbitmq")
    site.add("new", "@app.leveret.task(queue='celery', ordered=True, key='key')\ndef step(key: int, n: int): add(n)")
    site.python("new", "for n in range(3): step.send(0, n)")
    assert counts(site.back(expect=1)) == (0, 0, 3)
    with site.running("cd new && leveret celery -A shop worker -P threads -c 1"):
        until(lambda: len(site.runs()) >= 3, "the jobs")
    assert [values for _, _, values in site.runs()] == ["(0,)", "(1,)", "(2,)"]


@NIGHT
def test_the_way_back_counts_no_crash_of_a_job_in_quarantine(site_on):
    site = site_on("redis", "rabbitmq+sqlite")
    site.python(
        "new",
        """
from leveret._tasks.publishing import connection_of
connection_of(app.leveret).client().declare("celery.suspects")
add.apply_async([1], task_id="job", leveret={"max_crashes": 3})
""",
    )
    with connect(site.new) as connection:
        channel = connection.channel()
        message = channel.basic_get("celery", no_ack=True)
        message.properties["application_headers"] = {**(message.headers or {}), "x-leveret-suspect": "single"}
        channel.basic_publish_confirm(message, routing_key="celery.suspects")
        channel.basic_reject(channel.basic_get("celery.suspects").delivery_tag, requeue=True)
    for _ in range(2):
        assert "let a Leveret worker finish" in str(site.back(expect=1))
    assert run_by_leveret(site, 1) == ["job"]


@NIGHT
@pytest.mark.parametrize("old", ["redis", "rabbitmq"])
def test_jobs_go_back_to_another_place_than_their_origin_only_if_a_worker_answers(site_on, node, old):
    site = site_on(old, "sqlite")
    jobs = send(site, "old", 1)
    site.migrate()
    right = site.old
    other = right[:-1] + "4" if old == "redis" else node.add_vhost(right.rpartition("/")[2] + "x")
    site.environment["OLD"] = other
    site.add("old", f"app.conf.broker_url = {other!r}")
    site.knows_steps()
    assert "the site has moved from" in reasons(site.back(expect=1))["000"]
    assert site.migrate(f'--back "$NEW" {right.replace("127.0.0.1", "localhost")} --dry-run')["moved"] == 1
    with site.celery_worker():
        site.back()
        until(lambda: ran(site) == jobs, "the job")


@NIGHT
def test_a_job_stays_if_the_stopped_workers_of_a_virtual_host_have_not_read_its_queue(site_on):
    site = site_on("rabbitmq", "sqlite")
    with site.celery_worker():
        site.python("new", "add.delay(1); add.apply_async([1], task_id='video', queue='video')")
    report = site.back(expect=1)
    assert (counts(report), "never read" in reasons(report)["video"]) == ((1, 0, 1), True)
    assert counts(site.back("-Q video")) == (1, 0, 0)


@pytest.mark.parametrize(
    ("old", "new", "ignores_results"),
    [
        ("redis", "sqlite", True),
        pytest.param("redis", "sqlite", False, marks=NIGHT),
        pytest.param("rabbitmq", "postgresql", True, marks=NIGHT),
        pytest.param("rabbitmq", "postgresql", False, marks=NIGHT),
        pytest.param("redis", "rabbitmq+sqlite", True, marks=NIGHT),
        pytest.param("redis", "rabbitmq+sqlite", False, marks=NIGHT),
    ],
)
def test_jobs_that_have_finished_since_a_kill_do_not_move_again(site_on, old, new, ignores_results):
    site = site_on(old, new)
    site.add("old", f"app.conf.task_ignore_result = {ignores_results}")
    site.python(
        "old",
        """
add.apply_async([1], task_id="plain"), add.apply_async([1], task_id="again")
add.apply_async([None], task_id="fails")
(add.s(1).set(task_id="first") | add.s(2).set(task_id="second"))()
""",
    )
    kill(site, "forward.Forward, 'move'")
    jobs = run_by_leveret(site, 5)
    site.python("old", "add.apply_async([1], task_id='again')")
    assert counts(site.migrate()) == (5, 0, 0)
    assert run_by_leveret(site, 6) == ["again", *jobs]


@NIGHT
@pytest.mark.parametrize(("old", "new"), [("redis", "postgresql"), ("rabbitmq", "rabbitmq+redis")])
def test_each_job_runs_once_if_the_command_is_killed_again_and_again_beside_a_worker(site_on, old, new):
    site = site_on(old, new)
    site.add("old", "app.conf.task_ignore_result = True")
    jobs = site.python("old", "for _ in range(800): print(add.delay(1).id)").split()
    with site.running("cd new && leveret celery -A shop worker -P threads -c 1"):
        for point in ("'_job', 100", "'_job', 50", "'move', 2", "'_count', 300"):
            kill(site, f"forward.Forward, {point}")
        site.migrate()
        assert run_to_the_end(site, "new", 800) == sorted(jobs)


def kill_in_a_send(site, job, is_published):
    """Leave what a kill leaves when the store has reserved an id, and has not heard of RabbitMQ's confirmation.

    The command has no failpoint there. So it is killed before or after the send, and this writes the reservation.
    """
    kill(site, f"forward.Forward, {'move' if is_published else '_job'!r}")
    site.python(
        "new",
        f"""
from leveret._tasks.publishing import connection_of
from leveret.celery._state import stored_id
job = stored_id({job!r})
reserved, sent = f"?{{job}}/1 killed", f"!{{job}}/1" * {is_published}
assert connection_of(app.leveret).client().exchange(f"id:{{job}}", sent, reserved, 3_600_000) == reserved
""",
    )


IN_A_SEND = pytest.mark.parametrize("is_published", [False, True], ids=["reserved", "published"])


@pytest.mark.parametrize("new", ["rabbitmq+redis", pytest.param("rabbitmq+sqlite", marks=NIGHT)])
@IN_A_SEND
def test_a_job_whose_send_a_kill_has_cut_off_runs_once(site_on, is_published, new):
    site = site_on("redis", new)
    (job,) = site.python("old", "print(add.delay(1, 2).id)").split()
    kill_in_a_send(site, job, is_published)
    assert counts(site.migrate()) == (1, 0, 0)
    assert run_by_leveret(site, 1) == [job]
    assert site.python("new", f"print(app.AsyncResult({job!r}).get(timeout=60))") == "3\n"


@NIGHT
@IN_A_SEND
def test_a_chain_whose_send_a_kill_has_cut_off_runs_once(site_on, is_published):
    site = site_on("redis", "rabbitmq+sqlite")
    site.python("old", "(add.s(1).set(task_id='first') | add.s(2).set(task_id='second'))()")
    kill_in_a_send(site, f"migrated-{uuid5(NAMESPACE_OID, 'first').hex}", is_published)
    assert counts(site.migrate()) == (1, 0, 0)
    assert run_by_leveret(site, 2) == ["first", "second"]


@NIGHT
@pytest.mark.parametrize("new", ["rabbitmq+redis", "rabbitmq+sqlite"])
def test_a_job_moves_although_a_second_kill_has_left_only_its_outdated_copy(site_on, new):
    site = site_on("redis", new)
    (job,) = site.python("old", "print(add.delay(1, 2).id)").split()
    kill_in_a_send(site, job, is_published=True)
    kill(site, "forward.Forward, '_was_sent'")
    assert run_by_leveret(site, 0) == []
    assert counts(site.migrate()) == (1, 0, 0)
    assert run_by_leveret(site, 1) == [job]


@NIGHT
@pytest.mark.parametrize("new", ["rabbitmq+redis", "rabbitmq+sqlite"])
@pytest.mark.parametrize("is_skipped", [False, True], ids=["waiting", "skipped"])
def test_a_job_with_an_outdated_copy_is_pending_and_goes_back_once(site_on, new, is_skipped):
    site = site_on("rabbitmq", new)
    (job,) = site.python("old", "print(add.delay(1, 2).id)").split()
    kill_in_a_send(site, job, is_published=True)
    site.migrate()
    with connect(site.new) as connection:
        channel = connection.channel()
        outdated, valid = (channel.basic_get("celery", no_ack=True) for _ in range(2))
        channel.basic_publish_confirm(outdated, routing_key="celery")
        assert not is_skipped or run_by_leveret(site, 0) == []
        channel.basic_publish_confirm(valid, routing_key="celery")
    assert site.python("new", f"print(app.AsyncResult({job!r}).state)") == "PENDING\n"
    until(lambda: site.python("new", "print(len(app.leveret.workers()))") == "0\n", "the worker's end")
    assert counts(site.back()) == (1, 0, 0)
    assert run_by_celery(site, 1) == [job]


@NIGHT
def test_a_copy_is_outdated_for_366_days_and_runs_after_that(site_on):
    site = site_on("redis", "rabbitmq+redis")
    (job,) = site.python("old", "print(add.delay(1, 2).id)").split()
    kill_in_a_send(site, job, is_published=True)
    site.migrate()
    with redis.Redis.from_url(site.new.partition("results=")[2]) as store:
        (key,) = store.keys("*celery/begun/*")
        assert round(store.ttl(key) / 86_400) == 366
        store.delete(key)
    assert run_by_leveret(site, 2) == [job, job]


@NIGHT
def test_a_job_moves_after_a_kill_although_an_earlier_one_with_its_id_and_arguments_has_run(site_on):
    site = site_on("redis", "sqlite")
    site.python("new", "add.apply_async([1], task_id='report')")
    assert run_by_leveret(site, 1) == ["report"]
    site.python("old", "add.apply_async([1], task_id='report')")
    kill(site, "forward.Forward, '_job'")
    assert counts(site.migrate()) == (1, 0, 0)
    assert run_by_leveret(site, 2) == ["report", "report"]


@NIGHT
def test_a_moved_job_runs_and_the_worker_warns_if_the_store_refuses_its_marker(site_on):
    site = site_on("redis", "postgresql")
    jobs = send(site, "old", 2)
    site.migrate()
    query(site.new, "ALTER TABLE leveret.once ADD CHECK (position('celery/begun/' IN key) = 0)")
    with site.running("cd new && leveret celery -A shop worker -P threads -c 1 > ../log 2>&1"):
        assert run_to_the_end(site, "new", 2) == jobs
    assert (site.folder / "log").read_text().count("cannot store that a moved job has begun") == 2


LATER_RUN = """
from leveret.celery._migrate import open_batches
clock = open_batches.wall_clock
open_batches.wall_clock = lambda: clock() + int(os.environ.get("HOURS", 0)) * 3_600_000
"""


@NIGHT
@pytest.mark.parametrize(("hours", "runs"), [(7 * 24 - 1, 1), (7 * 24, 2)])
def test_the_jobs_of_a_killed_run_are_known_for_seven_days(site_on, hours, runs):
    site = site_on("redis", "sqlite")
    site.add("new", LATER_RUN)
    jobs = send(site, "old", 1, "ignore_result=True")
    kill(site, "forward.Forward, 'move'")
    assert run_by_leveret(site, 1) == jobs
    site.environment["HOURS"] = str(hours)
    assert counts(site.migrate()) == (1, 0, 0)
    assert run_by_leveret(site, runs) == jobs * runs


STALLS = """
import amqp, signal, threading
write, servers = amqp.transport.TCPTransport.write, [int(os.environ.get("SERVER", 0))]
def stalling(self, data):
    if len(data) > 1_000_000 and servers:
        os.kill(servers[0], signal.SIGSTOP)
        threading.Timer(8, os.kill, (servers.pop(), signal.SIGCONT)).start()
    write(self, data)
amqp.transport.TCPTransport.write = stalling
"""


@NIGHT
def test_the_way_back_waits_for_a_rabbitmq_that_reads_nothing_for_seconds(site_on, node):
    site = site_on("rabbitmq", "sqlite")
    site.python("old", "app.amqp.queues['celery'](app.connection().channel()).declare()")
    site.python("new", "for _ in range(250): add.delay('x' * 60_000)")
    site.add("new", STALLS)
    site.environment["SERVER"] = str(node.pid)
    assert counts(site.back()) == (250, 0, 0)
    with connect(site.old) as connection:
        assert connection.channel().queue_declare("celery", passive=True).message_count == 250
