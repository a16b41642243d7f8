"""Reads packed arrays, which have their raw bytes in place of JSON's numbers: see `contracts/README.md`."""

from typing import Any

import msgspec

KEY = "leveret.array"
_START = b'{"leveret.array":"'
_SHORTEST = 64 << 10
"""As `has_packed_array` in `src/message/large.hpp`."""
_FORMATS = dict(
    zip(("|b1", "|i1", "|u1", "<i2", "<u2", "<i4", "<u4", "<i8", "<u8", "<f4", "<f8"), "?bBhHiIqQfd", strict=True)
)
"""The format of a `memoryview` for each dtype."""


def is_packed(form: Any) -> bool:
    """Return whether decoded JSON is a packed array."""
    return issubclass(type(form), dict) and tuple(form) == (KEY, "shape", "base64")


def has_packed(data: bytes) -> bool:
    """Return whether JSON contains a packed array."""
    return len(data) > _SHORTEST and _START in data


def as_lists(form: Any) -> Any:
    """Return decoded JSON with nested lists in place of its packed arrays of numbers. It needs no NumPy."""
    if is_packed(form) and form[KEY] in _FORMATS:
        view: Any = memoryview(msgspec.convert(form["base64"], bytes))
        return view.cast(_FORMATS[form[KEY]], form["shape"]).tolist()
    if issubclass(type(form), dict):
        return {key: as_lists(each) for key, each in form.items()}
    return [as_lists(each) for each in form] if issubclass(type(form), list) else form


def with_numbers(data: bytes) -> bytes:
    """Return JSON without packed arrays. It is for values from C++, which come without a type."""
    return msgspec.json.encode(as_lists(msgspec.json.decode(data))) if has_packed(data) else data
