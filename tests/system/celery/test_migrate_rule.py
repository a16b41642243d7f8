"""`migrate` removes a job only if the other side will run it, and exits with 0 only if no job stays."""

import json
import subprocess

import pytest
import trustme
from support.celery_releases import EXITED, Site, counts, ran, reasons, with_quorum_queue
from support.ports import free_port
from support.processes import PATIENCE, until
from support.rabbitmq_node import RabbitNode
from support.redis_server import RedisServer

pytestmark = [pytest.mark.long("starts Celery and many commands"), pytest.mark.each_broker_in_ci]
NIGHT = pytest.mark.nightly("CI has time for few runs of Celery")
BOTH = '"$OLD" "$NEW"'


def options(**given):
    return f"--transport-options '{json.dumps(given)}'"


@pytest.mark.parametrize("old", ["redis", pytest.param("rabbitmq", marks=NIGHT)])
def test_a_mistyped_queue_is_named(site_on, old):
    site = site_on(old, "sqlite")
    site.python("old", "add.apply_async([1], queue='mail')")
    report = site.migrate(f"-Q mail,mial {EXITED}", expect=1)
    assert report["moved"] == 1
    assert any("no queue named mial;" in note for note in report["notes"])
    report = site.back("-Q mail,mial", expect=1)
    assert report["moved"] == 1
    assert any("no queue named mial;" in note for note in report["notes"])


def test_a_mistyped_url_moves_nothing_and_fails(site_on):
    site = site_on("redis", "sqlite")
    site.add("new", "app.conf.broker_url = os.environ.get('CELERY_BROKER_URL', os.environ['NEW'])")
    site.python("old", "add.apply_async([1], task_id='job')")
    other = site.old.removesuffix("3") + "4"
    report = site.migrate(f'{other} "$NEW"', expect=1)
    assert (report["source"], "never used" in str(report["notes"])) == (other, True)
    assert "check DESTINATION" in site.migrate('"$OLD" sqlite:///jbos.db', expect=2)
    assert "no such file; check the URL" in site.migrate('--back sqlite:///jbos.db "$OLD"', expect=2)
    assert counts(site.migrate()) == (1, 0, 0)
    report = site.migrate(f'--back "$NEW" {other} {options(priority_steps=[0])}', expect=1)
    assert "never used" in reasons(report)["job"]


@NIGHT
@pytest.mark.parametrize("proof", ["worker", "variable"])
def test_jobs_move_to_another_broker_than_that_of_the_settings(site_on, url_on, proof):
    site, other = site_on("redis", "sqlite"), url_on("postgresql")
    site.python("old", "add.delay(1)")
    assert "not the app's broker" in str(site.migrate(f'--back "{other}" "$OLD"', expect=1)["notes"])
    there = f'cd new && env CELERY_BROKER_URL="{other}" leveret celery -A shop'
    if proof == "variable":
        assert "moved 1 job" in site.run(f'{there} migrate "$OLD" "{other}"')
        return
    with site.running(f"{there} worker -c 1"):
        until(lambda: "moved" in site.migrate(f'"$OLD" "{other}"', expect=(0, 2)), "the worker's report")
        until(site.runs, "the job")


EXPORT = """
@app.task(acks_late=True)
def export():
    import time
    open("../begun", "w").close()
    while not os.path.exists("../finish"):
        time.sleep(0.05)
"""


@pytest.mark.parametrize("old", ["redis", pytest.param("rabbitmq", marks=NIGHT)])
def test_the_job_of_a_stopping_worker_stays_with_exit_code_1(site_on, old):
    site = site_on(old, "sqlite")
    site.add("old", EXPORT)
    site.add("new", EXPORT)
    reports = []

    def has_started():
        reports.append(site.migrate(expect=(1, 2)))
        return "still run" not in reports[-1]

    with site.celery_worker("-P prefork") as worker:
        try:
            site.python("old", "add.apply_async([1], eta=LATER); export.apply_async(task_id='export')")
            until((site.folder / "begun").exists, "the long job")
            worker.terminate()
            until(has_started, "the worker no longer listens")
        finally:
            (site.folder / "finish").touch()
        worker.wait(PATIENCE)
    assert "--workers-exited" in (reasons(reports[-1])["export"] if old == "redis" else reports[-1]["notes"][-1])
    assert [reports[-1]["moved"], site.migrate(EXITED)["moved"]] == ([1, 0] if old == "redis" else [0, 1])


