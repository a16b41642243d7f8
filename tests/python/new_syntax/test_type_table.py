"""Each type of the manual is checked, converted and kept, however its annotation is written."""

from fractions import Fraction
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import numpy as np
import numpy.typing as npt
import pytest
from leveret._types.encoding import to_builtins
from leveret.testing import Engine
from support.sent_values import Color, exactly
from support.type_table import CASES

TABLE = [
    *((annotation, value) for _, annotation, value, _ in CASES),
    (Path, Path("a/b")),
    (Fraction, Fraction(1, 3)),
    (IPv4Address, IPv4Address("192.0.2.1")),
    (npt.NDArray[np.float32], np.array([1.5], np.float32)),
    (UUID | str, UUID(int=7)),
    (Color, Color.PAIR),
]
TASK = """
@app.task
def echo(value: Hint) -> Hint:
    def keep() -> Hint:
        return value
    got.append(value)
    return leveret.current_job().step("keep", keep)
"""
WAYS = {
    "alias": ("type Hint = Kind", lambda value: value),
    "quoted": ("type Hint = list['Kind']", lambda value: [value]),
    "generic": ("type By[V, K] = dict[K, V]\ntype Hint = By[Kind, str]", lambda value: {"a": value}),
    "recursive": ("type Hint = tuple[Kind, Hint | None]", lambda value: (value, (value, None))),
    "both": ("type Tree[T] = tuple[T, list[Tree[T]]]\nHint = Tree[Kind]", lambda value: (value, [(value, [])])),
    "deferred": ("Hint = Kind", lambda value: value),
    "lazy": ("lazy from {} import Kind as Hint", lambda value: value),
    "read-only": ("class Hint(TypedDict):\n    a: ReadOnly[Kind]", lambda value: {"a": value}),
    "extra": ("class Hint(TypedDict, extra_items=Kind):\n    a: int", lambda value: {"a": 1, "b": value}),
}


@pytest.mark.parametrize("way", WAYS)
def test_each_type_arrives_from_python_and_from_plain_json(module_of, way, caplog):
    source, around = WAYS[way]
    for kind, value in TABLE:
        made = module_of(TASK + source.format(module_of("", Kind=kind).__name__), Kind=kind, got=[])
        sent = around(value)
        with Engine(made.app) as engine:
            jobs = [made.echo.send(sent), made.echo.send(msgspec.json.decode(msgspec.json.encode(to_builtins(sent))))]
            engine.run_until_idle()
            wanted = [sent, around(str(value)) if kind == UUID | str else sent]
            assert exactly([job.result(0) for job in jobs]) == exactly(made.got) == exactly(wanted), kind
            if kind is not Any:
                with pytest.raises(TypeError, match=r"args\[0\]"):
                    made.echo.send(around({"x": [[]]}))
    assert caplog.messages == []
