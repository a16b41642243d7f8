"""The cause of a failure: its error without what differs from job to job. Workers count by the same rule."""

from __future__ import annotations

import re

VARIES = "#"
"""Stands for a number or an id in a cause."""

_BYTES = 200
_WORD = re.compile(r"[A-Za-z0-9-]+")
_DIGIT = re.compile(r"[0-9]")
_CODE = re.compile(r"[0-9]{1,3}")
_BEFORE_CODE = re.compile(r"http.*|status|code|errno|error|signal|answered|returned|responded|response", re.IGNORECASE)


def cause_of(error: str) -> str:
    """Return the first line of an error, with `#` for each word that has a digit; at most 200 bytes.

    The exception's type stays, and so does a code: up to three digits after a word such as `HTTP` or `status`.
    `src/worker/causes.cpp` must give the same text.
    """
    line = error.partition("\n")[0]
    first = line.partition(" ")[0]
    kind = first if first.endswith(":") else ""
    before = ""

    def replace(found: re.Match[str]) -> str:
        nonlocal before
        word, last = found[0], before
        before = word
        stays = found.start() < len(kind) or not _DIGIT.search(word)
        return word if stays or (_CODE.fullmatch(word) and _BEFORE_CODE.fullmatch(last)) else VARIES

    return _WORD.sub(replace, line).encode(errors="replace")[:_BYTES].decode(errors="ignore")