@NIGHT
def test_the_due_jobs_of_a_killed_worker_move_with_the_flag_into_their_queue(site_on):
    site = site_on("redis", "sqlite")
    site.python(
        "old",
        """
from kombu import Exchange, Queue
channel = app.connection().default_channel
Queue("audit", Exchange("site", "topic"), "#.both")(channel).declare()
for job, eta in (("plain", None), ("due", datetime.now(UTC)), ("both", None)):
    add.apply_async([1], task_id=job, eta=eta, queue=Queue("mail", Exchange("site", "topic"), "task.#"), routing_key=f"task.{job}")
    assert channel.basic_get("mail")
os._exit(0)
""",  # noqa: E501
    )
    assert counts(site.migrate(f"{BOTH} -Q mail --dry-run", expect=1)) == (0, 0, 3)
    report = site.migrate(f"{EXITED} -Q mail", expect=1)
    assert (counts(report), report["queues"]["mail"]["moved"]) == ((2, 0, 1), 2)
    assert 'routing_key="task.both"' in reasons(report)["both"]
    site.add("new", "import kombu; app.conf.task_queues = [kombu.Queue('mail', routing_key='task.both')]")
    assert counts(site.migrate(f"{EXITED} -Q mail")) == (1, 0, 0)


@NIGHT
def test_a_delayed_job_stays_until_its_routing_key_is_known(site_on):
    site = site_on("rabbitmq", "sqlite")
    queue = (
        "kombu.Queue('mail', kombu.Exchange('site', 'topic'), 'task.mail', queue_arguments={'x-queue-type': 'quorum'})"
    )
    settings = f"import kombu; app.conf.task_queues = [{queue}]"
    site.add("old", f"{settings}; app.conf.broker_transport_options = {{'confirm_publish': True}}")
    site.python(
        "old",
        """
from kombu.transport import native_delayed_delivery as delays
delays.declare_native_delayed_delivery_exchanges_and_queues(app.connection(), "classic")
add.apply_async([1], task_id="later", eta=LATER, queue="mail")
""",
    )
    for words in ("", "-Q mail"):
        assert 'routing_key="task.mail"' in reasons(site.migrate(f"{BOTH} {words}", expect=1))["later"]
    site.add("new", settings)
    assert site.migrate()["queues"] == {"mail": {"moved": 1, "revoked": 0, "stayed": 0}}


@NIGHT
@pytest.mark.parametrize(
    ("real", "given", "protocol", "hidden"),
    [
        ({"global_keyprefix": "shop:"}, {}, 1, 2),
        ({"global_keyprefix": "shop:"}, {"global_keyprefix": "shpo:"}, 2, 2),
        ({"sep": ":"}, {}, 2, 1),
        ({"unacked_key": "held"}, {}, 2, 1),
    ],
)
def test_jobs_under_forgotten_options_give_exit_code_1(site_on, real, given, protocol, hidden):
    site = site_on("redis", "sqlite")
    site.add("old", f"app.conf.update(broker_transport_options={real}, task_protocol={protocol})")
    send = "for _ in range(2): add.apply_async([1], eta=LATER, priority=3, queue='email')"
    site.python("old", f"{send}\nchannel = app.connection().default_channel; channel.basic_get('email'); os._exit(0)")
    assert counts(site.migrate(f"{BOTH} {options(**given)} -Q mail", expect=1)) == (0, 0, 0)
    for words in ("--dry-run", "-Q email"):
        report = site.migrate(f"{BOTH} {options(**given)} {words}", expect=1)
        assert counts(report) == (2 - hidden, 0, hidden)
        assert min(real) in reasons(report)[None]
    assert counts(site.migrate(f"{BOTH} {options(**real)}")) == (hidden, 0, 0)


