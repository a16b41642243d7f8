"""Finding apps by name, as on the command line: `module:name`, or only the module."""

from __future__ import annotations

import importlib
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from leveret._base.config import project_file
from leveret._tasks.spec import Spec
from leveret.app import App

if TYPE_CHECKING:
    from types import ModuleType


_LAST_LINES = 12
"""How many lines of a traceback are shown."""
_OF_CPP = (".so", ".o", ".cpp", ".cc", ".cxx", ".hpp", ".c", ".h")


def is_app(target: str) -> bool:
    """Return whether an argument names an app, not the file of a plugin."""
    module, colon, _ = target.partition(":")
    if module.endswith(".py"):
        return True
    if colon:
        return "/" not in target and not target.endswith(".so")
    return all(map(str.isidentifier, module.split("."))) and not target.endswith(_OF_CPP) and not Path(target).is_file()


def default_app() -> str | None:
    """Return the app of commands that are given none: that in tasks.py, if this directory has one."""
    file = Path("tasks.py")
    return "tasks" if file.is_file() and b"leveret" in file.read_bytes() else None


def load_app(target: str) -> App:
    """Import an app.

    Args:
        target: `module:name`. The module is searched in the working directory, on Python's path, and next to the
            nearest pyproject.toml. It may be written as its file. Without a name, its app is `app`, or the only one.

    Raises:
        ValueError: If it can't be imported, or is not an app. The text has the end of the traceback and the path tried.
    """
    Spec.imports_as_workers_do = True
    module, name = _parts(target)
    here = _look_here()
    try:
        found: object = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise ValueError(_failed(target, here, error)) from None  # a module that this one imports
        outer, _, name = ("", "", "") if name else module.rpartition(".")
        if not isinstance(getattr(sys.modules.get(outer), name, None), App):  # as in tasks.app
            raise _missing(target, error.name, here) from None
        found = sys.modules[outer]
    except BaseException as error:  # noqa: BLE001 - whatever the user's module raises, SystemExit too
        raise ValueError(_failed(target, here, error)) from None
    for part in (name or _name_of_app(target, sys.modules[module])).split("."):
        if not hasattr(found, part):
            raise ValueError(f'cannot load {target}: the module "{module}" has no "{name}"')
        found = getattr(found, part)
    if not isinstance(found, App):
        raise ValueError(f"cannot load {target}: it is of type {type(found).__name__}, not leveret.App")  # noqa: TRY004 - what was named is wrong
    return found


def _name_of_app(target: str, module: ModuleType) -> str:
    """Return the name of a module's app. Raises ValueError if it has none, or several."""
    if "app" in vars(module) and issubclass(type(module.app), App):
        return "app"
    from leveret._base.lazy_imports import instances_in

    apps = instances_in(module, App)
    if len(set(apps.values())) == 1:
        return next(iter(apps))
    found = f"the apps {', '.join(apps)}" if apps else "no leveret.App"
    raise ValueError(f'cannot load {target}: the module "{module.__name__}" has {found}; name an app as module:name')


def source_folder(target: str) -> Path:
    """Return the folder that an app's module is imported from: the project's. Nothing is imported.

    For an installed package it is the package's own folder, because the parent folder contains other projects.

    Raises:
        ValueError: If there is no such module. For a dotted name, only the top-level package is checked.
    """
    module, _ = _parts(target)
    here = _look_here()
    top = module.partition(".")[0]
    found = find_spec(top)
    if found is None:
        raise _missing(target, top, here)
    packages = list(found.submodule_search_locations or ())
    if not packages:
        return Path(found.origin or here).absolute().parent
    folder = Path(packages[0]).absolute()
    return folder if folder.parent.name in {"site-packages", "dist-packages"} else folder.parent


def _parts(target: str) -> tuple[str, str]:
    """Return the module, and the name of the app in it or an empty text."""
    module, colon, name = target.partition(":")
    if module.endswith(".py") and ("/" in module or Path(module).is_file()):
        module = module.removeprefix("./").removesuffix(".py").replace("/", ".")
    if not all(part.isidentifier() for part in [*module.split("."), *(name.split(".") if colon else ())]):
        raise ValueError(f"cannot load {target}: an app is named module:name, like tasks:app")
    return module, name


def _look_here() -> str:
    """Make Python look for modules in the working directory first, and return that directory."""
    here = str(Path.cwd())
    if here not in sys.path:
        sys.path.insert(0, here)
    project = str(Path(project_file() or "pyproject.toml").absolute().parent)
    if project not in sys.path:
        sys.path.append(project)  # its `app` applies in the directories below it too
    return here


def if_in_src(error: object) -> str:
    """Return the remedy for a failed import of a package that the project has in `src/`, after a semicolon."""
    if not isinstance(error, ModuleNotFoundError) or not error.name:
        return ""
    for project in (Path.cwd(), Path(project_file() or "pyproject.toml").absolute().parent):
        source = project / "src"
        if (source / error.name).is_dir() or (source / f"{error.name}.py").is_file():
            return f'; "{error.name}" is in {source}: run pip install -e {project}, or set PYTHONPATH={source}'
    return ""


def _missing(target: str, module: str, here: str) -> ValueError:
    remedy = if_in_src(ModuleNotFoundError(name=module))
    return ValueError(f'cannot import {target}: there is no module "{module}" in {here} or where Python looks{remedy}')


def _failed(target: str, here: str, error: BaseException) -> str:
    """Return the message for a module that raised an exception, with the end of its traceback."""
    import traceback

    shown = traceback.TracebackException.from_exception(error)
    shown.stack = traceback.StackSummary.from_list(
        [frame for frame in shown.stack if "importlib" not in frame.filename and frame.filename != __file__]
    )
    lines = "".join(shown.format()).rstrip().splitlines()[-_LAST_LINES:]
    text = "\n".join(f"  {line}" for line in lines)
    return f"cannot import {target} (looked in {here} first):\n{text}{if_in_src(error)}"
