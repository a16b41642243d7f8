"""The environments in which the benchmarks install other task queues."""

import sys

import pytest
from support.paths import ROOT

sys.path[:0] = [str(ROOT / "benchmarks")]

import environments  # noqa: E402 - beside the suite
from measure import NotMeasuredError  # noqa: E402 - beside the suite


@pytest.mark.nightly("creates environments")
def test_an_environment_is_kept_until_the_python_changes(tmp_path, monkeypatch):
    monkeypatch.setattr(environments, "FOLDER", tmp_path)
    environments.environment("peer", ["pip"])
    witness = tmp_path / "peer/witness"
    witness.touch()
    environments.environment("peer", ["pip"])
    assert witness.exists()
    monkeypatch.setattr(sys, "version", "another")
    environments.environment("peer", ["pip"])
    assert not witness.exists()


def test_a_failed_installation_names_the_error_and_not_the_hint_behind_it():
    installer = "import sys; sys.exit('error: no build\\nhint: See above for details.')"
    with pytest.raises(NotMeasuredError, match=r"^cannot install peer: error: no build$"):
        environments.install([sys.executable, "-c", installer], "peer")


def test_a_peer_whose_older_python_is_missing_says_how_to_get_it(tmp_path, monkeypatch):
    monkeypatch.setattr(environments, "FOLDER", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CONDA_EXE", raising=False)
    failure = environments.python_and_version("flexiq", ["flexiq"])[2]
    assert failure == "it needs Python 3.14; put python3.14, micromamba or conda on the PATH"
