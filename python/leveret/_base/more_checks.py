"""The checks that layers above the command line add to `leveret doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

more_checks: dict[str, Callable[[], tuple[str, str]]] = {}
"""By name. Each returns `ok` or `warning` and what it found, or raises ValueError or an error of Leveret's."""
