"""A worker whose network carries about 20 Mbit/s."""

import threading
from contextlib import ExitStack
from urllib.parse import urlsplit

import leveret
import pytest
from support.processes import PATIENCE
from support.proxy import ProxyProcess

pytestmark = pytest.mark.long("sends megabytes through a slow proxy")

LARGE_JOBS = 12
VALUE = "x" * (1200 << 10)


def behind_slow_proxy(stack, url):
    port = urlsplit(url).port
    proxy = stack.enter_context(ProxyProcess(port))
    proxy.tell("delay 0.025 1")
    return url.replace(f":{port}", f":{proxy.port}")


@pytest.fixture(params=["postgresql", "rabbitmq"])
def url(request, url_on, tmp_path):
    if request.param == "rabbitmq":
        return request.getfixturevalue("node").add_vhost(tmp_path.name)
    return url_on(request.param)


def test_a_small_result_does_not_wait_for_all_large_ones(url):
    all_run, may_end = threading.Barrier(LARGE_JOBS + 1), threading.Event()

    def large():
        all_run.wait(PATIENCE)
        return VALUE

    def small():
        all_run.wait(PATIENCE)
        may_end.wait(PATIENCE)

    with ExitStack() as stack:
        far = stack.enter_context(leveret.App(behind_slow_proxy(stack, url)))
        near = stack.enter_context(leveret.App(url))
        for handler in large, small:
            far.task(name=handler.__name__)(handler)
        stack.enter_context(far.worker(threads=LARGE_JOBS + 1))
        stack.callback(may_end.set)
        send_large, send_small = (near.task(name=each.__name__)(each).send for each in (large, small))
        jobs = [send_small(), *(send_large() for _ in range(LARGE_JOBS))]
        results = []
        for ended in near.as_completed(jobs, timeout=PATIENCE):
            may_end.set()  # by now, all large results wait for the network
            results.append(ended.job.result())
    assert results.count(VALUE) == LARGE_JOBS
    place = results.index(None)
    assert place < LARGE_JOBS - 2


def test_a_worker_that_stops_stores_the_large_results_that_wait_in_it(url):
    all_run = threading.Barrier(LARGE_JOBS)

    def large():
        all_run.wait(PATIENCE)
        return VALUE

    with ExitStack() as stack:
        far = stack.enter_context(leveret.App(behind_slow_proxy(stack, url)))
        near = stack.enter_context(leveret.App(url))
        far.task(name="large")(large)
        send = near.task(name="large")(large).send
        with far.worker(threads=LARGE_JOBS, grace=PATIENCE):
            ends = near.as_completed([send() for _ in range(LARGE_JOBS)], timeout=PATIENCE)
            first = next(ends)  # by now, the others wait for the network
        assert [each.job.result() for each in (first, *ends)].count(VALUE) == LARGE_JOBS
