from __future__ import annotations

import pytest
from leveret.cli import main


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--name", "a b"], "cannot name a worker 'a b'"),
        (["--name", "a" * 129], "up to 128 letters"),
        (["--only-schedules", "--burst"], "--only-schedules cannot be combined with"),
        (["--only-schedules", "--no-schedules"], "--only-schedules cannot be combined with"),
        (["--only-schedules", "--reload"], "--reload cannot be combined with --only-schedules"),
    ],
)
def test_options_that_do_not_fit_are_refused(words, said, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["worker", "shop:app", *words])
    assert said in capsys.readouterr().err
