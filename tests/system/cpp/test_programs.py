"""A worker without Python: its processes, limits, probes and warnings, and a worker on a program's thread."""

import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from leveret import JobDead
from leveret._base.config import KEYS
from prometheus_client.openmetrics.parser import text_string_to_metric_families
from support.ports import free_port
from support.processes import PATIENCE, until
from support.processes import leveret as run

pytestmark = pytest.mark.more("compiles a program and a plugin")
on_sqlite = pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
ONE_CHILD = "--processes", "1"


def get(port, path, **headers):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET", path, headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def series(port):
    text = ""
    while "leveret_threads" not in text:  # a loop that is stalled for a second has no measures
        text = get(port, "/metrics", Accept="application/openmetrics-text")[1]
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    return {(sample.name, *sample.labels.values()): sample.value for sample in samples}


def test_a_crash_or_a_limit_ends_one_attempt_and_not_the_worker(service):
    port = free_port()
    with service.start("--processes", "2", "--threads", "1", "--health", f"127.0.0.1:{port}") as worker:
        neighbour = service.send("wait", "go")
        assert service.death("crash", "").reason == "crashed"
        assert service.death("hang").reason == "time_limit"
        assert service.death("grow").reason == "memory_limit"
        (service.folder / "go").touch()
        neighbour.result(timeout=PATIENCE)
        found = series(port)
        assert worker.stop()["dead"] == 3
    assert sum("waits for go" in event for event in service.events()) == 1
    assert [found["leveret_child_deaths_total", why] for why in ("crash", "memory", "time_limit")] == [1, 1, 1]
    kind = service.broker.url.partition(":")[0].replace("amqp", "rabbitmq")
    assert [labels[1] for name, *labels in found if name == "leveret_build_info"] == [kind]
    assert not any("_ignored" in line for line in worker.log)


@on_sqlite
def test_a_child_runs_main_as_it_was_started_and_only_up_to_run_worker(service):
    (service.folder / "data").mkdir()
    with service.start(*ONE_CHILD, "data", does="moves") as worker:
        assert Path(f"/proc/{service.run('pid')}/comm").read_text() == "service\n"
        worker.stop()
    service.folder /= "data"
    assert service.events() == ["main", "main in 0", "entered in 0", "left in 0", "after"]


@on_sqlite
def test_recycled_processes_keep_the_build_that_the_worker_began_with(service):
    service.program = Path(shutil.copy(service.program, service.folder))
    with service.start(*ONE_CHILD, "--threads", "1", "--max-jobs-per-child", "2") as worker:
        service.program.unlink()
        assert len({service.run("pid") for _ in range(6)} - {worker.pid}) == 3
        assert "read_pixel()" in service.death("crash", "").error


@on_sqlite
def test_a_process_with_too_much_memory_is_replaced(service):
    with service.start(*ONE_CHILD, "--max-memory-per-child", "10KB") as worker:
        first = service.run("pid")
        worker.wait_log("child_recycled")
        until(lambda: service.run("pid") != first, "another process runs jobs")


@on_sqlite
def test_a_child_ends_with_its_killed_worker(service):
    with service.start(*ONE_CHILD) as worker:
        status = Path(f"/proc/{service.run('pid')}/exe")
        worker.kill()
        until(lambda: not status.exists(), "the child has ended")


@on_sqlite
def test_max_crashes_ends_a_job_that_has_retries_left(service):
    with service.start(*ONE_CHILD, "--max-crashes", "2"):
        assert service.death("soon", True).attempts == 2  # noqa: FBT003 - the job's argument


@on_sqlite
@pytest.mark.parametrize("plugin", [False, True])
def test_a_task_has_its_own_backoff_after_exceptions_and_crashes(service, plugin):
    with service.start(*ONE_CHILD, "--threads", "1", plugin=plugin):
        late = [service.send("late", crashes) for crashes in (False, True)]
        # With the worker's backoff, this would take half an hour.
        assert service.death("soon", False).attempts == 21  # noqa: FBT003 - the job's argument
        until(lambda: all(job.state() == "scheduled" for job in late), "both wait for their retries")
        assert service.death("grow").reason == "memory_limit"
    listed = json.loads(run("jobs", "list", "--state", "scheduled", "--url", service.broker.url, "--json").stdout)
    assert [job["due"] / 1000 - time.time() > 301 for job in listed["jobs"]] == [True, True]


