"""Finds objects and modules by the names that settings give."""

from importlib import import_module
from operator import attrgetter
from typing import Any


def by_name(given: Any) -> Any:
    """Return what `module`, `module:name` or `module.name` names. Anything but a text is returned as it is."""
    if not isinstance(given, str):
        return given
    module, colon, name = given.partition(":")
    if not colon:
        if (found := import_if_there(given)) is not None:
            return found
        module, _, name = given.rpartition(".")
    return attrgetter(name)(import_module(module)) if module else import_module(given)


def import_if_there(module: str) -> Any:
    """Import a module. Return None if it does not exist, but raise if one that it imports does not."""
    try:
        return import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        return None
