"""`leveret dashboard` as people start it, and dashboards that programs serve or mount."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

import leveret
import leveret.dashboard
import pytest
from a2wsgi import WSGIMiddleware
from support.processes import LEVERET, PATIENCE, until
from support.processes import leveret as run_leveret

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.more

ACTION = {"X-Leveret": "1", "Content-Type": "application/json"}


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


class Page:
    """A dashboard, asked over HTTP."""

    def __init__(self, address: str) -> None:
        self.netloc = address.split("/")[2]

    def get(self, path: str, **headers: str) -> Answer:
        return self._ask("GET", path, None, headers)

    def act(self, name: str, body: object, **headers: str) -> Answer:
        return self._ask("POST", f"/act/{name}", json.dumps(body), ACTION | headers)

    def _ask(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> Answer:
        connection = http.client.HTTPConnection(self.netloc, timeout=PATIENCE)
        try:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            return Answer(answer.status, dict(answer.getheaders()), answer.read().decode())
        finally:
            connection.close()


@contextmanager
def dashboard(folder: Path, *words: str, **environment: str) -> Iterator[Page]:
    """Start `leveret dashboard`, and end it as systemd does."""
    command = [LEVERET, "dashboard", "--port", "0", "--history", str(folder / "history.db"), "--json", *words]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, cwd=folder, env={**os.environ, **environment}
    ) as program:
        try:
            assert program.stdout is not None
            yield Page(json.loads(program.stdout.readline())["address"])
            program.send_signal(signal.SIGTERM)
            assert program.wait(PATIENCE) == 0
        finally:
            program.kill()


@pytest.fixture
def url(tmp_path: Path) -> str:
    """A SQLite file with a job that nobody takes."""
    found = f"sqlite:///{tmp_path}/jobs.db"
    run_leveret("send", "add", "[1, 2]", "--queue", "sums", "--url", found)
    return found


def test_it_serves_the_page_and_what_is_at_the_broker(tmp_path: Path, url: str) -> None:
    with dashboard(tmp_path, "--url", url) as page:
        assert "<html" in page.get("/").text
        (row,) = page.get("/data/queues").json["queues"]
        assert (row["queue"], row["ready_jobs"], row["consumers"]) == ("sums", 1, 0)
        (job,) = page.get("/data/jobs?queue=sums").json["jobs"]
        assert (job["task"], job["arguments"]) == ("add", "[1, 2]")
        assert page.act("cancel", {"id": job["id"], "queue": "sums"}).json == {"state": "cancelled"}
        assert page.get("/data/queues", Host="evil.example.com").status == 403


def test_it_may_start_before_anything_else_of_an_app(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("import leveret\napp = leveret.App('sqlite:///shop.db')\n")
    with dashboard(tmp_path, "shop:app") as page:
        assert page.get("/data/queues").json == {"queues": []}
        run_leveret("send", "add", "[1, 2]", "--queue", "sums", "--url", f"sqlite:///{tmp_path}/shop.db")
        until(lambda: page.get("/data/queues").json["queues"] != [], "the job is shown")


def test_the_app_may_set_the_password(tmp_path: Path, url: str) -> None:
    (tmp_path / "shop.py").write_text(
        "import os, leveret\nos.environ['LEVERET_DASHBOARD_PASSWORD'] = 'correct horse'\napp = leveret.App()\n"
    )
    with dashboard(tmp_path, "shop:app", "--url", url, "--user", "ann") as page:
        assert page.get("/data/about").status == 401
        assert page.act("login", {"user": "ann", "password": "correct horse"}).status == 200


def test_a_login_is_needed_where_one_was_asked_for(tmp_path: Path, url: str) -> None:
    (tmp_path / "password").write_text("correct horse\n")
    with dashboard(tmp_path, "--url", url, "--user", "ann", "--password-file", "password") as page:
        assert page.get("/").status == 200  # the page has the form
        assert page.get("/data/queues").status == 401
        assert page.get("/data/about").status == 401
        assert page.act("pause", {"queue": "sums"}).status == 401
        assert page.act("login", {"user": "ann", "password": "correct"}).status == 401
        assert page.act("login", {"user": "bob", "password": "correct horse"}).status == 401
        done = page.act("login", {"user": "ann", "password": "correct horse"})
        cookie = done.headers["Set-Cookie"]
        assert done.status == 200
        assert {"HttpOnly", "SameSite=Strict", "Path=/"} <= set(cookie.split("; "))
        session = {"Cookie": cookie.partition(";")[0]}
        assert page.get("/data/about", **session).json["user"] == "ann"
        assert page.get("/data/about", Cookie="leveret-0=guess").status == 401
        assert page.act("logout", {}, **session).status == 200
        assert page.get("/data/about", **session).status == 401


def test_a_proxy_may_name_the_user(tmp_path: Path, url: str) -> None:
    with dashboard(tmp_path, "--url", url, "--proxy-user-header", "X-Forwarded-User") as page:
        forwarded = {"X-Forwarded-For": "10.0.0.7", "X-Forwarded-User": "ann"}
        assert page.get("/data/about", **forwarded).json["user"] == "ann"
        assert page.get("/data/about").status == 403
        assert page.get("/data/about", X_Forwarded_User="ann").status == 403
    with dashboard(
        tmp_path, "--url", url, "--proxy-user-header", "X-Forwarded-User", "--trusted-proxy", "192.0.2.1"
    ) as page:
        assert "--trusted-proxy" in page.get("/data/about", **forwarded).json["error"]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--url", "memory://"], "leveret.dashboard.serve(app)"),
        (["--url", "sqlite:///missing.db"], "there is no such file"),
        (["--host", "0.0.0.0"], "without a login"),  # noqa: S104 - refused
        (["--user", "ann"], "LEVERET_DASHBOARD_PASSWORD"),
        (["--user", "ann", "--password-file", "missing"], "No such file"),
        (["--user", "ann", "--proxy-user-header", "X-User"], "cannot be combined"),
        (["--trusted-proxy", "127.0.0.1"], "--proxy-user-header"),
        (["--allow-host", "https://jobs.example.com/"], "give its name alone"),
        (["--history", "/proc/history.db"], "--history"),
        (["missing:app"], 'no module "missing"'),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_what_makes_no_sense_is_refused_in_a_line(tmp_path: Path, url: str, words: list[str], said: str) -> None:
    done = run_leveret(
        "dashboard", "--port", "0", *(["--url", url] if "--url" not in words else []), *words, expect=2, cwd=tmp_path
    )
    assert said in done.stderr
    assert done.stderr.count("\n") == 1


def test_a_port_in_use_is_named(tmp_path: Path, url: str) -> None:
    with dashboard(tmp_path, "--url", url) as page:
        port = page.netloc.partition(":")[2]
        done = run_leveret("dashboard", "--port", port, "--url", url, "--history", str(tmp_path / "h"), expect=2)
        assert f"127.0.0.1:{port}" in done.stderr
        assert "--port" in done.stderr


def test_a_program_on_memory_serves_its_own(tmp_path: Path) -> None:
    app = leveret.App("memory://")

    @app.task(queue="own")
    def work(n: int) -> int:
        return n

    with leveret.dashboard.serve(app, port=0, history=tmp_path / "h.db") as served:
        page = Page(served.address)
        with app:  # a block of the program does not close what the dashboard uses
            work.send(1)
        assert page.get("/data/jobs").json["jobs"][0]["queue"] == "own"
        with app.worker(threads=1):
            until(lambda: page.get("/data/workers").json["workers"] != [], "the worker is shown")
            until(lambda: page.get("/data/queues").json["queues"][0]["ready_jobs"] == 0, "the job has run")
    with pytest.raises(OSError, match="refused"):
        page.get("/")


def test_mounted_by_a2wsgi_it_works_under_a_path(tmp_path: Path, url: str) -> None:
    site = leveret.dashboard.site(
        leveret.App(url), history=tmp_path / "h.db", user=lambda environ: environ.get("HTTP_X_USER")
    )
    mounted: Any = WSGIMiddleware(site)

    async def ask(path: str) -> tuple[int, bytes]:
        sent: list[dict[str, Any]] = []
        scope = {
            "type": "http",
            "method": "GET",
            "path": path,
            "root_path": "/tools/jobs",
            "query_string": b"",
            "headers": [(b"host", b"localhost"), (b"x-user", b"ann")],
            "scheme": "http",
            "http_version": "1.1",
            "server": ("localhost", 80),
            "client": ("10.0.0.7", 1),
        }

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": b"", "more_body": False}

        async def send(message: dict[str, Any]) -> None:
            sent.append(message)

        await mounted(scope, receive, send)
        return sent[0]["status"], b"".join(each.get("body", b"") for each in sent)

    status, body = asyncio.run(ask("/tools/jobs/data/about"))
    assert (status, json.loads(body)["user"]) == (200, "ann")
    assert asyncio.run(ask("/tools/jobs"))[0] == 308
    site.close()


FORKS = """
import io, os, signal, sys
import leveret, leveret.dashboard

