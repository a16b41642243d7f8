"""NumPy's arrays go to C++ handlers in another process, and come back as the arrays that Python declares."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import leveret
import numpy as np
import numpy.typing as npt
import pytest
from support.compiled import compiled
from support.paths import PLUGINS
from support.processes import leveret as command
from support.sent_values import exactly

if TYPE_CHECKING:
    from pathlib import Path

CASES = [
    ("float64", npt.NDArray[np.float64], np.array([0.1, 5e-324, -0.0, 3])),
    ("float64", np.ndarray, np.arange(6.0)[::2]),
    ("float32", npt.NDArray[np.float32], np.array([0.1, np.finfo(np.float32).max, 1e-45], np.float32)),
    ("float32", npt.NDArray[np.float16], np.array([0.1, 65504], np.float16)),
    ("int16", npt.NDArray[np.int16], np.array([-(2**15), 7], np.int16)),
    ("int16", npt.NDArray[np.int16], np.array([], np.int16)),
    ("uint8", npt.NDArray[np.uint8], np.array([0, 255, 3], np.uint8)),
    ("uint64", npt.NDArray[np.uint64], np.array([2**64 - 1, 0], np.uint64)),
    ("bool", npt.NDArray[np.bool_], np.array([True, False])),
    ("rows", npt.NDArray[np.float64], np.arange(6.0).reshape(2, 3).T),
]


def declared(url: str, name: str, annotation: Any) -> Any:
    def task(values):
        raise NotImplementedError

    task.__annotations__ = {"values": annotation, "return": annotation}
    return leveret.App(url).native(name=name)(task)


@pytest.mark.long("compiles a plugin")
def test_an_array_comes_back_from_cpp_with_its_dtype(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    jobs = [declared(url, name, annotation).send(values) for name, annotation, values in CASES]
    command("worker", compiled(PLUGINS / "arrays.cpp"), "--url", url, "--burst")
    assert exactly([job.result(60) for job in jobs]) == exactly([values[::-1] for _, _, values in CASES])


@pytest.mark.parametrize(
    ("values", "text"),
    [(np.array([1, np.nan]), r"args\[0\]\[1\]: NaN cannot be written"), (np.array([1j]), r"args\[0\]: .* complex")],
)
def test_what_cpp_cannot_get_is_refused(values: Any, text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        declared("memory://arrays", "float64", np.ndarray).send(values)
