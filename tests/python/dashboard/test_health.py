"""The first line of the dashboard."""

from __future__ import annotations

from typing import Any

import pytest
from leveret._admin.queues.totals import QueueTotal
from leveret._admin.queues.workers import ReportedJob, WorkerReport
from leveret.dashboard.health import Late, Recent, health

NOW = 1_797_854_400_000
WORKER = WorkerReport("one", NOW)


def queue(name: str, ready: int = 0, **more: Any) -> QueueTotal:
    facts = {"ready": ready, "ready_jobs": ready, "consumers": 1, "oldest_s": None, "paused": False}
    return QueueTotal(name, **facts | more)


def told(*queues: QueueTotal, workers: bool = True, **more: Any) -> tuple[str, str]:
    given: dict[str, Any] = {"recent": [], "late": [], "stalls": {}, "awaited": (), "limits": {}, **more}
    found = health(queues=list(queues), workers=[WORKER] * workers, now=NOW, **given)
    return found["level"], found["text"]


def test_time_behind_a_limit_is_said_and_a_long_one_is_a_problem() -> None:
    level, text = told(limits={"idle": 0, "tenants": 420})
    assert (level, text.partition("queued. ")[2]) == ("ok", "Jobs wait for the limit tenants, the oldest for 7 min.")
    assert told(limits={"api": 420, "tenants": 1200}) == (
        "warning",
        "Jobs wait for the limit tenants, the oldest for 20 min.",
    )


def test_all_is_well() -> None:
    recent = [Recent("resize", 1000, 2, 5000, 11)]
    assert told(queue("images", 3), queue("mail", 9, consumers=0, paused=True), recent=recent) == (
        "ok",
        "All is well: 5,987 jobs succeeded in the last hour, 13 attempts failed, and 3 jobs are queued. Paused: mail.",
    )


def test_jobs_without_a_worker() -> None:
    waiting = queue("mail", 1200, consumers=0, oldest_s=600.0)
    assert told(waiting) == (
        "bad",
        "No worker takes jobs of the queue mail, where 1,200 jobs are queued, the oldest for 10 min.",
    )
    assert told(waiting, queue("images", 1, consumers=0), workers=False) == (
        "bad",
        "No worker is running, and 1,201 jobs are queued, the oldest for 10 min: start one by leveret worker.",
    )
    assert told(workers=False) == ("warning", "No worker is running: start one by leveret worker.")


def test_workers_that_read_only_a_part_of_a_queue() -> None:
    ordered = "No worker takes the ordered jobs that wait in mail: start one with --ordered mail."
    assert told(queue("mail", 3, unread=("mail.ordered.*",))) == ("bad", ordered)
    plain = "Workers take only the ordered jobs of mail: start one with --queue mail."
    assert told(queue("mail", 3, unread=("mail",))) == ("bad", plain)


def test_messages_are_at_least_as_many_jobs() -> None:
    assert told(queue("mail", 3, ready_jobs=None, consumers=0))[1].endswith("where at least 3 jobs are queued.")


def test_a_queue_in_which_no_job_starts() -> None:
    stuck = queue("mail", 3, ready_jobs=None)
    assert told(stuck, stalls={"mail": 299.0})[0] == "ok"
    assert told(stuck, stalls={"mail": 1260.0}) == (
        "warning",
        "No job has started for 21 min in the queue mail, where at least 3 jobs are queued.",
    )


@pytest.mark.parametrize(("threads", "minutes", "hangs"), [(1, 4, False), (1, 6, True), (2, 6, False), (2, 16, True)])
def test_a_job_may_hang_sooner_if_it_has_the_only_thread(threads, minutes, hangs) -> None:
    worker = WorkerReport("one", NOW, threads=threads, running=(ReportedJob("a/1", "export", NOW - minutes * 60_000),))
    found = health(queues=[], workers=[worker], recent=[], late=[], now=NOW, stalls={}, awaited=(), limits={})
    warning = {"level": "warning", "text": f"A job of export has run for {minutes} min.", "job": "a/1"}
    assert found == warning if hangs else found["level"] == "ok"


def test_workers_are_expected_back_after_the_broker_was_away() -> None:
    away = "The broker was away. Workers connect again within a minute."
    mail = queue("mail", 5, consumers=0)
    assert told(mail, workers=False, awaited={"mail"}) == ("warning", away)
    assert told(queue("mail"), awaited={"mail"})[0] == "ok"
    assert told(mail, queue("exports", 1, consumers=0), workers=False, awaited={"mail"}) == (
        "bad",
        f"No worker takes jobs of the queue exports, where 1 job is queued. {away}",
    )


def test_what_is_late() -> None:
    assert told(queue("mail", 1, oldest_s=7200.0))[1] == (
        "Jobs are late in the queue mail, where 1 job is queued, the oldest for 2 h."
    )
    late = [Late("nightly", NOW - 600_000), Late("soon", NOW - 1000)]
    assert told(late=late) == ("warning", "The schedule nightly was due 10 min ago and has not run.")


@pytest.mark.parametrize(
    ("recent", "level"),
    [
        (Recent("t", 2, 1, 0, 0), "warning"),  # half of them
        (Recent("t", 1000, 60, 5000, 50), "warning"),  # six times as many
        (Recent("t", 1000, 60, 5000, 300), "ok"),  # as always
        (Recent("t", 100, 6, 500, 0), "ok"),  # chance
        (Recent("t", 0, 0, 10, 10), "ok"),  # over
    ],
)
def test_failures(recent: Recent, level: str) -> None:
    assert told(recent=[recent])[0] == level


def test_tasks_that_fail_are_named_in_one_sentence() -> None:
    recent = [Recent(f"t{number}", 100, 40 + number, 0, 0) for number in range(6)]
    assert told(recent=recent[:2])[1] == "Many attempts failed in the last ten minutes: t1 41 of 100 and t0 40 of 100."
    assert told(recent=recent)[1] == (
        "Many attempts failed in the last ten minutes: t5 45 of 100, t4 44 of 100, t3 43 of 100 and 3 other tasks."
    )


def test_the_worst_comes_first_and_the_rest_is_counted() -> None:
    slow = [queue(f"q{number}", 1, oldest_s=900.0) for number in range(4)]
    level, text = told(*slow, queue("mail", 1, consumers=0))
    assert level == "bad"
    assert text.startswith("No worker takes jobs of the queue mail")
    assert text.endswith("There are 2 more problems.")
