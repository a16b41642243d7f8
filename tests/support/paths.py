"""Where tests find the checkout, and the apps and C++ sources that several of them share."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
APPS = ROOT / "tests/system/apps"
PLUGINS = ROOT / "tests/system/plugins"
PROGRAMS = ROOT / "tests/system/programs"
