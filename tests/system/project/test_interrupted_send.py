"""A signal's handler runs while a send waits for its broker."""

import signal
import sqlite3
import threading
import uuid
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess

pytestmark = [pytest.mark.long("starts a proxy"), pytest.mark.each_broker_in_ci]


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def broker(request, url_on):
    """Yield a URL, a function that makes its broker hang, and one that lets it go on."""
    url = url_on(request.param)
    if request.param == "sqlite":
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=PATIENCE)) as other:
            yield url, lambda: other.execute("BEGIN IMMEDIATE"), other.rollback
        return
    port = urlsplit(url).port
    with ProxyProcess(port) as proxy:
        yield url.replace(f":{port}", f":{proxy.port}"), lambda: proxy.tell("blackhole up"), lambda: proxy.tell("pass")


@pytest.mark.parametrize("raises", [True, False], ids=["ctrl-c", "the handler sends too"])
def test_a_signal_is_handled_during_a_send_whose_job_is_then_stored_once(broker, raises):
    url, hang, go_on = broker
    queue, handled = uuid.uuid4().hex, threading.Event()

    def handle(_number, frame):
        if frame.f_code.co_name != "send" or handled.is_set():
            return
        seen.append(frame.f_lasti)
        if seen.count(frame.f_lasti) < 2:  # only a send that waits gets two in one place
            return
        handled.set()
        go_on()
        if raises:
            raise InterruptedError
        mail.send()

    def keep_signalling():
        while not handled.wait(0.02):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)

    seen = []
    with leveret.App(url) as app, ExitStack() as stack:
        mail = app.task(name="mail", queue=queue, max_crashes=1)(lambda: None)  # a message for each job
        for _ in range(3):
            mail.send()
        hang()
        stack.callback(signal.signal, signal.SIGURG, signal.signal(signal.SIGURG, handle))
        signalling = threading.Thread(target=keep_signalling)
        signalling.start()
        stack.callback(signalling.join)
        stack.callback(handled.set)
        if raises:
            with pytest.raises(InterruptedError):
                mail.send()
        mail.send()
        until(lambda: connection_of(app).client().stats(queue)[0]["ready"] == 5, "each job is stored once")
