"""What programs may use of the installed release: names, parameters, commands and options.

    python tests/released/api.py > tests/released/COMMIT/api.json

Parameters are `[name, kind, has a default]`; what can't be called has null.
"""

from __future__ import annotations

import importlib
import inspect
import json

import click
from leveret.cli import root

MODULES = (
    *(f"leveret{part}" for part in ("", ".testing", ".logs", ".errors", ".dashboard", ".otel", ".celery")),
    *(f"leveret.celery.{part}" for part in ("canvas", "exceptions", "result", "schedules", "signals", "states")),
)
POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def parameters(thing: object) -> list[list[object]] | None:
    """Return the parameters of what can be called."""
    if not callable(thing):
        return None
    try:
        signature = inspect.signature(thing)
    except TypeError, ValueError:
        return None
    return [[p.name, int(p.kind), p.default is not p.empty] for p in signature.parameters.values()]


def of_python() -> dict[str, list[list[object]] | None]:
    """Return the public names of the public modules, and those of their classes."""
    found: dict[str, list[list[object]] | None] = {}
    for name in MODULES:
        module = importlib.import_module(name)
        for public in getattr(module, "__all__", [n for n in dir(module) if not n.startswith("_")]):
            thing = getattr(module, public)
            if inspect.ismodule(thing):
                continue
            found[f"{name}.{public}"] = parameters(thing)
            if inspect.isclass(thing):
                for member in dir(thing):
                    if not member.startswith("_") and not hasattr(BaseException, member):
                        value = inspect.getattr_static(thing, member)
                        value = value.__func__ if isinstance(value, (classmethod, staticmethod)) else value
                        found[f"{name}.{public}.{member}"] = parameters(value)
    return found


def of_commands() -> dict[str, None]:
    """Return every command and option of the command line."""
    found: dict[str, None] = {}

    def walk(command: click.Command, path: str) -> None:
        found[path] = None
        for parameter in command.params:
            for spelling in (*parameter.opts, *parameter.secondary_opts):
                found[f"{path} {spelling}"] = None
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None
                walk(inner, f"{path} {name}")

    walk(root, "leveret")
    return found


def broken(old: list[list[object]] | None, new: list[list[object]] | None) -> str | None:
    """Return why a call that was right is not right now; None if each still is."""
    if old is None:
        return None
    if new is None:
        return "it cannot be called"
    now = {name: (place, kind, default) for place, (name, kind, default) in enumerate(new)}
    known = {name for name, _, _ in old}
    takes_any_name = any(kind == inspect.Parameter.VAR_KEYWORD for _, kind, _ in new)
    why: list[str] = []
    for place, (name, kind, default) in enumerate(old):
        if name not in now:
            why += [f"the parameter {name} is missing"] if not takes_any_name and kind not in VARIADIC else []
            continue
        new_place, new_kind, new_default = now[name]
        if kind in POSITIONAL and (new_kind not in POSITIONAL or new_place != place):
            why.append(f"the parameter {name} has another place")
        if default and not new_default:
            why.append(f"the parameter {name} has no default")
    for name, kind, default in new:
        if name not in known and kind not in VARIADIC and not default:
            why.append(f"the new parameter {name} has no default")
    return "; ".join(why) or None


if __name__ == "__main__":
    print(json.dumps({**of_python(), **of_commands()}, indent=0, sort_keys=True))
