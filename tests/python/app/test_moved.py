"""The module names of earlier releases."""

from __future__ import annotations

import importlib
import pickle
import subprocess
import sys

import leveret
import pytest
from leveret._moved import MOVED


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_an_old_name_gives_the_moved_module_itself(old, new):
    assert importlib.import_module(old) is importlib.import_module(new)
    assert sys.modules[new].__spec__.name == new


def test_an_old_name_is_an_attribute_of_the_package_without_an_import():
    code = "import leveret; assert leveret.job.Job is leveret.Job; from leveret import config; assert config.__doc__"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_pickle_with_an_old_name_loads():
    assert pickle.loads(b"cleveret.job\nProgress\n.") is leveret.Progress  # noqa: S301 - the test's own bytes