@NIGHT
def test_the_jobs_of_another_site_do_not_count_once_the_prefix_is_given(site_on):
    site = site_on("redis", "sqlite")
    site.python("old", "add.delay(1)")
    site.python("old", "app.conf.broker_transport_options = {'global_keyprefix': 'blog:'}; add.delay(1)")
    assert counts(site.migrate(expect=1)) == (1, 0, 1)
    assert counts(site.migrate(f"{BOTH} {options(global_keyprefix='')}")) == (0, 0, 0)
    assert "global_keyprefix" in site.back(expect=2)
    assert counts(site.back(options(global_keyprefix=""))) == (1, 0, 0)


WHILE_MOVING = """
import kombu, leveret, signal
class Hook(leveret.Middleware):
    def sending(self, job):
        ACTION
app.conf.task_annotations = {"shop.add": {"leveret": {"middleware": [Hook()]}}}
def send_to_celery(number):
    with kombu.Connection(os.environ["OLD"], transport_options={"confirm_publish": True}) as old:
        old.Producer().publish([[number], {}, {}], "celery", headers={"task": "shop.add", "id": f"job-{number}"})
"""


@NIGHT
@pytest.mark.parametrize("old", ["redis", "rabbitmq"])
def test_jobs_that_arrive_during_the_run_move_in_ten_passes_or_are_named(site_on, old):
    site = site_on(old, "sqlite")
    site.add("new", WHILE_MOVING.replace("ACTION", "if job.args[0] < 13: send_to_celery(job.args[0] + 1)"))
    site.python("old", "add.delay(1)")
    report = site.migrate(expect=1)
    assert counts(report) == (10, 0, 1)
    assert "arrived during the run" in reasons(report)["job-11"]
    assert counts(site.migrate()) == (3, 0, 0)


@NIGHT
@pytest.mark.parametrize("old", ["redis", "rabbitmq"])
def test_a_lost_login_leaves_no_job_in_both_brokers(site_on, old):
    site = site_on(old, "sqlite")
    site.add(
        "new", WHILE_MOVING.replace("ACTION", "if job.args[0] in (50, 60, 300): signal.raise_signal(signal.SIGHUP)")
    )
    site.python("old", "for number in range(600): add.delay(number)")
    command = f"leveret celery -A shop migrate {BOTH}"
    assert "moved 256 jobs" in site.run(f"cd new && env --default-signal=HUP {command}", expect=1)
    assert "moved 344 jobs" in site.run(f"cd new && nohup {command}")


@NIGHT
def test_the_way_back_with_a_forgotten_separator_breaks_nothing(site_on):
    site = site_on("redis", "sqlite")
    site.add("old", "app.conf.broker_transport_options = {'sep': ':', 'priority_steps': [0, 4, 8]}")
    site.python("new", "add.apply_async([1], task_id='back', priority=9)")
    with site.celery_worker():
        assert "sep" in site.back(options(priority_steps=[4, 8]), expect=2)
        assert "plain list" in str(site.back(options(priority_steps=[0, 4, 8]))["notes"])
        site.python("old", "add.apply_async([1], task_id='own', exchange='celery', routing_key='celery')")
        until(lambda: ran(site) == ["back", "own"], "both jobs")


@NIGHT
@pytest.mark.parametrize(("old", "serializer"), [("redis", "pickle"), ("rabbitmq", "json")])
def test_a_job_stays_if_celerys_workers_lack_its_task_or_its_queue(site_on, old, serializer):
    site = site_on(old, "sqlite")
    site.add("old", f"app.conf.update(task_serializer={serializer!r}, accept_content=['json', 'pickle'])")
    site.add("new", "@app.task\ndef novel(): pass")
    site.python("new", "novel.apply_async(task_id='task'); add.apply_async([1], task_id='queue', queue='video')")
    with site.celery_worker():
        why = reasons(site.back(expect=1))
        assert "would delete it" in why["task"]
        assert "-Q" in why["queue"]
        assert counts(site.back("-Q video")) == (1, 0, 0)


