"""Python's `lazy import`."""

from __future__ import annotations

import sys
import types
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["find_through_callers", "instances_in", "resolve_in_module", "resolve_lazy_imports"]


_HAS_LAZY_IMPORTS = hasattr(types, "LazyImportType")


def find_through_callers[T](find: Callable[[], T | None], first: str = "") -> T | None:
    """Return what `find` returns. While that is None, resolve the lazy imports of one more module.

    These are `first`, the modules of the calling functions, and the main module, each followed by its packages.
    """
    for module in _callers(first) if _HAS_LAZY_IMPORTS else ():
        if (found := find()) is not None:
            return found
        resolve_in_module(module)
    return find()


def _callers(first: str) -> list[str]:
    from traceback import walk_stack

    names = [first, *(str(frame.f_globals.get("__name__")) for frame, _ in walk_stack(None)), "__main__"]
    others = {"leveret", *sys.stdlib_module_names}
    own = [name for name in names if name.partition(".")[0] not in others]
    return list(dict.fromkeys(name.rsplit(".", up)[0] for name in own for up in range(name.count(".") + 1)))


def resolve_in_module(module: str) -> None:
    """Resolve the lazy imports of a module, if it is loaded."""
    resolve_lazy_imports(getattr(sys.modules.get(module), "__dict__", {}))


def resolve_lazy_imports(names: dict[str, Any]) -> None:
    """Load all that a module with these globals imports lazily. An import that fails raises again where it is used."""
    lazy = getattr(types, "LazyImportType", None)
    if lazy is None:
        return
    for each in names.copy().values():
        if type(each) is lazy:
            with suppress(Exception):
                each.resolve()
    # `lazy import a.b` binds only `a`. The full name is in the module's code.
    pending = {each for each in vars(sys)["lazy_modules"].copy() if "." in each and each.partition(".")[0] in names}
    with suppress(Exception):  # the module has no file
        for name in pending.intersection(names["__loader__"].get_code(names["__name__"]).co_names if pending else ()):
            with suppress(Exception):
                import_module(name)


def _imported(value: Any) -> Any:
    """Return what a lazy import stands for, or None if it fails. Other values are returned as they are."""
    if type(value) is not getattr(types, "LazyImportType", None):
        return value
    with suppress(Exception):  # the program gets the error if it uses the name
        return value.resolve()
    return None


def instances_in(module: types.ModuleType, kind: type) -> dict[str, Any]:
    """Return a module's objects of a class by name. Its lazy imports run only if it has no others."""
    names = vars(module).copy()
    if not any(issubclass(type(value), kind) for value in names.values()):  # isinstance would wake lazy objects
        names = {name: _imported(value) for name, value in names.items()}
    return {name: value for name, value in names.items() if issubclass(type(value), kind)}
