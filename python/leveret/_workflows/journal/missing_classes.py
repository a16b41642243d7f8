"""The classes of stored values and exceptions that one run lacks. leveret._types.substitutes has what it gets instead.

A run that stops here stores nothing more, so a replay with the class goes the right way.
"""

from __future__ import annotations

import dis
import inspect
import logging
import sys
from contextlib import contextmanager
from contextvars import ContextVar
from functools import lru_cache
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret._base.errors import Reject
from leveret._base.lazy_imports import resolve_lazy_imports
from leveret._types.class_names import name_of
from leveret._types.objects import MOST_CLASSES
from leveret._types.overrides import overrides_in
from leveret._types.substitutes import gap_of, package_of, reader

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator
    from types import CodeType, FrameType

    from leveret._jobs.step_values import Codec
    from leveret._types.overrides import Overrides
    from leveret._workflows.run import Run

__all__ = ["MissingClass", "MissingClasses"]

_log = logging.getLogger("leveret.worker")

_stopped_here: ContextVar[object] = ContextVar("leveret.stopped_for_class", default=None)
"""The mark of the run that was stopped in this thread or asyncio task."""


class MissingClass:
    """One class, as `Gap` of leveret._types.substitutes describes it."""

    def __init__(self, of: MissingClasses, name: str, step: str, find: Callable[[], object]) -> None:
        self.name = name
        self.step = step
        """The first call that has needed it."""
        self.find = find
        self.has_identity = False
        self.is_doubted = False
        """Whether a substitute has answered where the class might have given another answer."""
        self.is_loaded_by_step = False
        self.restarts = False
        self._of = of
        self._module, _, self._path = name.partition("[")[0].partition(":")

    @property
    def problem(self) -> str:
        """What is missing, and what to import."""
        remedy = f"add `import {self._module}` at the top of the module {self._of.run.spec.function.__module__}"
        if "<locals>" in self._path or (self._module in sys.modules and not self.find()):
            remedy = f"define the class under that name at the top level of its module, {remedy}"
        return (
            f'"{self.step}" has stored an object of the class {self._module}.{self._path}, which this worker had not '
            f"loaded; {remedy}"
        )

    def halt(self, why: str) -> BaseException:
        """Halt the run, and return what to raise."""
        run = self._of.run
        _stopped_here.set(self._of.mark)
        text = f'cannot go on with this job of "{run.job.task}": {why}, but {self.problem}, and replay the job'
        return run.halt(Reject(text))

    def stop(self, use: str) -> BaseException:
        return self.halt(f"it needs {use} of the object")

    def check(self, attribute: str, base: type) -> None:
        owner = self._of.overrides.get(self.name, {}).get(attribute)
        if owner is not None and owner not in map(name_of, base.__mro__):
            raise self.stop(f".{attribute}")
        self.is_doubted |= attribute not in {"__getitem__", "get", "__repr__"}

    def lacks(self, attribute: str, caller: FrameType, *, is_listed: bool = False) -> BaseException:
        """Libraries ask any value for hooks of their own, as Django does with `hasattr(value, "as_sql")`."""
        package, code = package_of(caller), caller.f_code
        is_library = package in sys.stdlib_module_names or "-packages/" in code.co_filename
        is_of_task = package == self._of.run.spec.function.__module__.partition(".")[0]
        is_absent = is_listed and attribute not in self._of.overrides.get(self.name, {})
        if (is_absent or (is_library and not is_of_task)) and not _reads_directly(code, caller.f_lasti):
            self.is_doubted = True
            return AttributeError(f"cannot read .{attribute}: {self.problem}")
        return self.stop(f".{attribute}")

    def check_identity(self, function: Any) -> None:
        """Stop before a function runs `… is Status.PAID` or `type(…) is Receipt`, which no substitute can notice."""
        code = getattr(inspect.unwrap(function), "__code__", None)
        if code is not None and self._path.rpartition(".")[2] in _compared_by_identity(code):
            raise self.halt(f"{code.co_name}() compares with `is`")


