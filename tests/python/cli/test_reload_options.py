"""`leveret worker --reload` starts its workers with the options that it was given."""

from __future__ import annotations

import pytest
from leveret.cli._reload import _words  # pyright: ignore[reportPrivateUsage]
from leveret.cli.worker import command


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        (["--no-schedules"], ["--no-schedules"]),
        (["--schedules", "--quiet"], ["--schedules", "--quiet"]),
        (["--url", "sqlite:///jobs.db", "--queue", "a", "--queue", "b"], ["--queue=a", "--queue=b", "--url"]),
    ],
)
def test_a_worker_gets_the_options_of_the_command_line(given: list[str], passed: list[str]) -> None:
    words = _words(command.make_context("worker", ["--reload", *given, "tasks:app"]))
    assert words[-2:] == ["--", "tasks:app"]
    assert sorted(words[:-2]) == sorted(passed)
