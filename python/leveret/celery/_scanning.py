"""Reads an application's modules, and finds what would be refused only when its line runs.

It follows imports, the objects of loaded modules, and `self` in tasks. It does not follow other variables.
"""

from __future__ import annotations

import ast
import inspect
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from leveret.celery._overrides import UNCALLED, complaint, loaded_overrides
from leveret.celery._refusals import ATTRIBUTES, refusal
from leveret.celery._routes import has_functions, routed
from leveret.celery._running import FOLLOWERS, Context
from leveret.celery._sending import check_options, level_of
from leveret.celery._state import Proxy
from leveret.celery.app.base import Celery
from leveret.celery.app.control import Control, Inspect, check_revocation
from leveret.celery.app.task import Task
from leveret.celery.canvas import Signature, chain, chord
from leveret.celery.exceptions import QueueNotFound
from leveret.celery.result import AsyncResult, GroupResult, check_wait
from leveret.errors import Error, Unsupported

if TYPE_CHECKING:
    from collections.abc import Iterator

_PACKAGE = "leveret.celery"
_KINDS = tuple(UNCALLED)
_ATTRIBUTES: dict[str, type] = {
    "app": Celery,
    "control": Control,
    "request": Context,
    "GroupResult": GroupResult,
    "Task": Task,
}
_RESULTS: dict[str, type] = {
    **dict.fromkeys(("AsyncResult", "apply_async", "delay", "send_task"), AsyncResult),
    **dict.fromkeys(("s", "set", "si", "signature"), Signature),
    "GroupResult": GroupResult,
    "inspect": Inspect,
}
"""What methods return."""
_OF_SEND = {"args", "kwargs", "link", "link_error", "name"}
_BY_VALUE = {"exchange", "routing_key", "serializer"}
"""The options of a send that are refused only with some values."""
_SENDS = {"apply_async", "apply_async_on_commit", "send_task"}
_WITH_OPTIONS = {"retry", "revoke", "set", "signature", "subtask", "terminate"}
_ALLOWED = {
    "exchange": "only the name of the job's queue works",
    "priority": "each number must be in the setting leveret_priorities",
    "routing_key": "only a key of the job's queue works",
    "serializer": "only json works",
    "signal": "only SIGTERM and SIGKILL work",
    **dict.fromkeys(("**", "options"), "a priority, an exchange or an unknown option may be refused"),
}
"""The keywords whose values may be refused."""
_OF_GET = {*inspect.signature(AsyncResult.get).parameters}
_OF_RETRY = {*inspect.signature(Task.retry).parameters}


def _kind_of(value: Any) -> Any:
    """Return the class of this package that an object has or is. None for other objects."""
    if value is import_module(_PACKAGE).current_task:
        return Task
    if type(value) is Proxy:
        value = value._get_current_object()  # noqa: SLF001 - Celery's name
    own = cast("Any", type(value))  # `isinstance` would load lazy objects
    kind = value if type in own.__mro__ else own
    return kind if issubclass(kind, _KINDS) else None