@on_sqlite
@pytest.mark.parametrize(
    ("words", "plugin", "where"),
    [((), False, ""), (ONE_CHILD, False, " in 0"), (("--pool", "threads"), True, ""), ((), True, " in 0")],
)
def test_a_worker_lives_but_is_not_ready_before_its_lifespan_is_entered(service, words, plugin, where):
    port, job = free_port(), service.send("pid")
    with service.start(*words, "--health", f"127.0.0.1:{port}", does="slow", plugin=plugin, banner=False) as worker:
        service.wait_event(f"waits for loaded{where}")
        assert get(port, "/livez") == (200, '{"ok": true, "detail": ""}')
        assert get(port, "/readyz") == (503, '{"ok": false, "detail": "the worker is starting, or has stopped"}')
        assert get(port, "/") == (404, '{"ok": false, "detail": "there are /livez, /readyz and /metrics"}')
        assert "\nleveret_ready 0\n" in get(port, "/metrics")[1]
        assert job.state() == "queued"
        (service.folder / "loaded").touch()
        job.result(timeout=PATIENCE)
        until(lambda: get(port, "/readyz?verbose")[0] == 200, "it is ready")
        worker.stop()
    assert [each for each in service.events() if re.match("entered|left", each)] == [f"entered{where}", f"left{where}"]


@on_sqlite
def test_only_commands_that_run_jobs_enter_a_lifespan(service):
    subprocess.run([service.program, "--describe"], cwd=service.folder, check=True, capture_output=True)
    run("worker", service.plugin, "--describe", cwd=service.folder)
    assert service.events() == ["main", "after"]
    run("run", service.plugin, "pid", cwd=service.folder)
    assert service.events()[2:] == ["entered", "left"]


@on_sqlite
def test_a_program_has_the_metrics_that_leveret_worker_has_of_its_own_jobs(service):
    found = []
    for plugin in False, True:
        port = free_port()
        with service.start(*ONE_CHILD, "--health", f"127.0.0.1:{port}", plugin=plugin) as worker:
            service.run("pid")
            until(lambda port=port: series(port)["leveret_jobs_total", "pid", "succeeded"] == 1, "it is counted")
            found.append(list(series(port)))
            worker.stop()
    assert found[0] == found[1][: len(found[0])]
    assert ("leveret_run_seconds_bucket", "pid", "0.001") in found[0]
    assert ("leveret_wait_seconds_bucket", "jobs", "3600.0") in found[0]


@on_sqlite
def test_no_client_keeps_probes_from_being_answered(service):
    port = free_port()
    with service.start("--health", f"localhost:{port}") as worker, ExitStack() as stack:

        def connect(request):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE))
            connection.sendall(request)
            return connection

        def answer(connection):
            return b"".join(iter(lambda: connection.recv(65_536), b""))

        silent = [connect(b"") for _ in range(200)]
        slow = connect(b"GET /metr")
        assert answer(connect(b"HEAD /metrics HTTP/1.0\n\n")).endswith(b"\r\n\r\n")
        assert answer(silent[0]) == b""
        assert len(list(Path(f"/proc/{worker.pid}/fd").iterdir())) < 100
        for request, status in (
            (b"GET /livez HTTP/1.1\r\nCookie: " + b"x" * 1_000_000, b"431"),
            (b"\x16\x03\x01", b"400"),
            (b"GET /livez\r\n", b"400"),
            (b"POST /livez HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}", b"501"),
        ):
            assert answer(connect(request)).split()[1] == status
        slow.sendall(b"ics HTTP/1.1\r\naCCept: application/openmetrics-text\r\n\r\n")
        assert answer(slow).endswith(b"# EOF\n")
        worker.stop()


@on_sqlite
@pytest.mark.parametrize(
    ("words", "does", "said"),
    [
        (("--health", "8080"), "", "cannot serve health at 8080: an address is HOST:PORT"),
        (("--health", "127.0.0.1:65536"), "", "an address is HOST:PORT"),
        (("--health", "127.0.0.1:{taken}"), "", "in use; choose a free port"),
        (("--processes", "257"), "", "--processes"),
        (("--processes", "2", "--threads", "4096"), "", "at most 4,096 threads"),
        (("--max-jobs-per-child", "5"), "", "requires --processes"),
        ((*ONE_CHILD, "--max-memory-per-child", "much"), "", "much is not a size"),
        ((), "broken", "threw: no weights"),
        (("--processes", "3"), "broken", "threw: no weights"),
        ((), "megabytes", 'task "grow": memory_limit must be a number of bytes from 1 MiB'),
        ((), "at once", 'task "soon": backoff must be more than 0 seconds'),
    ],
)
def test_a_mistake_ends_the_start_with_one_error(service, words, does, said):
    with socket.create_server(("127.0.0.1", 0)) as other:
        given = [word.format(taken=other.getsockname()[1]) for word in words]
        with service.start(*given, does=does, banner=False) as worker:
            worker.wait(expect=2)
    assert sum(said in line for line in worker.log) == 1, worker.log


@on_sqlite
def test_each_variable_of_leveret_worker_is_read_or_gets_a_warning(service):
    usage = subprocess.check_output([service.program, "--help"], cwd=service.folder, text=True)
    unread = {key.variable for key in KEYS.values() if key.kind != "secret" and f"[{key.variable}]" not in usage}
    assert {"LEVERET_HEALTH", "LEVERET_PROCESSES"} < unread
    unread.add("LEVERET_THREDS")
    with service.start(**dict.fromkeys(unread, "2")) as worker:
        assert service.run("pid") == worker.pid
    assert set(re.findall(r"warning setting_ignored (\w+)", "\n".join(worker.log))) == unread


