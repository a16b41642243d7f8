from __future__ import annotations

import pickle
import re

import leveret
import pytest
from leveret import errors
from support.paths import ROOT

HEADER = ROOT / "include/leveret/error.hpp"


def test_the_tree_is_that_of_the_header() -> None:
    names = re.findall(r"^class (\w+) : public error ", HEADER.read_text(), re.MULTILINE)
    in_cpp = {name.title().replace("_", "") for name in names}
    assert in_cpp
    for name in in_cpp:
        assert issubclass(getattr(errors, name), leveret.Error), name


def test_a_result_timeout_is_a_timeout_error() -> None:
    assert issubclass(leveret.ResultTimeout, TimeoutError)
    assert issubclass(leveret.ResultTimeout, leveret.Error)


def test_every_error_is_public() -> None:
    public = {
        name for name, value in vars(errors).items() if isinstance(value, type) and issubclass(value, BaseException)
    }
    assert public == set(errors.__all__)
    assert public - {"TimeoutError"} <= set(leveret.__all__)


DEAD = leveret.JobDead("dead", "m/1", "f", "exception", "KeyError: 5\n\nTraceback (most recent call last):\n…", 4)


@pytest.mark.parametrize(
    "error",
    [
        DEAD,
        leveret.JobExpired("expired", "m/1", "f"),
        leveret.ResultTimeout("late"),
        leveret.BrokerUnavailable("gone"),
        leveret.RetryAfter(5),
        leveret.SoftTimeLimit(),
    ],
)
def test_errors_go_to_other_processes_whole(error: Exception) -> None:
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own
    assert (type(copy), str(copy), copy.args, vars(copy)) == (type(error), str(error), error.args, vars(error))


def test_an_error_of_send_many_leaves_its_jobs_behind() -> None:
    app = leveret.App("memory://pickled")
    with app, pytest.raises(leveret.SendManyError) as caught:
        app.task(abs_of).send_many([(1,), ("x",)])
    copy = pickle.loads(pickle.dumps(caught.value))  # noqa: S301 - our own
    assert (str(copy), copy.index, len(copy.accepted)) == (str(caught.value), 1, 0)


def abs_of(number: int) -> int:
    return abs(number)
