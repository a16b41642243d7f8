"""`leveret schedules` with many schedules, and with mistakes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import leveret
import pytest
from leveret import cron
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import define_line
from leveret.cli import main

if TYPE_CHECKING:
    from pathlib import Path

TASKS = """
import leveret
app = leveret.App()

@app.task
def remind(group: str) -> None: ...
"""


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "tasks.py").write_text(TASKS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LEVERET_APP", raising=False)
    url = f"sqlite:///{tmp_path}/queue.db"
    monkeypatch.setenv("LEVERET_URL", url)
    with leveret.App(url) as app:
        connection_of(app).client().declare("default")
    return url


def ask(*words: str) -> int:
    """Run a command; return its exit code."""
    with pytest.raises(SystemExit) as ended:
        main(["schedules", *words])
    return int(ended.value.code or 0)


def test_an_invalid_expression_is_shown_with_the_place_marked(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert url
    assert ask("add", "a", "0 12 * jann *", "remind", '["all"]') == 2
    assert capsys.readouterr().err.splitlines()[1:] == ["    0 12 * jann *", "           ^^^^"]
    assert ask("add", "a", "1mo", "remind", '["all"]') == 2
    assert "or a time such as 20s, 5min, 2h or 1d" in capsys.readouterr().err
    assert ask("add", "a", "@daily", "remind", "[1]") == 2
    assert "expected str, got int" in capsys.readouterr().err


def test_hundreds_of_schedules_are_listed_and_searched(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    with leveret.App(url) as app:
        for number in range(600):
            app.schedules.store(define_line(f"number-{number}", cron("@daily"), "note", "default", b'{"task":"note"}'))
    assert ask("list") == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 602
    assert lines[2].split() == ["number-0", "note", "0", "0", "*", "*", "*", "-", "-", "-", "-"]
    assert ask("list", "r-599") == 0
    assert capsys.readouterr().out.count("number-") == 1
    assert ask("list", "nothing") == 0
    assert capsys.readouterr().out == "no schedule has nothing in its name\n"


def test_a_time_of_day_is_a_daily_schedule(url: str) -> None:
    assert ask("add", "a", "9:00", "remind", '["all"]', "--tz", "Europe/Berlin") == 0
    with leveret.App(url) as app:
        assert app.schedules.list()[0].when == cron("0 9 * * *", tz="Europe/Berlin")
