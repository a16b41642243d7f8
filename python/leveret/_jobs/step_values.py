"""The results of steps, and values that jobs are told. They are written and read as the results of jobs are."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._jobs.steps_format import Step, read_step
from leveret._types.annotations import hints_of
from leveret._types.decoding import decode_hook, mismatch, readable
from leveret._types.describing import describer_of
from leveret._types.dropped_fields import name_dropped_of_step, quick_check
from leveret._types.encoding import to_builtins
from leveret._types.equality import is_same
from leveret._types.objects import MOST_CLASSES
from leveret._types.shapes import shape_of
from leveret._types.signature import is_hashable
from leveret._types.type_tags import read_packed, restore

if TYPE_CHECKING:
    from collections.abc import Callable

LARGEST_VALUE = 64 << 20
"""The most bytes of a value as JSON, with its type."""
_FRAME = len(b'{"result":}')


class Codec:
    """Writes and reads values of one annotation. Thread-safe."""

    def __init__(self, annotation: Any) -> None:
        """Create it. With an annotation that msgspec cannot read, values keep the types that they have."""
        try:
            self._decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(readable(annotation), dec_hook=decode_hook)
        except Exception:  # noqa: BLE001 - resolving annotations runs any code
            annotation, self._decoder = Any, msgspec.json.Decoder()
        self._describer = describer_of(annotation, result=True)
        self._shape = shape_of(annotation)

    def write(self, value: Any) -> tuple[bytes, Any]:
        """Return a value as a JSON object with `result`, and what `read` makes of that.

        Raises:
            TypeError, ValueError: If it is too large, or would not be read as an equal value.
        """
        data = _core.encode_result(value, self._describer, to_builtins)
        if len(data) - _FRAME > LARGEST_VALUE:
            raise ValueError(
                f"the value has {len(data) - _FRAME:,} bytes as JSON, and at most 64 MiB are kept; store "
                "it elsewhere, and pass where it is"
            )
        back = self._decode(read_step(data))
        if not (is_same(value, back, only_fields=True, or_equal=True) or _is_equal(value, back)):
            raise TypeError(
                f"the value, of type {type(value).__name__}, would come back as a different one, of type "
                f"{type(back).__name__}; correct the annotation or the value"
            )
        return data, back

    def read(self, kept: Step) -> Any:
        """Return a kept value. Raises TypeError if it does not fit the annotation."""
        value = self._decode(kept)
        self.name_dropped(kept, value)
        return value

    def name_dropped(self, kept: Step, value: Any) -> None:
        """Log the fields that a kept value has, and the `value` that was read from it has not."""
        with suppress(Exception):  # a class's own code may raise; the job still runs
            if kept.value_type is None:
                with suppress(msgspec.ValidationError):
                    if self._check_fields:
                        self._check_fields(bytes(kept.result))
                    return
            name_dropped_of_step(bytes(kept.result), value)

    @cached_property
    def _check_fields(self) -> Callable[[bytes], object] | None:
        return quick_check(self._decoder.decode)

    def _decode(self, kept: Step) -> Any:
        if kept.value_type is not None:
            with suppress(Exception):  # then only the JSON counts, as for the result of a job
                return restore(msgspec.json.decode(kept.result), kept.value_type, self._shape)
        try:
            return read_packed(bytes(kept.result), self._decoder.decode)
        except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
            path, text = mismatch(error)
            raise TypeError(f"value{path}: {text}; correct the annotation or the value") from None


def _is_equal(one: Any, other: Any) -> bool:
    with suppress(Exception):  # a type's own `==` may raise anything
        return bool(one == other)
    return False


_known_codec = lru_cache(MOST_CLASSES)(Codec)


def codec_of(annotation: Any) -> Codec:
    """Return the codec of an annotation."""
    return _known_codec(annotation) if is_hashable(annotation) else Codec(annotation)


def returned_by(function: Callable[..., Any]) -> Any:
    """Return the annotation of what a function returns. Any if it has none, or promises no value."""
    inner: Any = function
    while issubclass(type(inner), partial):
        inner = inner.func
    returns = hints_of(inner).get("return")
    return Any if returns is None or returns is type(None) or isinstance(returns, str) else returns
