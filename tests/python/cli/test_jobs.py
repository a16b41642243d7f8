"""Looks at jobs by the command line: they agree with each other, come soon, and say what they leave out."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from typing import Any

import leveret
import pytest
from leveret import _core
from leveret._admin.jobs.search import Search
from leveret._tasks.publishing import connection_of
from support.processes import until


def run(url: str, *words: str, expect: int = 0) -> str:
    """Return what `leveret WORDS` prints, or its error."""
    done = subprocess.run(
        [sys.executable, "-m", "leveret", *words, "--url", url],
        check=False,
        capture_output=True,
        text=True,
        timeout=240,
    )
    assert done.returncode == expect, done
    return done.stderr if expect else done.stdout


def answer(url: str, *words: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(run(url, *words, "--json"))
    return found


@pytest.fixture
def dead(app: leveret.App) -> dict[str, leveret.Job[None]]:
    """Dead jobs of a queue, of its second shard and of one of its ordered queues."""

    @app.task(max_retries=0)
    def fail(n: int) -> None:
        raise ValueError(n)

    @app.task(max_retries=0, ordered=True, key=str)
    def in_order(n: int) -> None:
        raise ValueError(n)

    @app.task(max_retries=0, shards=2)
    def spread(n: int) -> None:
        raise ValueError(n)

    spread.send(0)
    jobs = {"plain": fail.send(1), "shard": spread.send(2), "ordered": in_order.send(3)}
    app.worker().run_until_idle(60)
    assert {job.state() for job in jobs.values()} == {"dead"}
    return jobs


def test_dead_jobs_of_shards_and_ordered_queues_are_listed_shown_replayed_and_dropped(
    dead: dict[str, leveret.Job[None]], url: str
) -> None:
    listed = answer(url, "dead", "list", "default")["jobs"]
    assert {job.id for job in dead.values()} < {job["id"] for job in listed}
    assert len({job["queue"] for job in listed}) == 3
    for queue in ("default", "default.suspects"):
        assert len(answer(url, "dead", "list", queue)["jobs"]) == 4
        for job in dead.values():
            assert answer(url, "dead", "show", job.id, "--queue", queue)["job"]["id"] == job.id
    one = dead["ordered"]
    assert answer(url, "dead", "replay", one.id, "--queue", "default", "--yes")["replayed"] == 1
    assert one.state() == "queued"
    assert answer(url, "jobs", "retry", dead["shard"].id, "--queue", "default")["retried"] == 1
    assert answer(url, "dead", "replay", "--all", "--queue", "default", "--yes")["replayed"] == 2
    assert answer(url, "dead", "list", "default")["jobs"] == []


def test_a_job_is_named_without_its_slash(dead: dict[str, leveret.Job[None]], url: str) -> None:
    job = dead["plain"]
    assert "/" not in job.url_id
    assert answer(url, "jobs", "show", job.url_id)["job"]["id"] == job.id
    assert answer(url, "dead", "show", job.url_id, "--queue", "default")["job"]["id"] == job.id
    assert answer(url, "dead", "replay", job.url_id, "--queue", "default", "--yes")["replayed"] == 1
    assert answer(url, "jobs", "cancel", job.url_id)["jobs"] == {job.id: "cancelled"}


def test_a_table_has_an_error_without_its_traceback_which_is_shown_in_lines(
    dead: dict[str, leveret.Job[None]], url: str
) -> None:
    table = run(url, "dead", "list", "default")
    assert "ValueError: 1" in table
    assert "Traceback" not in table
    shown = run(url, "dead", "show", dead["plain"].id, "--queue", "default")
    assert "\\n" not in shown
    assert "\n          Traceback (most recent call last):\n" in shown


def test_a_list_says_that_there_is_more(app: leveret.App, url: str) -> None:
    @app.task
    def add(x: int) -> int:
        return x

    add.send_many((n,) for n in range(3))
    assert "default has more than these 2 jobs: --limit shows more\n" in run(url, "jobs", "list", "--limit", "2")
    whole, part = answer(url, "jobs", "list", "--limit", "3"), answer(url, "jobs", "list", "--limit", "2")
    assert (len(whole["jobs"]), whole["left_out"]) == (3, [])
    assert (len(part["jobs"]), [left["reason"] for left in part["left_out"]]) == (2, ["limit"])


def test_a_misspelt_queue_is_answered_with_those_that_are_there(app: leveret.App, url: str) -> None:
    assert app.url
    connection_of(app).client().declare("invoices")
    for words in (("jobs", "list", "invoice"), ("dead", "list", "invoice"), ("queues", "invoice")):
        assert "did you mean invoices?" in run(url, *words, expect=2)
    assert "there is invoices" in run(url, "purge", "x", "--yes", expect=2)


def test_a_search_that_finds_nothing_ends_and_says_how_far_it_came() -> None:
    search = Search(0.0)
    assert sum(1 for _ in search.through("mail", "queued", 50_000, iter(range(50_000)))) == 20_000
    assert [left._asdict() for left in search.left_out] == [
        {"queue": "mail", "state": "queued", "reason": "time", "looked_at": 20_000, "of": 50_000}
    ]
    search.found()
    assert sum(1 for _ in search.through("mail", "dead", 10, iter(range(10)))) == 10


def test_jobs_of_all_priorities_are_shown_and_deleted_with_their_queue(app: leveret.App, url: str) -> None:
    queues = ["mail", "mail.priority.high", "mail.priority.low"]
    for queue in queues:
        app.send_task("greet", queue=queue)
    assert [job["queue"] for job in answer(url, "jobs", "list", "mail")["jobs"]] == queues
    assert answer(url, "purge", "mail", "--yes")["removed"] == {"mail": 3}
    run(url, "pause", "mail")
    assert [(q["queue"], q["ready"], q["paused"]) for q in answer(url, "queues", "mail")["queues"]] == [
        (queue, 0, True) for queue in queues
    ]


def test_queues_of_notices_are_shown_only_by_name(app: leveret.App, url: str) -> None:
    for queue in ("mail", "leveret.ended.shop"):
        app.send_task("greet", queue=queue)
    assert [queue["queue"] for queue in answer(url, "queues")["queues"]] == ["mail"]
    assert answer(url, "queues", "leveret.ended.shop")["queues"][0]["ready"] == 1


def test_jobs_are_chosen_by_their_error_and_age(dead: dict[str, leveret.Job[None]], url: str) -> None:
    every = {job.id for job in dead.values()}
    listed = answer(url, "jobs", "list", "--error", "VALUEERROR: 1", "--newer", "1h")["jobs"]
    assert [job["id"] for job in listed] == [dead["plain"].id]
    assert answer(url, "jobs", "list", "--older", "1h")["jobs"] == []
    assert [job["id"] for job in answer(url, "dead", "list", "--error", "valueerror: 3")["jobs"]] == [
        dead["ordered"].id
    ]
    assert every < {job["id"] for job in answer(url, "dead", "list", "--newer", "1h")["jobs"]}
    assert "no such jobs" in run(url, "jobs", "list", "--error", "something else")
    dropped = answer(url, "dead", "drop", "--error", "valueerror: 2", "--queue", "default", "--yes")
    assert (dropped["matched"], dropped["dropped"]) == (1, 1)


def test_a_job_is_shown_in_words_and_local_times(app: leveret.App, url: str) -> None:
    @app.task(max_retries=1, backoff=lambda _: 3600)
    def fail() -> None:
        leveret.current_job().set_progress(0.25, "row 7")
        raise ValueError("no")

    again, dead = fail.send(), fail.options(max_retries=0).send()
    with app.worker():
        until(lambda: (again.state(), dead.state()) == ("scheduled", "dead"), "both have failed")
    shown = run(url, "jobs", "show", again.id)
    assert re.search(r"^sent +20\d\d-\d\d-\d\d \d\d:\d\d:\d\d ", shown, re.MULTILINE)
    assert re.search(r"^due +20\d\d-", shown, re.MULTILINE)
    assert re.search(r"^progress +25%, row 7$", shown, re.MULTILINE)
    assert re.search(r"^attempt 1 +20\d\d-.*ValueError: no$", shown, re.MULTILINE)
    assert "in fail\n" in shown
    assert re.search(r"^died +20\d\d-", run(url, "jobs", "show", dead.id), re.MULTILINE)


def test_a_dead_job_of_which_only_the_result_is_left_is_shown(app, url):
    @app.task(max_retries=0)
    def fail() -> None:
        raise ValueError("no disk")

    job = fail.send()
    app.worker().run_until_idle(60)
    run(url, "purge", "default", "--dead", "--yes")
    shown = run(url, "jobs", "show", job.id)
    assert re.search(r"^error +ValueError: no disk", shown, re.MULTILINE)
    assert re.search(r"^attempts +1$", shown, re.MULTILINE)


def test_a_dead_job_that_is_not_utf_8_is_shown(app, url, work):
    ([(message, _)], *_) = (
        connection_of(app).client().send_blocks([(b"caf\xe9\n", 1)], _core.Envelope("native", want_results=False))
    )
    work()
    until(lambda: app.queues()[0].dead == 1, "the job is dead")
    assert "body      caf\ufffd\n" in run(url, "dead", "show", f"{message}/1", "--queue", "native")