@NIGHT
def test_a_job_stays_if_celery_would_not_decode_it(site_on):
    site = site_on("redis", "sqlite")
    site.python(
        "new", "for job, it in dict(plain=1, date=LATER, keys={1: 2}).items(): add.apply_async([it], task_id=job)"
    )
    site.add("old", "import kombu.serialization; kombu.serialization.register('own', json.dumps, json.loads, 'x/own')")
    site.add("old", "app.conf.update(task_serializer='own', accept_content=['own'])")
    with site.celery_worker():
        assert "does not answer" in reasons(site.back(expect=1))["plain"]
    site.knows_steps()
    site.add("new", "app.conf.accept_content = ['own']")
    assert "accept_content" in reasons(site.back(expect=1))["plain"]
    for release in ("old", "new"):
        site.add(release, "app.conf.accept_content = ['own', 'application/x-msgpack']")
    assert reasons(site.back(expect=1)).keys() == {"date", "keys"}
    with site.celery_worker():
        assert ran(site) == ["plain"]


@NIGHT
@pytest.mark.parametrize("new", ["sqlite", "postgresql", "rabbitmq+sqlite"])
def test_revoked_jobs_stay_revoked_and_chains_of_one_task_go_back(site_on, new):
    site = site_on("redis", new)
    one = "chain(add.s(1).set(task_id={!r}, {})).apply_async()"
    with site.running("cd new && leveret celery -A shop worker -c 1"):
        wait = "import time\nwhile app.leveret.job('begun').state() != 'scheduled': time.sleep(0.1)"
        site.python("new", f"{one.format('begun', 'eta=LATER')}\n{wait}")
    site.python("old", "app.backend.mark_as_revoked(add.apply_async([1], task_id='revoked', expires=LATER).id)")
    assert counts(site.migrate()) == (0, 1, 0)
    site.python("new", f"{one.format('revoked-chain', '')}.revoke(); {one.format('last', 'countdown=2')}")
    assert site.back("--dry-run", expect=int("rabbitmq" in new))["stayed"] == 0  # it only counts quorum queues
    assert site.back()["stayed"] == 0
    with site.celery_worker():
        until(lambda: "last" in ran(site), "the chain")
    assert counts(site.migrate()) == (1, 0, 0)
    with site.running("cd new && leveret celery -A shop worker -c 1"):
        site.python("new", "add.apply_async([1], task_id='new', priority=9).get(timeout=100)")
    assert ran(site) == ["last", "new"]
    assert counts(site.back()) == (1, 0, 0)


