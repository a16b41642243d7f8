"""`leveret queues` and `leveret top` mark the queues that are paused."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from support.processes import leveret as command

if TYPE_CHECKING:
    import leveret


def queues(url: str, *words: str) -> dict[str, Any]:
    answer = json.loads(command(*words, "--url", url, "--json").stdout)
    return {queue["queue"]: (queue["paused"], queue["paused_until"]) for queue in answer["queues"]}


def test_a_pause_is_marked_on_a_queue_and_its_shards(app: leveret.App, url: str) -> None:
    app.send_task("work", queue="mail", shards=2)
    app.send_task("work", queue="mail", shards=2)
    app.send_task("work", queue="other")
    assert "paused" not in command("queues", "--url", url).stdout
    command("pause", "mail", "--url", url)
    marked = {"mail": (True, None), "mail.shard.1": (True, None), "other": (False, None)}
    assert queues(url, "queues") == marked
    assert queues(url, "top", "--once", "--interval", "0.2") == marked
    for words in (["queues"], ["top", "--once", "--interval", "0.2"]):
        table = command(*words, "--url", url).stdout
        assert "paused" in table
        assert "yes" in table


def test_the_end_of_a_pause_is_shown(app: leveret.App, url: str) -> None:
    app.send_task("work", queue="mail")
    end = (datetime.now(UTC) + timedelta(hours=1)).replace(microsecond=0)
    command("pause", "mail", "--until", end.isoformat(), "--url", url)
    assert queues(url, "queues") == {"mail": (True, int(end.timestamp()) * 1000)}
    assert f"until {end.astimezone():%Y-%m-%d %H:%M}" in command("queues", "--url", url).stdout
    command("resume", "mail", "--url", url)
    assert queues(url, "queues") == {"mail": (False, None)}


def test_a_name_that_no_queue_has_is_pointed_out(app: leveret.App, url: str) -> None:
    app.send_task("work", queue="mail")
    said = command("pause", "mial", "--url", url)
    assert said.stdout == "mial is paused; to go on: leveret resume mial\n"
    assert 'there is no queue "mial"' in said.stderr
    assert "did you mean mail?" in said.stderr
    assert command("pause", "mail", "--url", url).stderr == ""
    assert command("resume", "mail", "--url", url).stdout == "mail goes on\n"
    assert command("resume", "mail", "--url", url).stdout == "mail was not paused\n"
