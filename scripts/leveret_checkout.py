"""Lets the package in `.venv` import modules that were added to the checkout after the last set-up.

`scripts/setup` links this file into `.venv`, where Python loads it at startup. It imports only modules that Python has
already loaded by then.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder
from os.path import realpath

PYTHON = realpath(__file__).rsplit("/", 2)[0] + "/python/"


class NewModules:
    """Finds modules of leveret that are in the checkout only. Python asks it last."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Look for a module in the folder of its package."""
        del path, target
        package, _, _ = name.rpartition(".")
        if package.partition(".")[0] != "leveret":
            return None
        return PathFinder.find_spec(name, [PYTHON + package.replace(".", "/")])


sys.meta_path.append(NewModules)
