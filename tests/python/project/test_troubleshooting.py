"""The messages that docs/workers/troubleshooting.md quotes are still in the source, so that readers find theirs."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

import pytest
from support.paths import ROOT

if TYPE_CHECKING:
    from pathlib import Path

PAGE = (ROOT / "docs/workers/troubleshooting.md").read_text()
SOURCES = (
    "python/leveret/**/*.py",
    "src/**/*.[ch]pp",
    "bindings/*.[ch]pp",
    "include/**/*.hpp",
    "cmake/*.cmake",
    "scripts/build_backend.py",
    "scripts/setup",
)
COMMENT_OR_LITERALS = re.compile(r"""//.*|'(?:\\.|[^'\\])'|((?:"(?:\\.|[^"\\\n])*"\s*)+)""")
LITERAL = re.compile(r'"((?:\\.|[^"\\\n])*)"')


def quoted(heading: str) -> list[str]:
    """Return the texts in backticks in the first column of the page's tables with that heading."""
    tables = re.findall(rf"^\| {heading} \|.*\n((?:\|.*\n)+)", PAGE, re.MULTILINE)
    cells = [row.split("|")[1] for table in tables for row in table.splitlines()[1:]]
    assert cells
    assert [cell for cell in cells if "`" not in cell] == []
    return [text for cell in cells for text in re.findall(r"`([^`]+)`", cell)]


def strings_of(file: Path) -> str:
    """Return a file's string literals, one on each line. Adjacent ones are joined, and comments do not count."""
    text = file.read_text()
    if file.suffix in {".py", ""}:
        nodes = list(ast.walk(ast.parse(text)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        values = [node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        return "\n".join(value for value in values if isinstance(value, str))
    joined = ("".join(LITERAL.findall(literals)) for literals in COMMENT_OR_LITERALS.findall(text))
    return "\n".join(joined).replace('\\"', '"')


def occurs(message: str, sources: list[str]) -> bool:
    """Tell whether one source has all parts of a message. `…` stands for a value between them."""
    parts = [part.strip() for part in message.split("…")]
    return any(all(part in source for part in parts) for source in sources)


def test_each_quoted_message_occurs_in_the_source() -> None:
    sources = [strings_of(file) for pattern in SOURCES for file in ROOT.glob(pattern)]
    assert [message for message in quoted("message") if not occurs(message, sources)] == []


def test_each_alert_is_explained() -> None:
    alerts = re.findall(r"- alert: (\w+)", (ROOT / "docs/grafana/alerts.yml").read_text())
    assert sorted(quoted("alert")) == sorted(alerts)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.py", '"""an old text"""\nraise Error(f"cannot open {name}: it is " "gone")  # an old text\n'),
        ("a.cpp", 'fail("cannot open " + name + ": it is "\n     "gone");  // "an old text"\n'),
    ],
    ids=["Python", "C++"],
)
def test_a_message_may_span_lines_but_a_comment_does_not_count(name: str, text: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(text)
    sources = [strings_of(tmp_path / name)]
    assert occurs("cannot open …: it is gone", sources)
    assert not occurs("cannot open …: it is locked", sources)
    assert not occurs("an old text", sources)