@on_sqlite
@pytest.mark.parametrize(("plugin", "remedy"), [(False, "--processes 1"), (True, "--pool processes")])
def test_threads_warn_once_of_each_limit_that_they_cannot_enforce(service, plugin, remedy):
    with service.start(*["--pool", "threads"] * plugin, "--log-format", "json", plugin=plugin) as worker:
        for _ in range(10):
            service.send("pid", hard_limit=5).result(timeout=PATIENCE)
        worker.stop()
    warnings = [entry["text"] for entry in map(json.loads, worker.log) if entry["event"] == "limit_ignored"]
    assert [text.partition(" has no effect")[0] for text in warnings] == [
        'the hard limit of task "hang"',
        'the memory limit of task "grow"',
        'the memory limit of task "modest"',
        'the hard limit in jobs of task "pid"',
    ]
    assert all(remedy in text for text in warnings)


def test_an_embedded_worker_leaves_signals_to_its_program_and_finishes_its_jobs_when_stopped(service):
    with service.start(does="embedded") as worker:
        worker.signal(signal.SIGTERM)
        service.wait_event("own signal")
        job = service.send("wait", "go")
        service.wait_event("waits for go")
        worker.signal(signal.SIGUSR2)
        worker.wait_log("stopping")
        worker.signal(signal.SIGUSR2)
        (service.folder / "go").touch()
        job.result(timeout=PATIENCE)
        assert worker.summary()["succeeded"] == 1
    assert service.events()[-2:] == ["left", "returned 0"]


@on_sqlite
def test_a_handler_that_outlasts_an_embedded_worker_keeps_its_resources_and_the_program_goes_on(service):
    with service.start("--grace", "0", does="embedded stays") as worker:
        job = service.send("wait", "go")
        service.wait_event("waits for go")
        worker.signal(signal.SIGUSR2)
        service.wait_event("returned 1")
        (service.folder / "go").touch()
        worker.wait_log("it has come")
        (service.folder / "exit").touch()
        worker.wait()
    assert "left" not in service.events()
    assert job.state() == "queued"


@on_sqlite
@pytest.mark.parametrize(("words", "code"), [((), 0), (ONE_CHILD, 2)])
def test_an_embedded_worker_can_be_stopped_before_it_runs_and_refuses_processes(service, words, code):
    with service.start(*words, does="embedded stopped", banner=False) as worker:
        worker.wait()
    assert service.events()[-1] == f"returned {code}"


def test_the_advice_for_an_ordered_job_without_a_worker_names_the_option(service):
    queue = service.broker.queue

    @service.app.native(queue=queue, ordered=True)
    def pid() -> int: ...

    job = pid.options(key="a").send()
    with pytest.raises(TimeoutError, match=f"--ordered {queue}"):
        job.result(timeout=0.01)
    assert f"--ordered {queue}" in run("jobs", "why", job.id, "--url", service.broker.url, "--queue", queue).stdout
    with service.start("--ordered", queue):
        job.result(timeout=PATIENCE)


@on_sqlite
def test_a_memory_limit_is_not_blamed_on_a_neighbour(service):
    with service.start(*ONE_CHILD, "--threads", "2") as worker:
        modest = service.send("modest", "go")
        service.wait_event("waits for go in 0")
        greedy = service.send("grow")
        worker.wait_log("child_ended")
        (service.folder / "go").touch()
        modest.result(timeout=PATIENCE)
        with pytest.raises(JobDead, match="more than its memory limit"):
            greedy.result(timeout=PATIENCE)


@on_sqlite
def test_a_worker_whose_only_process_is_stopped_is_not_ready(service):
    port = free_port()
    with service.start(*ONE_CHILD, "--health", f"127.0.0.1:{port}"):
        os.kill(child := service.run("pid"), signal.SIGSTOP)
        until(lambda: "stopped" in Path(f"/proc/{child}/status").read_text(), "it is stopped")
        service.send("pid")
        until(lambda: "are stopped" in get(port, "/readyz")[1], "it is not ready")
        os.kill(child, signal.SIGCONT)
        until(lambda: get(port, "/readyz")[0] == 200, "it is ready")


@on_sqlite
def test_embedded_workers_share_a_lifespan_until_the_last_has_stopped(service):
    with service.start(does="embedded twice") as worker:
        (service.folder / "second").touch()
        service.wait_event("second returned 0")
        worker.signal(signal.SIGUSR2)
        worker.wait()
    assert [each for each in service.events() if "waits" not in each] == [
        "entered",
        "second returned 0",
        "left",
        "returned 0",
    ]


@on_sqlite
def test_the_error_for_a_wrong_variable_names_it(service):
    with service.start(banner=False, LEVERET_THREADS="x") as worker:
        worker.wait_log("LEVERET_THREADS: --threads")
        worker.wait(expect=2)
