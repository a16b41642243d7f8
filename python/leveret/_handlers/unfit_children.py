"""Finds in a handler's source the children that a job would be refused, so that a worker can warn when it starts."""

from __future__ import annotations

import ast
import inspect
from typing import TYPE_CHECKING, Any

from leveret._tasks.spec import spec_of
from leveret._tasks.task import Task

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator


def _calls(tree: ast.AST, methods: Collection[str]) -> Iterator[tuple[ast.Call, ast.expr]]:
    """Yield the calls of some methods, each with its object."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in methods:
            yield node, node.func.value


def _value(node: ast.expr, names: dict[str, Any]) -> object:
    """Return what a name such as `billing.charge` stands for, without running any code."""
    if isinstance(node, ast.Attribute):
        return inspect.getattr_static(_value(node.value, names), node.attr, None)
    return names.get(node.id) if isinstance(node, ast.Name) else None


def unfit_children(function: Any, methods: Collection[str]) -> dict[str, str]:
    """Return the tasks that cannot be children, and why, of those whose `args(…)` stand in calls of these methods."""
    try:
        source = inspect.getsource(function)
        tree = ast.parse(f"if True:\n{source}" if source[0].isspace() else source)
        code = function.__code__
        names = function.__globals__ | dict.fromkeys(code.co_varnames + code.co_cellvars)
        names |= inspect.getclosurevars(function).nonlocals
    except OSError, SyntaxError, TypeError, ValueError:  # it has no source, or an unset variable
        return {}
    found: dict[str, str] = {}
    for call, _ in _calls(tree, methods):
        for _, named in _calls(call, {"args"}):
            task: Any = _value(named, names)
            if issubclass(type(task), Task):  # `isinstance` would wake a lazy object
                settings = spec_of(task).settings
                if settings.ordered or (settings.once is not None and settings.once.claims):
                    found[task.name] = "ordered" if settings.ordered else "unique"
    return found