class _Reader(ast.NodeVisitor):
    """Reads one module."""

    def __init__(self, app: Any, module: str, package: str, no_steps: Unsupported | None) -> None:
        self.found: list[tuple[int, str]] = []
        self.doubts: list[tuple[int, str]] = []
        """What may be refused, depending on a value."""
        self._bodies: dict[str, list[ast.stmt]] = {}
        """The statements of the module's classes, with those of their bases."""
        self._package = package
        self._app = app
        self._no_steps = no_steps
        self._may_use_celery = any(f"{module}.".startswith(f"{each}.") for each in app.conf.leveret_left_on_celery)
        self._loaded: dict[str, Any] = getattr(sys.modules.get(module), "__dict__", {})
        self._names = {name: _kind_of(value) for name, value in self._loaded.items()}
        self._class: Any = None
        self._set: set[str] = set()
        """The attributes that the module sets itself."""
        self._sent: list[str] = []
        """The parameters of the bound task that is being read, whose values come from its sender."""

    def read(self, tree: ast.AST) -> None:
        """Fill `found`."""
        nodes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
        self._set = {node.attr for node in nodes if isinstance(node.ctx, ast.Store)}
        self.visit(tree)

    def _kind(self, node: ast.expr) -> Any:
        if isinstance(node, ast.Name):
            return self._names.get(node.id)
        if isinstance(node, ast.BinOp):
            return self._kind(node.left)
        if isinstance(node, ast.Attribute):
            return self._kind(node.value) and _ATTRIBUTES.get(node.attr)
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            return self._kind(node.func.value) and _RESULTS.get(node.func.attr)
        if isinstance(node, ast.Call) and (kind := self._kind(node.func)):  # a class makes its object
            return kind if issubclass(kind, (AsyncResult, GroupResult, Signature)) else None
        return None

    def _import(self, line: int, module: str, name: str = "") -> Any:
        """Return what an import gives, without running code of the application."""
        if f"{module}.".startswith("celery.") and not self._may_use_celery:
            self.found.append((line, f"it imports {module}, and so does not reach Leveret; write leveret.{module}"))
        if not f"{module}.".startswith(f"{_PACKAGE}."):
            return getattr(sys.modules.get(module), "__dict__", {}).get(name)
        try:
            found = import_module(module)
            return name and (getattr(found, name) if hasattr(found, name) else import_module(f"{module}.{name}"))
        except (ImportError, Unsupported) as error:
            self.found.append((line, str(error)))
            return None

    def visit_Import(self, node: ast.Import) -> None:
        """Check the modules."""
        for each in node.names:
            self._import(node.lineno, each.name)

    def visit_ImportFrom(self, node: ast.ImportFrom) -> None:
        """Check the names, and note their classes."""
        above = self._package.rsplit(".", node.level - 1)[0] if node.level else ""
        module = ".".join(filter(None, (above, node.module)))
        for each in node.names:
            if each.name != "*":
                self._names[each.asname or each.name] = _kind_of(self._import(node.lineno, module, each.name))

    def visit_ClassDef(self, node: ast.ClassDef) -> None:
        """Note the class for `self`, and check what it overrides."""
        before = self._class
        bases: list[Any] = [kind for kind in map(self._kind, node.bases) if kind]
        self._names[node.name] = self._class = self._names.get(node.name) or next(iter(bases), None)
        inherited = [each for base in node.bases for each in self._bodies.get(ast.unparse(base), ())]
        self._bodies[node.name] = node.body + inherited
        for each in self._bodies[node.name] if self._class else ():
            if isinstance(each, ast.FunctionDef):
                self._check_override(self._class, each.name, each.decorator_list[0] if each.decorator_list else each)
            elif isinstance(each, ast.Assign) and not issubclass(self._class, Task):  # a task's may be an option
                self._check_override(self._class, ast.unparse(each.targets[0]), each)
        self.generic_visit(node)
        self._class = before

    def _check_override(self, kind: type, name: str, node: ast.expr | ast.stmt) -> None:
        if text := complaint(kind, name):
            self.found.append((node.lineno, text))

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
        """Read a function with names of its own."""
        kind, calls = self._class, [each for each in node.decorator_list if isinstance(each, ast.Call)]
        before = self._names, self._class, self._sent
        names = [each.arg for each in ast.walk(node.args) if isinstance(each, ast.arg)]
        for call in calls:
            is_bound = any(each.arg == "bind" and ast.unparse(each.value) == "True" for each in call.keywords)
            is_bound = is_bound or (names[:1] == ["self"] and any(each.arg is None for each in call.keywords))
            if is_bound and ast.unparse(call.func).endswith("task"):
                kind, self._sent = self._names.get(node.name) or Task, names[1:]
        self._names, self._class = self._names | dict.fromkeys(names) | dict.fromkeys(names[:1], kind), None
        self.generic_visit(node)
        self._names, self._class, self._sent = before

    visit_AsyncFunctionDef = visit_FunctionDef  # noqa: N815 - the name is that of `ast`

    def visit_Assign(self, node: ast.Assign) -> None:
        """Note the class of a variable."""
        self.generic_visit(node)
        kind = self._kind(node.value)
        for target in node.targets:
            if isinstance(target, ast.Name) and (kind or node.col_offset):  # a loaded module knows its own
                self._names[target.id] = kind

    def visit_Attribute(self, node: ast.Attribute) -> None:
        """Check that the object has the attribute."""
        self.generic_visit(node)
        name, kind = node.attr, self._kind(node.value)
        if kind is not None and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) != "self":
            self._check_override(kind, name, node)
        if kind is None or (issubclass(kind, Celery) and name in vars(self._app)):
            return
        if kind is Context and name in FOLLOWERS:
            self.found.append((node.lineno, str(refusal(f"request.{name}", name))))
        elif issubclass(kind, GroupResult) and name in {"restore", "save"}:
            self.found.append((node.lineno, str(refusal(f"GroupResult.{name}", name))))
        elif name in ATTRIBUTES and name not in self._set and not hasattr(kind, name):
            self.found.append((node.lineno, str(refusal(f"{ast.unparse(node.value)}.{name}", name))))

    def visit_Call(self, node: ast.Call) -> None:
        """Check the options of a call, and that the broker can run it."""
        self.generic_visit(node)
        try:
            if self._kind(node.func) in {chain, chord}:
                self._check_steps()
            if isinstance(node.func, ast.Attribute) and (kind := self._kind(node.func.value)) is not None:
                given = {each.arg: self._value(each.value) for each in node.keywords if each.arg}
                job = given.get("task_id", next(iter(node.args), None))
                if node.func.attr == "update_state" and isinstance(job, ast.Name) and job.id in self._sent:
                    raise refusal("update_state for another job", remedy="let each task report its own state")
                self._check_call(kind, ast.unparse(node.func.value), node.func.attr, given)
        except Unsupported as error:
            self.found.append((node.lineno, str(error)))
        else:
            self._check_values(node)

    def _check_values(self, node: ast.Call) -> None:
        """Note the keywords of a call that `_check_call` could not judge, because of their value or their receiver."""
        called = node.args[0] if ast.unparse(node.func).endswith("partial") and node.args else node.func
        owner, _, method = ast.unparse(called).rpartition(".")
        kind = self._kind(called.value) if isinstance(called, ast.Attribute) else None
        is_canvas = not owner and (method == "signature" or issubclass(self._kind(called) or object, Signature))
        if not (method in _SENDS or (kind and method in _WITH_OPTIONS) or is_canvas):
            return
        is_checked = kind and called is node.func and method != "signature" and not _has_own(kind, "apply_async")
        fine = {"priority": ("high", "normal", "low", *self._app.conf.leveret_priorities), "serializer": ("json",)}
        for each in node.keywords:
            name, value = each.arg or "**", self._value(each.value)
            if name not in _ALLOWED or (name, owner) == ("**", "super()") or value in (None, *fine.get(name, ())):
                continue
            if isinstance(value, ast.expr) or not is_checked:
                self.doubts.append((node.lineno, f"cannot know whether {ast.unparse(each)} works: {_ALLOWED[name]}"))

    def visit_BinOp(self, node: ast.BinOp) -> None:
        """Read `a | b` of signatures as a chain."""
        self.generic_visit(node)
        if self._no_steps and isinstance(node.op, ast.BitOr) and issubclass(self._kind(node) or object, Signature):
            self.found.append((node.lineno, str(self._no_steps)))

    def _value(self, node: ast.expr) -> Any:
        """Return a literal, or a constant of a loaded module. Otherwise return the node."""
        if isinstance(node, ast.Constant):
            return node.value
        first, *rest = names = ast.unparse(node).split(".")
        found: Any = self._loaded.get(first) if names[-1].isupper() else None
        for name in rest:
            found = getattr(found, name, None)
        return found if isinstance(found, (int, str)) else node

    def _check_steps(self) -> None:
        if self._no_steps is not None:
            raise self._no_steps

    def _check_call(self, kind: Any, owner: str, method: str, given: dict[str, Any]) -> None:
        """Raise what a method would raise for these keywords."""
        if method in {"link", "link_error", "on_error", "replace"} or given.keys() & {"link", "link_error"}:
            self._check_steps()
        known = {name: value for name, value in given.items() if not isinstance(value, ast.expr)}
        if method in {"revoke", "terminate"}:
            others = given.keys() - {"signal", "task_id", "terminate"}
            check_revocation(known.get("signal"), {name: given[name] for name in others})
        elif method in {"get", "join", "wait"} and {AsyncResult, GroupResult} & {*kind.__mro__}:
            check_wait({name: given[name] for name in given.keys() - _OF_GET})
        elif method in {*_SENDS, "retry", "set"} and not _has_own(kind, "apply_async"):
            names = given.keys() - (_OF_RETRY if method == "retry" else _OF_SEND)
            if method == "retry" and any(name in known or "request" not in ast.unparse(given[name]) for name in names):
                self._check_steps()  # a value of the request may be the job's own
            check_options(owner, dict.fromkeys(names - _BY_VALUE))
            level_of(self._app.conf, known.get("priority"))
            if "queue" in known or "queue" not in given:
                values = {name: known[name] for name in known.keys() & {"queue", *_BY_VALUE}}
                task = kind.name if Task in kind.__mro__ else None
                with suppress(QueueNotFound):  # Celery raises that too
                    check_options(
                        owner, routed(self._app, task or owner, {"queue": getattr(kind, "queue", None)} | values)
                    )


