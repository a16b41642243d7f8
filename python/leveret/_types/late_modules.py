"""The imports that a program has put off, and that may define a missing class."""

from typing import Any
lazy from collections.abc import Callable

loaders: dict[str, Callable[[], None]] = {}
"""What resolves the lazy imports of each module with tasks. Each is removed when it has run."""


def load_until(find: Callable[[], Any]) -> Any:
    """Return what `find` returns. While that is None, run one more loader."""
    for module, load in loaders.copy().items():
        if (found := find()) is not None:
            return found
        load()
        loaders.pop(module, None)  # only now, so that other threads wait for the imports too
    return find()
