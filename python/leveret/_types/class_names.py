"""The names by which jobs refer to classes. No module is imported because such a name has it."""

import enum
import functools
import pathlib
import sys
from typing import Any

from leveret._types.late_modules import load_until
from leveret._types.objects import MOST_CLASSES, is_object, origin_of


@functools.lru_cache(MOST_CLASSES)
def name_of(kind: Any) -> str:
    """Return `module:name` of a class."""
    module = _main_name() if kind.__module__ == "__main__" else kind.__module__
    return f"{module}:{kind.__qualname__}"


def is_findable(kind: Any) -> bool:
    """Return whether a program that has loaded the module of a class finds the class by its name."""
    name = name_of(kind)
    return not name.startswith("__main__:") and origin_of(_loaded_class(name)) is origin_of(kind)


@functools.lru_cache(MOST_CLASSES)
def is_namesake(kind: Any, base: Any) -> bool:
    """Return whether a class or one of its bases has the name of `base`, as after a notebook's cell has run again."""
    return is_object(kind) and is_object(base) and name_of(origin_of(base)) in map(name_of, kind.__mro__)


def find_class(name: str) -> Any:
    """Return the enum, dataclass or model with this name from a loaded module, or None.

    For a generic model such as `Page[int]` that this program has not used, return `Page`.
    What the modules of tasks import lazily counts as loaded.
    """
    found = _loaded_class(name)
    if found is not None or "<locals>" in name.partition("[")[0]:
        return found
    return load_until(lambda: _loaded_class(name))


def _loaded_class(name: str) -> Any:
    module, _, path = name.partition("[")[0].partition(":")
    each = _inside(sys.modules.get(module), path)
    if each is None and module == _main_name():
        each = _inside(sys.modules.get("__main__"), path)
    return each if each is None or "[" not in name else find_subclass(each, name) or each


def _inside(found: Any, path: str) -> Any:
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if issubclass(type(found), type) and (issubclass(found, enum.Enum) or is_object(found)) else None


def find_subclass(base: Any, name: str) -> Any:
    """Return the class with this name among those that inherit from `base`, or None. Of several, the newest."""
    left: list[Any] = type.__subclasses__(base)
    while left:
        each = left.pop()
        if name_of(each) == name:
            return each
        left += type.__subclasses__(each)
    return None


def _main_name() -> str:
    """Return the name under which other programs import the main module. `__main__` if they cannot."""
    main: Any = sys.modules.get("__main__")
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return str(spec.name).removesuffix(".__main__")
    file = getattr(main, "__file__", None)
    return "__main__" if file is None else pathlib.Path(file).stem


def unfound(kind: Any) -> str:
    """Return the text for a class that has no name in a worker."""
    return (
        f"a worker cannot import the class {kind.__qualname__}, because it is not at the top level of a module; "
        "annotate the parameter with the class, or send its data"
    )
