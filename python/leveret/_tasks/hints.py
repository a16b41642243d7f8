"""Makes the dictionaries of options and settings usable at run time, for `typing.get_type_hints` and for pydantic.

Their modules import the types in their annotations only for type checkers, which keeps `import leveret` fast. This
module adds those names when a program first asks for one of the dictionaries.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import datetime, timedelta
from typing import Any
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


for _module in (options, declare):
    vars(_module).update({each.__name__: each for each in _TYPES}, When=When)
