"""What the dashboard and `leveret jobs show` have of a finished job, and what `--hide` leaves of it."""

import json
import os
from urllib.parse import quote, quote_plus

import leveret
import leveret.dashboard
import pytest
from leveret.cli import main


@pytest.fixture
def app(tmp_path):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:

        @app.task(queue="doors", max_retries=1, backoff=(0.001, 0.001))
        def enter(user: str, token: object) -> dict[str, object]:
            if leveret.current_job().retry_count == 0:
                raise ConnectionError(f"cannot get /?key={quote_plus(str(token))[:300]} with {token}")
            return {"greeting": f"{user} came with {token}", "token": "marker in the result"}

        yield app


def page(app, folder, token, hide):
    job = app.tasks["enter"].options(headers={"token": "marker in a header"}).send("ann", token)
    app.worker().run_until_idle(60)
    site = leveret.dashboard.site(app, history=folder / "history.db", hide=hide)
    request = {"REQUEST_METHOD": "GET", "PATH_INFO": "/data/job", "QUERY_STRING": f"id={quote(job.id)}"}
    request |= {"HTTP_HOST": "localhost", "REMOTE_ADDR": "127.0.0.1", "wsgi.url_scheme": "http"}
    try:
        return job, json.loads(b"".join(site(request, lambda *_: None)))
    finally:
        site.close()


def test_the_page_and_the_command_show_task_arguments_times_and_worker(app, tmp_path, capsys):
    job, shown = page(app, tmp_path, "key", [])
    assert (shown["task"], shown["queue"], shown["arguments"]) == ("enter", "doors", ["ann", "key"])
    assert shown["sent"] <= shown["attempts"][0]["time"] <= shown["started"] <= shown["finished"]
    assert shown["worker"].endswith(f":{os.getpid()}") or f":{os.getpid()}-" in shown["worker"]

    def show(*words):
        with pytest.raises(SystemExit, match="0"):
            main(["jobs", "show", job.id, "--url", app.url, *words])
        return capsys.readouterr().out

    printed = json.loads(show("--json"))["job"]
    same = ("state", "task", "queue", "arguments", "headers", "sent", "started", "finished", "worker", "result")
    assert [printed[name] for name in same] == [shown[name] for name in same]
    lines = dict(line.split(None, 1) for line in show().splitlines() if line[:1].isalpha())
    assert (lines["arguments"], lines["worker"]) == ('["ann", "key"]', shown["worker"])
    assert all(lines[name].count(":") == 2 for name in ("sent", "started", "finished"))


@pytest.mark.parametrize(
    "token", ["marker", "a marker & more", "BEGIN\n  marker\nEND", "marker-" + "marker" * 2000, 1], ids=range(5)
)
def test_hidden_values_are_in_no_part_of_a_record(app, tmp_path, token):
    job, shown = page(app, tmp_path, token, ["token"])
    assert "marker" not in json.dumps(shown)
    assert (shown["id"], shown["arguments"]) == (job.id, ["ann", "(hidden)"])
    assert shown["result"] == {"greeting": "ann came with (hidden)", "token": "(hidden)"}


def test_a_large_job_is_shown_by_its_start_and_hides_what_it_has_left_out(app, tmp_path):
    token = "x" * 2000 + "\nmarker\n" + "y" * (1 << 20)
    shown = page(app, tmp_path, token, [])[1]
    assert (len(json.dumps(shown)) < 20_000, shown["arguments"][1][-20:]) == (True, "x… (1,050,588 bytes)")
    assert "xxx" not in json.dumps(page(app, tmp_path, token, ["token"])[1])