@NIGHT
@pytest.mark.parametrize("scheme", ["rediss", "amqps"])
def test_the_certificate_of_celerys_broker_is_checked(tmp_path, scheme):
    authority, port, own = trustme.CA(), free_port(), tmp_path / "server.pem"
    authority.cert_pem.write_to_path(ca := tmp_path / "ca.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(own)
    if scheme == "rediss":
        server = RedisServer(
            f"tls-port {port}", f"tls-cert-file {own}", f"tls-key-file {own}", f"tls-ca-cert-file {ca}"
        )
    else:
        tls = {
            "certfile": own,
            "keyfile": own,
            "cacertfile": ca,
            "verify": "verify_peer",
            "fail_if_no_peer_cert": "true",
        }
        lines = [f"ssl_options.{name} = {value}" for name, value in tls.items()]
        server = RabbitNode("\n".join([f"listeners.ssl.1 = 127.0.0.1:{port}", *lines]))
    with server:
        site = Site(tmp_path, server.url, f"sqlite:///{tmp_path}/jobs.db")
        site.python("old", "add.delay(1)")
        named = f"{scheme}://localhost:{port}/?ssl_certfile={own}&ssl_keyfile={own}"
        other = named.replace("localhost", "127.0.0.1")
        assert "ssl_ca_certs" in site.migrate(f'{scheme}://localhost:{port} "$NEW"', expect=1)
        assert "mismatch" in site.migrate(f'"{other}&ssl_ca_certs={ca}" "$NEW"', expect=1)
        assert site.migrate(f'"{named}&ssl_ca_certs={ca}" "$NEW"')["moved"] == 1
        assert site.migrate(f'--back "$NEW" "{other}&ssl_cert_reqs=none"')["moved"] == 1


@NIGHT
def test_a_site_moves_and_returns_through_sentinel(tmp_path):
    port, config = free_port(), tmp_path / "sentinel.conf"
    with RedisServer("appendonly no") as server:
        config.write_text(f"bind 127.0.0.1\nport {port}\nsentinel monitor main 127.0.0.1 {server.port} 1\n")
        with subprocess.Popen(["redis-server", config, "--sentinel"], cwd=tmp_path, stdout=subprocess.PIPE) as watcher:
            try:
                assert any(b"+monitor" in line for line in watcher.stdout)
                site = Site(tmp_path, ";".join([f"sentinel://127.0.0.1:{port}/2"] * 2), f"sqlite:///{tmp_path}/jobs.db")
                site.add("old", "app.conf.broker_transport_options = {'master_name': 'main'}")
                site.python("old", "add.apply_async([1], task_id='job')")
                assert "master_name" in site.migrate(expect=2)
                assert site.migrate(f"{BOTH} {options(master_name='main')}")["moved"] == 1
                with site.celery_worker():
                    assert "still run" in site.migrate(f"{BOTH} {options(master_name='main')}", expect=2)
                    site.back(options(master_name="main"))
                    until(lambda: ran(site) == ["job"], "the job")
            finally:
                watcher.terminate()


@NIGHT
def test_the_way_back_refuses_while_a_leveret_worker_finishes_its_job(site_on):
    site = site_on("redis", "rabbitmq")
    site.add("new", EXPORT)
    site.python("new", "export.delay()")
    with site.running("cd new && leveret celery -A shop worker -c 1") as worker:
        try:
            until((site.folder / "begun").exists, "the long job")
            worker.terminate()
            assert "still run" in site.back(expect=2)
        finally:
            (site.folder / "finish").touch()
        worker.wait(PATIENCE)
    assert counts(site.back()) == (0, 0, 0)


def test_the_way_back_avoids_a_plain_list_that_celery_has_not_used(site_on):
    site = site_on("redis", "sqlite")
    site.add("old", "app.conf.broker_transport_options = {'priority_steps': [1, 5, 8]}")
    site.python("old", "add.delay(1); app.control.purge()")
    site.python("new", "add.apply_async([1], task_id='new')")
    assert "priority_steps" in reasons(site.back(expect=1))["new"]
    site.python("old", "add.apply_async([1], task_id='old')")
    assert counts(site.migrate()) == (1, 0, 0)
    assert counts(site.back(expect=1)) == (0, 0, 2)
    assert counts(site.back(options(priority_steps=[1, 5, 8]))) == (2, 0, 0)
    with site.celery_worker():
        until(lambda: ran(site) == ["new", "old"], "both jobs")


@NIGHT
@pytest.mark.parametrize(("steps", "stayed"), [([0, 3, 9], 0), ([3, 9], 1)])
def test_a_worker_shows_whether_it_reads_the_plain_list(site_on, steps, stayed):
    site = site_on("redis", "sqlite")
    site.add("old", f"app.conf.broker_transport_options = {{'priority_steps': {steps}}}")
    site.python("old", "add.apply_async([1], task_id='job', priority=3)")
    site.migrate()
    with site.celery_worker():
        report = site.back(expect=stayed)
        if stayed:
            assert "priority_steps" in reasons(report)["job"]
            site.back(options(priority_steps=steps))
        until(lambda: ran(site) == ["job"], "the job")


@pytest.mark.parametrize("run", ["usual", *(pytest.param(each, marks=NIGHT) for each in ("dry", "failing"))])
def test_jobs_that_stay_outlast_the_delivery_limit_of_a_full_quorum_queue(site_on, run):
    limits = {"x-delivery-limit": 1, "x-max-length": 299, "x-overflow": "reject-publish"}  # it takes one more
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), limits)
    if run == "failing":
        site.add("new", WHILE_MOVING.replace("ACTION", "raise leveret.BrokerUnavailable('it is down')"))
    jobs, serializer = 300, "pickle" if run == "usual" else "json"
    how = f"task_id=f'{{n:03}}', serializer={serializer!r}, compression='gzip' if n % 2 else None"
    site.python("old", f"for n in range({jobs}): add.apply_async([n], {how})")
    for _ in range(2):
        report = site.migrate(f"{BOTH} --dry-run" if run == "dry" else BOTH, expect=1)
        expected = {"usual": "'stayed': 300", "dry": "300 messages in celery not checked", "failing": "it is down"}
        assert expected[run] in str(report)
    with site.running("cd old && celery -A shop worker -P solo --without-mingle"):
        until(lambda: len(ran(site)) >= jobs, "all jobs")
    assert ran(site) == [f"{n:03}" for n in range(jobs)]


