"""NumPy's arrays and scalars. Their JSON is that of `tolist()`, and their dtype and shape travel with it.

Large arrays are packed. Leveret does not depend on NumPy, and imports it only to make an array.
"""

from __future__ import annotations

import base64
import datetime as dt
import math
import sys
import typing
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._types.aliases import unfolded
from leveret._types.objects import class_of
from leveret._types.packed import KEY, as_lists, is_packed

if TYPE_CHECKING:
    from collections.abc import Callable

_FEW = 16
"""An array with no more elements is never packed."""
_MOST_BYTES = 256 << 20
"""The memory of an array. A wide dtype of text could otherwise turn a small job into gigabytes."""
WORDS = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_ELEMENTS: dict[str, Callable[[Any], Any]] = {
    "f": float,
    "c": lambda pair: complex(*map(float, pair)),
    "S": base64.b64decode,
    "V": base64.b64decode,
}
"""What makes an element of its JSON, by the kind of dtype."""
_TAKEN: dict[str, set[type]] = {"b": {bool}, "i": {int}, "u": {int}, "m": {int}, "U": {str}, "M": {str}}
"""The JSON that a declared dtype accepts, by its kind. The others accept numbers."""


def is_numpy(kind: Any) -> bool:
    """Return whether a class is one of NumPy's arrays or scalars."""
    np = sys.modules.get("numpy")
    if np is None or not isinstance(kind, type):
        return False
    return issubclass(kind, (getattr(np, "ndarray", ()), getattr(np, "generic", ())))


def numpy() -> Any:
    """Return NumPy's module. Raises ValueError if it is not installed."""
    try:
        return import_module("numpy")
    except ImportError:
        raise ValueError("it is a value of NumPy, which this program cannot import; install numpy") from None


# Writing


def plain(value: Any, *, typed: bool | None) -> Any:
    """Return the elements as lists. If the value is sent with its type, NaN is a word and a complex number a pair.

    If `typed` is None, NaN stays in an array of floats, for `leveret._types.encoding.spelled`.

    Raises:
        TypeError: If JSON cannot have the elements.
    """
    if type(value).__module__ != "numpy":
        raise TypeError(_only_data(value))
    if value.dtype.char in "gG":
        raise TypeError(f"JSON cannot have all digits of {value.dtype}; convert it with astype()")
    elements = max(value.size, *value.shape[:1], 0)
    if elements > _FEW:
        # Texts and structures may be much shorter as JSON. C++ takes only what JSON can have, whatever its size.
        can_pack = value.size > 0 and value.dtype.kind in ("biuf" if typed is False else "biufcmM")
        if _core.packs_array(elements, value.nbytes, can_pack) and not (typed is False and needs_type(value)):
            return _packed(value)
    if value.nbytes > _MOST_BYTES:
        raise TypeError(f"an array of shape {value.shape} and {value.nbytes} bytes is too large; send a file's name")
    if typed is None:
        typed = value.dtype.kind != "f"
    return _spelled(value.tolist()) if typed and needs_type(value) else value.tolist()


def _packed(value: Any) -> dict[str, Any]:
    dtype = "<f4" if value.dtype.char == "e" else value.dtype.newbyteorder("<").str  # C++ has no float16
    raw = numpy().ascontiguousarray(value, dtype).reshape(-1).view("u1").data
    return {KEY: dtype, "shape": list(value.shape), "base64": msgspec.to_builtins(raw)}


def needs_type(value: Any) -> bool:
    """Return whether the value has elements that are not numbers in JSON: NaN, infinities, complex numbers."""
    dtype = value.dtype
    if dtype.names:
        return any(needs_type(numpy().asarray(value)[name]) for name in dtype.names)
    return bool(dtype.kind == "c" or (dtype.kind == "f" and not numpy().isfinite(value).all()))


def _spelled(part: Any) -> Any:
    if type(part) is float:
        return part if math.isfinite(part) else WORDS[repr(part)]
    if type(part) is complex:
        return [_spelled(part.real), _spelled(part.imag)]
    return [_spelled(each) for each in part] if type(part) in {list, tuple} else part


def type_of(value: Any) -> dict[str, Any]:
    """Return the dtype of a value, and its shape unless it is a scalar.

    Raises:
        TypeError: If it is of a subclass that has more than these.
    """
    np, dtype = numpy(), value.dtype
    name = dtype.descr if dtype.names is not None else "T" if dtype.kind == "T" else dtype.str
    if isinstance(value, np.generic):
        return {"dtype": name}
    if type(value) not in {np.ndarray, np.memmap}:
        raise TypeError(_only_data(value))
    return {"dtype": name, "shape": list(value.shape)}


def _only_data(value: Any) -> str:
    remedy = "value.filled(), or its data and its mask" if hasattr(value, "mask") else "numpy.asarray(value)"
    return f"only plain arrays can be sent, and this is a {type(value).__qualname__}; send {remedy}"


def has_dtype_of(dtype: Any, annotation: Any) -> bool:
    """Return whether an annotation such as `NDArray[numpy.floating]` allows a dtype."""
    return any(each is numpy().generic or numpy().issubdtype(dtype, each) for each in _declared(annotation))


