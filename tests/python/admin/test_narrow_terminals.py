"""Tables in terminals of 80 columns."""

import sys

import pytest
from leveret.cli._common import print_table

ID = "01936c7a-0000-7000-8000-000000000000/1"
ERROR = "ConnectionError: the mail server at mail.example.com is away"
HEADER = ["queue", "id", "task", "reason", "attempts", "error"]
ROW = ["mails", ID, "shop.tasks.send_receipt", "retries_exhausted", 4, ERROR]


@pytest.fixture
def printed(capsys, monkeypatch):
    def lines(columns, header, rows):
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        monkeypatch.setenv("COLUMNS", str(columns))
        monkeypatch.setenv("LINES", "24")
        monkeypatch.setenv("TERM", "dumb")
        print_table(header, rows)
        return [line.rstrip() for line in capsys.readouterr().out.splitlines() if line.strip()]

    return lines


def test_a_dead_job_takes_three_lines_with_whole_values(printed):
    assert printed(80, HEADER, [ROW] * 2) == 2 * [
        f"queue: mails  id: {ID}",
        "    task: shop.tasks.send_receipt  reason: retries_exhausted  attempts: 4",
        f"    error: {ERROR}",
    ]


def test_a_value_that_is_longer_than_a_line_is_wrapped_and_complete(printed):
    lines = printed(80, HEADER, [[*ROW[:-1], "word " * 50]])
    assert max(map(len, lines)) <= 80
    assert " ".join(lines).count("word") == 50


@pytest.mark.parametrize(("columns", "shown"), [(80, 3), (200, 6)])
def test_columns_stay_where_they_fit(printed, columns, shown):
    heading, _rule, row = printed(columns, HEADER[:shown], [ROW[:shown]])
    assert heading.split() == HEADER[:shown]
    assert row.split()[:3] == ROW[:3]
