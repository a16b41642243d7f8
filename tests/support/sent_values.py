"""Classes whose objects JSON alone would change, and a comparison that does not depend on Leveret's own."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
from decimal import Decimal
from typing import Annotated, Any, NamedTuple

import leveret
import msgspec
import numpy as np
import numpy.typing as npt
import pydantic
from leveret.testing import Engine


class Price(pydantic.BaseModel):
    amount: int = pydantic.Field(le=1000)

    @pydantic.field_validator("amount")
    @classmethod
    def _in_cents(cls, euros: int) -> int:
        return euros * 100


class Change(pydantic.BaseModel):
    name: str | None = None
    mail: str | None = pydantic.Field(default=None, alias="eMail")


class Rename(Change):
    model_config = pydantic.ConfigDict(extra="allow")

    reason: str
    tenant: str = pydantic.Field(exclude=True)
    _seen: Any = None


class Event(pydantic.BaseModel):
    data: dict[str, Any]
    change: Change | None = None
    rounded: Annotated[float, pydantic.PlainSerializer(round)] = 0.0


class Page[T](pydantic.BaseModel):
    items: list[T]


class Prices(pydantic.RootModel[list[Price]]):
    pass


class Measured(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(arbitrary_types_allowed=True)

    values: np.ndarray


@dataclasses.dataclass
class Box:
    width: int


@dataclasses.dataclass
class Crate:
    width: int


@dataclasses.dataclass
class Parcel(Box):
    content: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Doubled:
    sizes: list[int]
    total: int = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "total", sum(self.sizes))
        self.sizes[:] = [each * 2 for each in self.sizes]


@dataclasses.dataclass
class Scaled:
    size: int
    factor: dataclasses.InitVar[int]

    def __post_init__(self, factor: int) -> None:
        self.size *= factor
        self.used = factor


@dataclasses.dataclass
class Holder[T]:
    held: T


@dataclasses.dataclass
class Samples:
    values: npt.NDArray[Any]
    box: Box


class Count(msgspec.Struct, rename="camel", frozen=True):
    so_far: int

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "so_far", self.so_far + 1)


class Row(msgspec.Struct, array_like=True, tag=True):
    box: Box | Crate


class LongRow(Row):
    more: Any


class Pair(NamedTuple):
    box: Box
    rest: Any


class NamedPair(Pair):
    __slots__ = ()


class Mark(enum.Enum):
    pass


class Color(Mark):
    RED = "red"
    PAIR = (1, 2)


class Level(enum.IntEnum):
    HIGH = 3


class Cents(int):
    def __new__(cls, euros: int) -> Any:
        return super().__new__(cls, euros * 100)


def renamed(name: str, extra: Any, seen: Any) -> Rename:
    """Return a model with an excluded field, an extra one, and a private attribute."""
    model = Rename(name=name, reason="why", tenant="north", extra=extra)
    model._seen = seen  # noqa: SLF001 - the point of this model
    return model


def exactly(value: Any) -> Any:  # noqa: PLR0911 - one for each kind
    """Return all that can be seen of a value and its parts, in a form that `==` compares."""
    kind = type(value)
    if isinstance(value, (np.ndarray, np.generic)):
        return kind, value.dtype, value.shape, exactly(value.tolist())
    if isinstance(value, pydantic.BaseModel):
        parts = (vars(value), value.model_extra, value.__pydantic_private__)
        return kind, value.model_fields_set, [each and exactly(dict(sorted(each.items()))) for each in parts]
    if dataclasses.is_dataclass(value):
        names = {each.name for each in dataclasses.fields(value)} | set(getattr(value, "__dict__", ()))
        return kind, {name: exactly(getattr(value, name)) for name in names}
    if isinstance(value, msgspec.Struct):
        return kind, exactly(msgspec.structs.astuple(value))
    if isinstance(value, dict):
        return kind, [(exactly(key), exactly(each)) for key, each in value.items()]
    if isinstance(value, (set, frozenset)):
        return kind, sorted(repr(exactly(each)) for each in value)
    if isinstance(value, (list, tuple)):
        return kind, [exactly(each) for each in value]
    return kind, repr(value)


def echo_of(app: leveret.App, annotation: Any, got: list[Any], **options: Any) -> Any:
    """Return a task that notes its argument in `got`, and returns it."""

    def echo(value):
        got.append(value)
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return app.task(name=f"echo{len(app.tasks)}", **{"max_retries": 0, **options})(echo)


def travelled(cases: list[tuple[Any, Any]]) -> list[tuple[Any, Any]]:
    """Return what the handler got and what its caller got, for each annotation and value."""
    app, got = leveret.App("memory://"), []
    tasks = [echo_of(app, annotation, got) for annotation, _ in cases]
    with Engine(app) as engine:
        jobs = [task.send(value) for task, (_, value) in zip(tasks, cases, strict=True)]
        engine.run_until_idle()
        results = [job.result(0) for job in jobs]
    return list(zip(got, results, strict=True))


DAY = dt.date(2027, 1, 4)
MIXED = Parcel(1, [Price(amount=5), np.array([1.5, np.nan], np.float32), renamed("Ann", DAY, Decimal("1.10"))])
"""A value for the annotation `Box` that needs each kind of type."""