# Reading


def build(form: Any, said: dict[str, Any]) -> Any:
    """Return the array or scalar for its elements and what `type_of` said of it."""
    dtype, shape = numpy().lib.format.descr_to_dtype(said["dtype"]), said.get("shape")
    if shape and is_packed(form) and dtype.kind in "biufcmM":
        return _unpacked(form).astype(dtype, copy=False)
    array = _filled(form, dtype, shape or ())
    return array[()] if shape is None else array


def _unpacked(form: Any) -> Any:
    return numpy().frombuffer(msgspec.convert(form["base64"], bytearray), form[KEY]).reshape(form["shape"])


def _filled(form: Any, dtype: Any, shape: Any) -> Any:
    flat = _flat(form, shape)
    array = _zeros(len(flat), dtype)
    if dtype.names is not None:
        for place, name in enumerate(dtype.names):
            array[name] = _filled([row[place] for row in flat], dtype[name].base, (len(flat), *dtype[name].shape))
    elif dtype.kind in "biuf":
        array[:] = list(map(float, flat)) if dtype.kind == "f" else flat
    elif dtype.kind == "m":  # NumPy would count microseconds in 64 bits
        unit = numpy().ones((), dtype).item()
        array[:] = [msgspec.convert(each, dt.timedelta) // unit if type(each) is str else each for each in flat]
    else:
        read = _ELEMENTS.get(dtype.kind)
        for place, each in enumerate(flat):
            array[place] = each if read is None else read(each)
    return array.reshape(shape)


def _zeros(count: int, dtype: Any) -> Any:
    if count * dtype.itemsize > _MOST_BYTES:
        raise ValueError(f"an array of {count} elements of {dtype} is too large; send a file's name")
    return numpy().zeros(count, dtype)


def _flat(form: Any, shape: Any) -> list[Any]:
    """Return the elements of nested lists in one list."""
    flat = [form]
    for size in shape:
        if any(not issubclass(type(row), list) or len(row) != size for row in flat):
            raise ValueError(f"expected an array of shape {tuple(shape)}, with rows of equal length")
        flat = [each for row in flat for each in row]
    return flat


def as_declared(annotation: Any, form: Any) -> Any:
    """Return the array or scalar that an annotation names, for JSON that came without a dtype.

    Raises:
        ValueError: If the elements do not fit.
    """
    np = numpy()
    kind = typing.get_origin(annotation) or annotation
    is_array = issubclass(kind, np.ndarray)
    if is_array and kind is not np.ndarray:
        raise ValueError(f"cannot make a {kind.__qualname__} of JSON; annotate it as numpy.ndarray")
    declared = _declared(annotation)
    if class_of(form) is str and is_array and declared == [np.uint8]:  # C++ writes vector<unsigned char> as bytes
        return np.frombuffer(msgspec.convert(form, bytearray), np.uint8)
    if is_array and is_packed(form) and np.dtype(form[KEY]).type in _choices(declared, empty=False):
        return _unpacked(form)
    return _of_lists(as_lists(form) if is_packed(form) else form, declared, is_array=is_array)


def _of_lists(form: Any, declared: list[Any], *, is_array: bool) -> Any:
    np = numpy()
    shape: list[int] = []
    first: Any = form
    while is_array and issubclass(class_of(first), list):
        shape.append(len(first))
        first = next(iter(first), ())
    if is_array and not shape:
        raise ValueError(f"expected array, got {type(form).__name__}")
    flat = _flat(form, shape)
    given: set[type] = set(map(type, flat))
    for scalar in _choices(declared, empty=not flat):
        if given <= _TAKEN.get(np.dtype(scalar).kind, {int, float}):
            if given == {str}:
                _zeros(len(flat), np.dtype((str, max(map(len, flat)))))
            with suppress(OverflowError, FloatingPointError), np.errstate(over="raise"):
                array = np.array(flat, scalar).reshape(shape)
                return array if is_array else array[()]
    wanted = "elements of one type" if declared == [np.generic] else " or ".join(each.__name__ for each in declared)
    raise ValueError(f"expected {wanted} in range, got {', '.join(sorted(each.__name__ for each in given))}")


def _choices(declared: list[Any], *, empty: bool) -> list[Any]:
    """Return the scalar types to try. For one like `numpy.floating`, these are the ones that NumPy would choose."""
    np = numpy()
    usual = [np.float64] * empty + [np.bool_, np.int64, np.uint64, np.float64, np.complex128, np.str_]
    concrete = set(np.sctypeDict.values())
    return [
        scalar for each in declared for scalar in ([each] if each in concrete else usual) if issubclass(scalar, each)
    ]


def _declared(annotation: Any) -> list[Any]:
    """Return the scalar types that an annotation of an array or a scalar allows."""
    np = numpy()
    annotation = unfolded(annotation)
    kind, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if isinstance(kind, type) and issubclass(kind, np.generic):
        return [kind]
    parts = arguments[1:] if kind is np.ndarray else arguments  # of a dtype, or of a union
    return [scalar for each in parts for scalar in _declared(each)] or [np.generic]
