"""NumPy's arrays go to C++ handlers in another process, and come back as the arrays that Python declares."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING, Any

import leveret
import numpy as np
import numpy.typing as npt
import pytest
from support.compiled import compiled
from support.paths import PLUGINS, ROOT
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
    [
        (np.array([1, np.nan]), r"args\[0\]\[1\]: NaN cannot be written"),
        (np.array([1j]), r"args\[0\]: .* complex"),
        (np.full(600_000, np.inf), "infinity cannot be written"),
    ],
)
def test_what_cpp_cannot_get_is_refused(values: Any, text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        declared("memory://arrays", "float64", np.ndarray).send(values)


MANY = np.arange(540_000) - 1000
LARGE = [
    *((name, npt.NDArray[np.dtype(name).type], MANY.astype(name)) for name in ("float32", "int16", "uint8", "uint64")),
    ("bool", npt.NDArray[np.bool_], MANY % 3 == 0),
    ("float64", np.ndarray, MANY / 7),
    ("float64", list[float], MANY / 8),
    ("int16", npt.NDArray[np.int8], MANY.astype(np.int8)),
    ("rows", npt.NDArray[np.float64], (MANY[:70_000] / 7).reshape(-1, 7)),
]


@pytest.mark.long("compiles a plugin")
@pytest.mark.parametrize("release", [None, "eaf83f5"])
def test_a_large_array_reaches_a_plugin_of_any_release_as_a_vector(tmp_path: Path, release: str | None) -> None:
    url, plugin = f"sqlite:///{tmp_path}/jobs.db", tmp_path / "arrays.so"
    if release is None:
        plugin = compiled(PLUGINS / "arrays.cpp")
    else:
        words = ["c++", "-std=c++17", "-shared", "-fPIC", f"-I{ROOT}/tests/released/{release}/include"]
        subprocess.run([*words, PLUGINS / "arrays.cpp", "-o", plugin], check=True)
    jobs = [declared(url, name, annotation).send(values) for name, annotation, values in LARGE]
    wrong = declared(url, "int16", np.ndarray).send(MANY)
    command("worker", plugin, "--url", url, "--burst")
    for job, (_, annotation, values) in zip(jobs, LARGE, strict=True):
        result = job.result(60)
        assert type(result) is (list if annotation == list[float] else np.ndarray)
        np.testing.assert_array_equal(result, values[::-1], strict=True)
    with pytest.raises(leveret.JobDead, match=r"args\[0\]\[33768\]: expected .* got 32768"):
        wrong.result(60)
