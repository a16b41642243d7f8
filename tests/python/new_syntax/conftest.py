"""Tests of `type` statements, deferred annotations and lazy imports. Each makes a module of its own from a string."""

import sys
import types
import uuid

import pytest

HEAD = """
import leveret, msgspec, pydantic
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Literal, NamedTuple, Never, NewType, NotRequired, ReadOnly, TypedDict, Unpack
from uuid import UUID
app = leveret.App("memory://", defaults={"max_retries": 0})
"""


@pytest.fixture
def module_of(monkeypatch):
    """Makes a module of source code and further names. It has an `app` and the usual imports."""

    def make(source, first_line="", **names):
        module = types.ModuleType(f"made_{uuid.uuid4().hex}")
        vars(module).update(names)
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(first_line + HEAD + source, vars(module))  # noqa: S102 - the test's own code
        return module

    return make
