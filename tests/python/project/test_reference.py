"""The API reference has every public name, and every public Python name has a docstring."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import runpy

import pytest
from support.paths import ROOT

MODULES = ["leveret", "leveret.errors", "leveret.testing", "leveret.logs", "leveret.dashboard", "leveret.otel"]
CPP = runpy.run_path(str(ROOT / "scripts/cpp_reference.py"))


def test_the_page_names_each_public_module():
    assert re.findall(r"^::: (.+)$", (ROOT / "docs/python-api.md").read_text(), re.MULTILINE) == MODULES


@pytest.mark.parametrize("module", MODULES)
def test_the_source_shows_where_each_public_name_comes_from(module):
    """The reference is made without running the code, so it misses a name that only `__getattr__` provides."""
    loaded = importlib.import_module(module)
    bound = set()
    for node in ast.walk(ast.parse(inspect.getsource(loaded))):
        if isinstance(node, ast.alias):
            bound.add(node.asname or node.name)
        elif isinstance(node, ast.ClassDef | ast.FunctionDef):
            bound.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            bound.add(node.id)
    assert set(loaded.__all__) - bound == set()


def undocumented(name, value, module):
    if not inspect.isclass(value) and not inspect.isfunction(value):
        if not re.search(rf'^{name}\b[^"]*(?:"[^"\n]+"[^"]*)*?\n"""', inspect.getsource(module), re.MULTILINE):
            yield name
        return
    if not (value.__doc__ or "").strip() or value.__doc__.startswith(f"{name}("):  # a NamedTuple makes up the latter
        yield name
    for member, code in inspect.getmembers(value, lambda each: inspect.isfunction(each) or isinstance(each, property)):
        ours = getattr(code, "fget", code).__module__.startswith("leveret")
        if ours and not member.startswith("_") and not inspect.getdoc(code):
            yield f"{name}.{member}"


@pytest.mark.parametrize("module", MODULES)
def test_each_public_name_has_a_docstring(module):
    loaded = importlib.import_module(module)
    assert [each for name in loaded.__all__ for each in undocumented(name, getattr(loaded, name), loaded)] == []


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
