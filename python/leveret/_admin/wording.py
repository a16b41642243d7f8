"""Counts and lists in sentences for people."""

lazy from collections.abc import Sequence


def counted(number: int, noun: str) -> str:
    """Return "1 job", or "1,000 jobs"."""
    return f"1 {noun}" if number == 1 else f"{number:,} {noun}s"


def first_of(names: Sequence[str], most: int) -> str:
    """Return "a, b", or "a, b and 7 more"."""
    more = f" and {len(names) - most:,} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


def joined(names: Sequence[str]) -> str:
    """Return "a, b and c"."""
    return f"{', '.join(names[:-1])} and {names[-1]}" if len(names) > 1 else "".join(names)


def shortened(text: str, most: int) -> str:
    """Return a text of at most so many characters. One that was cut ends with an ellipsis."""
    return text if len(text) <= most else text[: most - 1] + "…"
