"""Makes the dictionaries of options and settings usable at run time, for `typing.get_type_hints` and for pydantic.

Their modules import the types in their annotations only for type checkers, which keeps `import leveret` fast. This
module adds those names when a program first asks for one of the dictionaries.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import datetime, timedelta
from importlib import import_module
from typing import Any, get_type_hints
from uuid import UUID

from leveret._options import options
from leveret._options.options import DefaultSettings, SendOptions
from leveret._tasks import declare
from leveret._tasks.cron import When
from leveret._tasks.current_job import CurrentJob
from leveret._tasks.declare import NativeSettings, TaskSettings

__all__ = ["DefaultSettings", "NativeSettings", "SendOptions", "TaskSettings"]

_TYPES: tuple[Any, ...] = (
    *(AbstractAsyncContextManager, AbstractContextManager, Callable, Mapping, Sequence),
    *(CurrentJob, UUID, datetime, timedelta),
)


def _pydantic_schema(kind: type, _source: Any, handler: Any) -> Any:
    """Describe a dictionary to pydantic, which accepts only the `TypedDict` of its own dependency on Python 3.11."""
    return handler(import_module("typing_extensions").TypedDict(kind.__name__, get_type_hints(kind), total=False))


for _module in (options, declare):
    vars(_module).update({each.__name__: each for each in _TYPES}, When=When)
_DICTIONARIES: tuple[Any, ...] = (DefaultSettings, NativeSettings, SendOptions, TaskSettings)
for _kind in _DICTIONARIES:
    _kind.__get_pydantic_core_schema__ = classmethod(_pydantic_schema)
