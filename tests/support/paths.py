"""Where tests find the checkout, the manual, and the apps and C++ sources that several of them share."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
APPS = ROOT / "tests/system/apps"
PLUGINS = ROOT / "tests/system/plugins"
PROGRAMS = ROOT / "tests/system/programs"


def manual_pages() -> list[Path]:
    """Return the pages of all groups of the manual. Decisions are not part of it."""
    return sorted(page for page in DOCS.rglob("*.md") if page.parent != DOCS / "adr")
