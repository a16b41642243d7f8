"""The API reference has every public name, and every public Python name has a docstring."""

from __future__ import annotations

import ast
import importlib
import inspect
import itertools
import re
import runpy

import pytest
from support.paths import ROOT

MODULES = ["leveret", "leveret.errors", "leveret.testing", "leveret.logs", "leveret.dashboard", "leveret.otel"]
FRAMEWORKS = ["leveret.django", "leveret.django.backend", "leveret.celery"]
"""The page has these too. Their names cannot all be read without a Django site or a Celery app."""
CPP = runpy.run_path(str(ROOT / "scripts/cpp_reference.py"))


def test_the_page_names_each_public_module():
    page = (ROOT / "docs/reference/python-api.md").read_text()
    assert re.findall(r"^::: (.+)$", page, re.MULTILINE) == MODULES + FRAMEWORKS


def source_of(module):
    return ast.parse(inspect.getsource(importlib.import_module(module)))


def public_names(module):
    """Return `__all__` as the source has it: the reference is made without running the code."""
    (listed,) = (node for node in source_of(module).body if ast.unparse(node).startswith("__all__ ="))
    return ast.literal_eval(listed.value)


def docstring(module, name):
    """Follow imports to a name's definition, as the reference does. It misses what only `__getattr__` provides."""
    tree = source_of(module)
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and name in [each.name for each in node.names]:
            return docstring(node.module, name)
    found = None
    for node, following in itertools.zip_longest(tree.body, tree.body[1:]):
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == name:
            found = ast.get_docstring(node)  # the last one, after the overloads
        elif re.match(rf"{name}(:| =) ", ast.unparse(node)) and isinstance(following, ast.Expr):
            found = getattr(following.value, "value", None)
    return found


@pytest.mark.parametrize("module", MODULES)
def test_the_reference_finds_each_public_name_and_its_docstring(module):
    assert [name for name in public_names(module) if not docstring(module, name)] == []


@pytest.mark.parametrize("module", MODULES)
def test_each_public_method_has_a_docstring(module):
    classes = [getattr(importlib.import_module(module), name) for name in public_names(module)]
    methods = [
        getattr(member, "fget", member)
        for each in filter(inspect.isclass, classes)
        for _, member in inspect.getmembers(each)
    ]
    ours = [each for each in methods if inspect.isfunction(each) and each.__module__.startswith("leveret")]
    assert [each.__qualname__ for each in ours if not each.__name__.startswith("_") and not inspect.getdoc(each)] == []


@pytest.mark.parametrize("header", sorted((ROOT / "include/leveret").glob("*.hpp")), ids=lambda path: path.name)
def test_each_public_type_and_function_of_a_header_is_in_the_reference(header):
    public = CPP["DETAIL"].sub("", header.read_text().partition("\nnamespace leveret {")[2])
    types = re.findall(r"^(?:enum class|class|struct) (?:LEVERET_\w+ )?(\w+)", public, re.MULTILINE)
    functions = re.findall(r"^(?:\[\[|inline )[^(\n]* (\w+)\(", public, re.MULTILINE)
    assert set(types + functions) - set(re.findall(r"^### (.+)$", CPP["reference"](), re.MULTILINE)) == set()


def test_the_cpp_reference_has_public_members_with_their_comments_and_nothing_internal():
    reference = CPP["reference"]()
    assert "task_sender& queue(std::string name)\n    ```\n\n    The queue for the jobs." in reference
    assert re.findall(r"detail::|LEVERET_HIDDEN|leveret_[a-z]+|\b[a-z_]+_\b|more_than_nothing", reference) == []