site = leveret.dashboard.site(leveret.App(sys.argv[1]), history=sys.argv[2])

def ask():
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": "/data/queues", "HTTP_HOST": "localhost"}
    environ["REMOTE_ADDR"] = "127.0.0.1"
    told = []
    print(b"".join(site(environ, lambda *answer: told.extend(answer))).decode()[:26], told[0], flush=True)

ask()
child = os.fork()
if not child:
    signal.alarm(60)  # an answer that never comes
    ask()
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_a_site_that_was_loaded_before_a_fork_answers_after_it(tmp_path: Path, url: str) -> None:
    command = [sys.executable, "-W", "ignore", "-c", FORKS, url, str(tmp_path / "h.db")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert done.stdout.splitlines() == ['{"queues":[{"queue":"sums" 200 OK'] * 2


@pytest.mark.long("starts a dashboard on RabbitMQ")
def test_the_overview_names_a_store_that_is_away_and_shows_the_queues(tmp_path: Path, node) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"{node.add_vhost('store-away')}?results=postgresql://shop@127.0.0.1:{closed.getsockname()[1]}/shop"
        run_leveret("send", "add", "--queue", "default", "--url", url)
        with dashboard(tmp_path, "--url", url) as page:
            until(lambda: page.get("/data/overview").json["queues"], "it shows the queue")
            assert page.get("/data/overview").json["health"]["text"].startswith("RabbitMQ answers, but the store")
