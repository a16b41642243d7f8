"""The manual: every block of every page is run, and the site has every page."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest
from support.pages import Page, PageError, blocks
from support.paths import DOCS, ROOT, manual_pages

if TYPE_CHECKING:
    from pathlib import Path

PAGES = manual_pages()
SEQUELS = {DOCS / "cpp/cpp-tasks.md": [DOCS / "cpp/cpp-building.md", DOCS / "cpp/cpp-sending.md"]}
"""Pages that use the files and the worker of another page."""
FIRST_PAGES = [page for page in PAGES if not any(page in sequels for sequels in SEQUELS.values())]
NOT_RUN = {"not run: it sets up the tests themselves"}
"""The only reason not to run code of our own."""


@pytest.mark.timeout(3600)  # a page has dozens of programs
@pytest.mark.parametrize("page", [ROOT / "README.md", *FIRST_PAGES], ids=lambda path: path.stem)
@pytest.mark.long("runs the whole manual")
def test_every_block_of_the_page_does_what_it_says(page: Path, tmp_path: Path) -> None:
    with Page(page, tmp_path) as reader:
        reader.run(*SEQUELS.get(page, []))


@pytest.mark.parametrize("page", [ROOT / "README.md", *PAGES], ids=lambda path: path.stem)
def test_code_that_the_page_does_not_run_has_a_test_or_belongs_to_another_system(page: Path) -> None:
    for block in blocks(page.read_text()):
        where = f"{page.name}:{block.line}"
        if block.note.startswith("tested by "):
            file, test = block.note.removeprefix("tested by ").split("::")
            assert f"def {test}(" in (ROOT / file).read_text(), where
        elif not block.run or block.language in ("sh", "bash"):
            assert block.note.startswith("not run: code of ") or block.note in NOT_RUN, where


def test_the_index_of_decisions_has_each_with_its_title() -> None:
    listed = re.findall(r"^- \[(.+)\]\((.+)\)$", (DOCS / "adr/README.md").read_text(), re.MULTILINE)
    titles = {page.name: page.read_text().splitlines()[0].removeprefix("# ") for page in DOCS.glob("adr/0*.md")}
    assert sorted((name, title) for title, name in listed) == sorted(titles.items())


def test_the_site_has_every_page_once() -> None:
    listed = re.findall(r"(\S+\.md)", (ROOT / "mkdocs.yml").read_text().split("\nnav:", 1)[1])
    assert sorted(DOCS / name for name in listed) == PAGES


@pytest.mark.parametrize("page", [*PAGES, ROOT / "benchmarks/README.md"], ids=lambda path: path.stem)
def test_links_to_other_pages_lead_somewhere(page: Path) -> None:
    for target, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", page.read_text()):
        other = (page.parent / target) if target else page
        assert other.is_file(), f"{page.name}: {target}"
        assert other.resolve().is_relative_to(DOCS), f"{page.name}: {target} is no part of the site"
        if not anchor:
            continue  # perhaps a picture
        headings = re.findall(r"^#+ (.+)$", other.read_text(), re.MULTILINE)
        ids = {re.sub(r"[\s-]+", "-", re.sub(r"[^\w\s-]", "", heading).strip().lower()) for heading in headings}
        assert anchor in ids, f"{page.name}: {target}#{anchor}"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("```python\nraise SystemExit(3)\n```", "exit code 3"),
        ("```console\n$ false\n$ true\n```", "exit code 1"),
        ("```console\nleveret doctor\n```", "begins with"),
        ('```python\nprint(1)\n```\n```text title="Output"\n2\n```', "it was:\n1"),
        ('```python\nprint("1 MB")\n```\n<!-- varies: 2 -->\n```text title="Output"\n2 kB\n```', "it was:\n1 MB"),
        ("```cpp\nint f() { return }\n```", "expected primary-expression"),
        ("```json\n{,}\n```", "Expecting property name"),
        ("```toml\na = \n```", "Invalid value"),
        ("```ini\na\n```", "no section headers"),
        ("```\nls\n```", "no language"),
        (
            (
                "```console\n$ mkfifo told\n```\n"
                '```console title="Terminal 1"\n'
                "$ sh -c \"trap 'kill \\$!; exit 4' TERM; sleep 600 & echo > told; wait\"\n```\n"
                "```console\n$ read line < told\n```"
            ),
            "exit code 4",
        ),
    ],
    ids=lambda text: re.sub(r"\W+", "-", text[:20]),
)
def test_a_block_that_does_not_is_named(text: str, said: str, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"# Page\n\n{text}\n")
    with pytest.raises(PageError, match=re.escape(said)) as caught, Page(page, tmp_path) as reader:
        reader.run()
    assert str(caught.value).startswith("page.md:")


def test_files_programs_and_terminals_work_together(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        '1. A file:\n\n    ```python title="one.py"\n    word = "hare"\n    ```\n\n'
        "```python\nimport one\nprint(one.word, 1.25)\n```\n<!-- varies: 2.5 -->\n"
        '```text title="Output"\nhare 2.5\n```\n'
        '```console title="Terminal 1"\n'
        '$ python -c "import signal; signal.signal(15, lambda *_: exit(3)); signal.pause()"\n```\n'
        "<!-- not run: it would fail -->\n```python\nraise SystemExit(1)\n```\n"
    )
    with Page(page, tmp_path) as reader, pytest.raises(PageError, match="exit code 3"):
        reader.run()
    assert reader.ran == 4
    assert [block.run for block in blocks(page.read_text())] == [True, True, True, True, False]
