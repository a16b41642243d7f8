"""Reads tests/nightly.toml."""

import re
import tomllib

from support.paths import ROOT

LINES = [line for lines in tomllib.loads((ROOT / "tests/nightly.toml").read_text()).values() for line in lines]
_LISTED = re.compile("|".join(re.escape(f"tests/system/{line}").replace(r"\*", ".*") for line in LINES))


def is_listed(test_id):
    """Return whether the file lists this case, or its whole test."""
    return bool(_LISTED.fullmatch(test_id) or _LISTED.fullmatch(test_id.partition("[")[0]))
