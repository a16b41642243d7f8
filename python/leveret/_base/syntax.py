"""Parses Python's source."""

from __future__ import annotations

import ast
import gc


def syntax_tree(source: str | bytes, file: str = "<unknown>") -> ast.Module:
    """As `ast.parse`, which fails in early releases of Python 3.11 and 3.12 if another parse interrupts it.

    The collector of cycles lets that happen: it runs finalizers, and so other threads. Formatting a traceback parses.
    """
    try:
        return ast.parse(source, file)
    except SystemError:  # "AST constructor recursion depth mismatch"
        collects = gc.isenabled()
        gc.disable()
        try:
            return ast.parse(source, file)
        finally:
            if collects:
                gc.enable()