@lru_cache(MOST_CLASSES)
def _reads_directly(code: CodeType, offset: int) -> bool:
    """Return whether an instruction is `value.name`, and not a call such as `hasattr`."""
    return dis.opname[code.co_code[offset]] in {"LOAD_ATTR", "LOAD_METHOD"}


@lru_cache(MOST_CLASSES)
def _compared_by_identity(code: CodeType) -> set[str]:
    """Return the last two names before each `is` of a function."""
    names: list[Any] = []
    found: set[str] = set()
    for each in dis.get_instructions(code):
        if each.opname == "IS_OP":
            found.update(name for name in names[-2:] if isinstance(name, str))
        names += each.argval if issubclass(type(each.argval), tuple) else [each.argval]
    return found


@lru_cache(MOST_CLASSES)
def _sightings(_task: str, _name: str) -> Iterator[int]:
    return count()


class MissingClasses:
    """Those of one run."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.found: dict[str, MissingClass] = {}
        self.overrides: Overrides = {}
        self.has_resolved = False
        self.mark = object()
        self._given: dict[str, MissingClass] = {}
        """By the names of the steps that have got a substitute."""

    @contextmanager
    def reading(self, step: str, overrides: Overrides | None = None, *, converts: bool = False) -> Generator[None]:
        """Make substitutes for what a `with` block reads of a call."""
        self.overrides |= overrides or {}
        token = reader.set(_Reader(self, step, converts))
        try:
            yield
        finally:
            reader.reset(token)

    def before_step(self, step: str, function: Any, args: Iterable[Any], kwargs: dict[str, Any]) -> None:
        """Raise if the function of a new step would mistake an argument."""
        for gap in filter(None, map(gap_of, [*args, *kwargs.values()])) if self.found else ():
            if gap.name in self.found:
                self._given[step] = self.found[gap.name]
                self._given[step].check_identity(function)

    def check_failure(self, step: str, error: BaseException) -> None:
        """Raise if a step's function seems to have refused a substitute. Functions in C do that without asking it."""
        if isinstance(error, TypeError) and step in self._given:
            raise self._given[step].halt(f'"{step}" has raised {error!r}')

    def write(self, step: str, value: Any, codec: Codec) -> tuple[bytes, Any]:
        """Do what `Codec.write` does for the result of a step, and add the overrides of its classes."""
        if self.found:
            self._after_step()
            with self.reading(step):
                data, back = codec.write(value)
        else:
            data, back = codec.write(value)
        if data.startswith(b'{"value_type"') and (overrides := overrides_in(data, self.overrides)):
            data = b'{"overrides":%b,%b' % (msgspec.json.encode(overrides), data[1:])
        return data, back

    def _after_step(self) -> None:
        """Raise if the function of a step has caught the stop, so that its result is not stored."""
        if self.run.halted is not None and _stopped_here.get() is self.mark:
            raise self.run.halted
        for each in self.found.copy().values():
            each.is_loaded_by_step = each.has_identity and bool(each.find())


class _Reader(NamedTuple):
    """As `Reader` of leveret._types.substitutes describes it."""

    classes: MissingClasses
    step: str
    converts: bool

    def resolve_imports(self) -> None:
        if not self.classes.has_resolved:
            resolve_lazy_imports(getattr(inspect.unwrap(self.classes.run.spec.function), "__globals__", {}))
            self.classes.has_resolved = True

    def gap(self, name: str, find: Callable[[], object], *, has_identity: bool = False) -> MissingClass:
        found, run = self.classes.found, self.classes.run
        if name not in found:
            gap = found.setdefault(name, MissingClass(self.classes, name, self.step, find))
            gap.has_identity = has_identity
            if next(_sightings(run.job.task, name)) == 0:
                text = 'jobs of "%s" go on with a substitute, and stop if they need more: %s'
                _log.warning(text, run.job.task, gap.problem, extra={"event": "class_not_loaded"})
            gap.check_identity(run.spec.function)
        return found[name]
