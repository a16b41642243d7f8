"""tests/nightly.toml follows the tests that it lists."""

import fnmatch
import re

from support import nightly
from support.paths import ROOT


def test_each_line_names_a_test():
    for line in nightly.LINES:
        file, name = line.partition("[")[0].split("::")
        assert fnmatch.filter(re.findall(r"def (test_\w+)", (ROOT / "tests/system" / file).read_text()), name), line


def test_a_line_with_a_case_leaves_the_other_cases_in_ci():
    test = "tests/system/project/test_docs.py::test_every_block_of_the_page_does_what_it_says"
    assert nightly.is_listed(f"{test}[README]")
    assert not nightly.is_listed(f"{test}[tasks]")
