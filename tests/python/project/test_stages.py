"""scripts/test installs what its stages need, so that each passes on a new machine."""

import runpy

import pytest
from support.paths import ROOT


@pytest.mark.parametrize(
    ("stage", "setup"), [("python", "--quick"), ("faults", "--test"), ("system-long", "--more"), ("nightly", "--more")]
)
def test_only_the_stages_with_a_browser_and_prometheus_install_those(tmp_path, stage, setup):
    commands = []
    run_stages = runpy.run_path(str(ROOT / "scripts/test"))["run_stages"]
    run_stages.__globals__.update(REPORTS=tmp_path, run=lambda *words: commands.append(words) or True)
    run_stages([stage])
    assert (commands[-2][1:], commands[-1][1:3]) == (("scripts/setup", setup), ("-m", "pytest"))