KILL_AT_AN_ACK = """
import amqp
if os.environ.get("KILL"):
    amqp.Channel.basic_ack = lambda *_: os.kill(os.getpid(), 9)
"""


@NIGHT
def test_the_next_run_removes_the_copy_that_a_killed_one_has_left(site_on):
    site = with_quorum_queue(site_on("rabbitmq", "sqlite"), {})
    site.add("new", KILL_AT_AN_ACK)
    site.python("old", "for n in range(9): add.apply_async([n], task_id=str(n // 2), serializer='pickle')")
    site.migrate(expect=1)
    site.run(f"cd new && env KILL=1 leveret celery -A shop migrate {BOTH}", expect=-9)
    size = "print(app.connection().channel().queue_declare('celery', passive=True).message_count)"
    until(lambda: int(site.python("old", size)) >= 10, "RabbitMQ has noticed the kill")
    report = site.migrate(expect=1)
    assert counts(report) == (0, 0, 9)
    assert "had the job 0 twice" in str(report["notes"])
    with site.celery_worker():
        assert ran(site) == [str(n // 2) for n in range(9)]


@NIGHT
def test_a_second_run_does_not_call_a_queue_empty_whose_messages_the_first_one_holds(site_on):
    site = site_on("rabbitmq", "sqlite")
    second = "os.system('leveret celery -A shop migrate $OLD $NEW > ../second 2>&1')"
    site.add("new", WHILE_MOVING.replace("ACTION", second))
    site.python("old", "add.delay(1)")
    assert counts(site.migrate()) == (1, 0, 0)
    assert "another run" in (site.folder / "second").read_text()


@NIGHT
@pytest.mark.parametrize("new", ["rabbitmq", "rabbitmq+sqlite"])
def test_jobs_that_do_not_go_back_are_not_taken_for_crashed(site_on, new):
    site = site_on("redis", new)
    site.add("new", "app.conf.accept_content = ['own']")
    site.python("new", "for n in (0, 0.1, 9): add.apply_async([1], task_id=str(n), countdown=n)")
    site.back("--dry-run", expect=1)
    assert site.back(expect=1)["moved"] == 0
    with site.running("cd new && leveret celery -A shop worker -c 1"):
        until(lambda: len(ran(site)) >= 3, "all three jobs")
    assert sorted(ran(site)) == ["0", "0.1", "9"]


@NIGHT
def test_the_way_back_uses_any_server_of_leverets_cluster(site_on):
    site = site_on("redis", "rabbitmq")
    site.python("new", "add.delay(1)")
    site.knows_steps()
    site.environment["NEW"] = site.new.replace("@", f"@127.0.0.1:{free_port()},")
    assert counts(site.back()) == (1, 0, 0)
