"""Values and files as people type and save them."""

from __future__ import annotations

import json
import os
import ssl
import threading
import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime
from socket import create_server

import leveret
import pytest
import trustme
from leveret import _core
from leveret._base import config
from leveret.cli import main
from leveret.cli.dashboard import _password
from leveret.dashboard.filters import time_of
from leveret.dashboard.login import Login

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    for name in [name for name in os.environ if name.startswith("LEVERET_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def cli(capsys):
    """Runs a command in this process, and returns its JSON."""

    def run(*words):
        with pytest.raises(SystemExit) as ended:
            main([*words, "--json"])
        out, err = capsys.readouterr()
        assert ended.value.code == 0, err
        return json.loads(out)

    return run


@pytest.mark.parametrize("end", ["\r", " ", "\r\n", "\t", "\xa0"])
def test_white_space_around_a_url_makes_no_second_database(cli, tmp_path, monkeypatch, end) -> None:
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///jobs.db{end}")
    for url in (None, f" sqlite:///jobs.db{end}"):
        with leveret.App(url) as app:
            app.send_task("work", queue="q")
    _core.Client(f"sqlite:///jobs.db{end}", 30.0, 1000).close(1.0)
    cli("send", "work", "--queue", "q")
    assert cli("queues", "q", "--url", "sqlite:///jobs.db")["queues"][0]["ready_jobs"] == 3
    assert [path.name for path in tmp_path.glob("jobs*") if end[0] in path.name] == []


@pytest.mark.parametrize(
    ("url", "said"),
    [
        ("sqlite:///jobs.db\r?durability=normal", "a line end inside"),
        ("amqp://a:canary@h1;amqp://a:canary@h2", "amqp://user:password@a,b,c"),
        ("amqp://a:canary@h1,a:canary@h2", "amqp://user:password@a,b,c"),
        ("amqp://a@h1;a@h2", "amqp://user:password@a,b,c"),
        ("amqp://h?results=redis://:canary@h1;redis://:canary@h2", "a second url"),
    ],
)
def test_a_url_that_would_be_misread_is_refused(url, said) -> None:
    with pytest.raises(ValueError, match=said) as caught:
        _ = leveret.App(url).url
    assert "canary" not in str(caught.value)


def test_a_tilde_in_a_url_is_the_home_directory(cli, tmp_path) -> None:
    (tmp_path / "pyproject.toml").write_text('[tool.leveret]\nurl = "sqlite:///~/jobs.db"\n')
    cli("send", "work", "--queue", "q")
    listed = cli("queues", "q", "--url", "sqlite:///~/jobs.db")
    assert (listed["url"], listed["queues"][0]["ready_jobs"]) == (f"sqlite:///{tmp_path}/home/jobs.db", 1)


def test_durations_times_and_lists_are_taken_by_commands(cli) -> None:
    before = time.time()
    cli("send", "work", "--queue", "a", "--delay", "1h 5m", "--priority", "NORMAL")
    cli("send", "work", "--queue", "b", "--at", "2099-01-04 09.30 UTC")
    first, second = cli("jobs", "list", "a,b", "--newer", "30min", "--patience", "1min")["jobs"]
    assert before + 3899 <= first["due"] / 1000 <= time.time() + 3901
    assert datetime.fromtimestamp(round(second["due"] / 60_000) * 60, UTC) == datetime(2099, 1, 4, 9, 30, tzinfo=UTC)
    assert cli("jobs", "list", "--queue", "a, b", "--older", "1 week")["jobs"] == []
    assert cli("pause", "a", "--until", "2099-01-04 9:00 Europe/Berlin")["until"] == "2099-01-04T09:00:00+01:00"
    assert cli("schedules", "add", "often", "1h 30min", "work", "--queue", "a")["name"] == "often"
    assert time_of("1 hour 30 min", 10**9) == 10**9 - 5_400_000


def test_a_uuid_is_an_id_and_a_key(app) -> None:
    chosen = uuid.UUID("6f1c2c1e-8f4b-4d0a-9c53-0a4f6f1c2c1e")
    assert app.send_task("work", queue="q", id=chosen).id == app.job(chosen).id == str(chosen)
    once = app.send_task("work", queue="q", idempotency_key=chosen)
    assert app.send_task("work", queue="q", idempotency_key=str(chosen)).id == once.id


def test_a_uuid_of_version_7_is_an_id_behind_a_word(app) -> None:
    chosen = uuid.UUID("019b2c1e-8f4b-7d0a-9c53-0a4f6f1c2c1e")
    with pytest.raises(ValueError, match='begin it with a word of yours, such as "order-"'):
        app.send_task("work", queue="q", id=chosen)
    for text in (f"order-{chosen}", chosen.hex):
        assert app.send_task("work", queue="q", id=text).id == app.job(text).id == text


def test_a_job_is_sent_by_name_although_an_included_module_raises(tmp_path, url, monkeypatch) -> None:
    (tmp_path / "only_for_workers.py").write_text("import os\nos.environ['ONLY_WORKERS_HAVE_THIS']\n")
    monkeypatch.syspath_prepend(tmp_path)
    with leveret.App(url, include=["only_for_workers"]) as app:
        assert app.send_task("work").state() == "queued"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_password_file_is_read_however_an_editor_saved_it(tmp_path, encoding) -> None:
    (tmp_path / "password").write_bytes("gehe1m ö#\r\n".encode(encoding))
    assert _password(tmp_path / "password") == "gehe1m ö#"


def test_a_space_behind_a_password_locks_nobody_out(tmp_path) -> None:
    (tmp_path / "password").write_text("gehe1m \n")
    login = Login("ann", _password(tmp_path / "password"), "session")
    assert all(login.begin({}, "ann", typed).startswith("session=") for typed in ("gehe1m", "gehe1m "))
    (tmp_path / "password").write_text(" \n")
    with pytest.raises(ValueError, match="a login needs a password"):
        _password(tmp_path / "password")


def test_a_line_end_is_not_a_part_of_a_password(monkeypatch) -> None:
    monkeypatch.setenv(config.KEYS["dashboard_password"].variable, "gehe1m\r")
    assert _password(None) == "gehe1m"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_key_file_is_read_however_an_editor_saved_it(tmp_path, url, monkeypatch, encoding) -> None:
    key = "k1:" + "sécret#€🔑" * 4
    text = f"# no unsigned jobs\r\n\r\n{key}  # since May\r\n"
    (tmp_path / "home/keys").write_bytes(text.encode(encoding))
    for keys, message in (("", "unsigned"), (key, "signed")):
        monkeypatch.setenv("LEVERET_SIGNING_KEYS", keys)
        with leveret.App(url) as sender:
            sender.send_task("note", [message], queue="default")
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "@~/keys\r")
    ran = []
    with leveret.App(url) as app:
        app.task(name="note")(lambda text: ran.append(text))  # noqa: PLW0108 - a task is a plain function
        app.worker().run_until_idle(60)
    assert ran == ["signed"]


@pytest.mark.parametrize(
    ("named", "encoding", "said"),
    [
        ("~/ca.pem\r", "utf-8", None),
        ("home/ca.pem", "utf-8-sig", None),
        ("home/ca.pem", "utf-16", None),
        ("home/nothing.pem", "utf-8", "SSL_CERT_FILE names home/nothing.pem, which cannot be read"),
    ],
)
def test_an_authority_is_found_and_read_as_other_files_are(tmp_path, monkeypatch, named, encoding, said) -> None:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    text = "# our authority\n" + authority.cert_pem.bytes().decode()
    (tmp_path / "home/ca.pem").write_bytes(text.replace("\n", "\r\n").encode(encoding))
    monkeypatch.setenv("SSL_CERT_FILE", named)
    received = []

    def serve():
        with suppress(OSError), server.accept()[0] as plain, context.wrap_socket(plain, server_side=True) as secure:
            received.append(secure.recv(4))

    with create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        thread = threading.Thread(target=serve)
        thread.start()
        url = f"amqps://127.0.0.1:{server.getsockname()[1]}?heartbeat=1min"
        with pytest.raises(leveret.BrokerUnavailable, match=said), leveret.App(url) as app:
            app.send_task("work", queue="q")
        thread.join()
    assert received == ([] if said else [b"AMQP"])