def _has_own(kind: type, method: str) -> bool:
    """Tell whether the application has overridden a method, which may then take options of its own."""
    return not getattr(getattr(kind, method, None), "__module__", _PACKAGE).startswith(_PACKAGE)


def is_own(file: Path) -> bool:
    """Tell whether a file is the application's: below the current directory, and not installed there."""
    is_installed = not {"dist-packages", "site-packages"}.isdisjoint(file.parts)
    return file.suffix == ".py" and file.is_relative_to(Path.cwd()) and not is_installed


def _modules() -> Iterator[tuple[Path, str, str]]:
    """Yield file, name and package of the application's loaded modules, and of the other modules in their packages."""
    for name, module in sorted(sys.modules.copy().items()):
        file = Path(getattr(module, "__dict__", {}).get("__file__") or "")
        if "." in name or name == "leveret" or not is_own(file):
            continue
        if file.name != "__init__.py":
            yield file, name, ""
            continue
        for each in sorted(file.parent.rglob("*.py")):
            *package, last = name, *each.relative_to(file.parent).with_suffix("").parts
            if is_own(each):
                yield each, ".".join(package if last == "__init__" else [*package, last]), ".".join(package)


def findings(app: Any) -> tuple[list[str], list[str]]:
    """Return `file:line: text` for each use of what is not supported, and for each doubt. The tasks must be loaded."""
    found, doubts = set[tuple[Path, int, str]](), set[tuple[Path, int, str]]()
    for override in loaded_overrides():
        (found if is_own(override[0]) else doubts).add(override)  # a site cannot edit a library
    no_steps = None
    try:
        app.broker.check_steps()
    except Error as error:  # another check says if the broker cannot be reached
        no_steps = error if isinstance(error, Unsupported) else None
    for file, module, package in _modules():
        reader = _Reader(app, module, package, no_steps)
        try:
            reader.read(ast.parse(file.read_bytes()))
        except (OSError, RecursionError, SyntaxError, ValueError) as error:
            reader.found.append((getattr(error, "lineno", None) or 1, f"cannot read it: {error}"))
        found.update((file, *each) for each in reader.found)
        doubts.update((file, *each) for each in reader.doubts)
    of_routes = f"cannot know what the functions of task_routes return: {_ALLOWED['options']}"
    return _lines(found), _lines(doubts) + [of_routes] * has_functions(app.conf)


def _lines(found: set[tuple[Path, int, str]]) -> list[str]:
    return [f"{str(file).removeprefix(f'{Path.cwd()}/')}:{line}: {text}" for file, line, text in sorted(found)]


def place_of(error: BaseException) -> str:
    """Return `file:line: ` of the application's last line on the way of an error. Empty if there is none."""
    found = ""
    for frame in traceback.extract_tb((error.__cause__ or error).__traceback__):
        if is_own(file := Path(frame.filename)) and Path(__file__).parents[1] not in file.parents:
            found = f"{file.relative_to(Path.cwd())}:{frame.lineno}: "
    return found
