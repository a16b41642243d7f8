"""The ends of a group of children, and their copy among the parent's steps.

A parent runs again after each wait. With the copy, it need not ask the store again for each earlier group.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._base.errors import NotFound
from leveret._jobs.steps_format import sent_children

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

__all__ = ["End", "each_child", "read_copy", "read_ends", "read_few", "write_copy"]

_PAGE = 1000
"""How many ends are asked for at a time."""


class End(NamedTuple):
    """How a child has ended."""

    id: str
    queue: str
    task: str
    failed: bool
    row: bytes
    """Its line of results."""


def each_child(client: Client, group: str) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield the id of each child with its queue and task, in the order sent."""
    for root, jobs, queue, task in sent_children(client, group):
        for line in range(1, jobs + 1):
            yield f"{root}/{line}", (queue, task)


def read_ends(client: Client, group: str, name: str) -> Iterator[End]:
    """Yield the ends of children that have all ended, in the order sent. `name` is that of their step."""
    children = each_child(client, group)
    asked: dict[str, tuple[str, str]] = {}
    while asked := asked | dict(islice(children, _PAGE - len(asked))):
        page, _ = client.read_entries(_core.ends_gate(group), list(asked))
        if not page or page[-1][0] != list(asked)[len(page) - 1]:
            raise NotFound(f'cannot read the ends of the children "{name}": the store has lost some of them')
        for key, value, failed, _ in page:
            yield End(key, *asked.pop(key), failed, value)


def read_few(client: Client, group: str, children: int, only: tuple[str, str] | None) -> list[End] | None:
    """Return the ends in the order sent, if all children have ended and one page has them."""
    page = {key: (failed, value) for key, value, failed, _ in client.read_entries(_core.ends_gate(group))[0]}
    if len(page) < children:
        return None
    in_order = each_child(client, group) if only is None else ((key, only) for key in page)
    ends = [End(key, *sent, *page[key]) for key, sent in in_order if key in page]
    return ends if len(ends) == children else None


def write_copy(ends: list[End]) -> bytes:
    """Return the value of a `result` entry. Each child has two lines: `FAILED ID QUEUE TASK`, and its row."""
    return b"\n".join(f"{end.failed:d} {end.id} {end.queue} {end.task}\n".encode() + end.row for end in ends)


def read_copy(copy: bytes) -> list[End]:
    """Return what `write_copy` was given."""
    lines = copy.split(b"\n")
    heads = (head.decode().split(" ", 3) for head in lines[::2])
    return [
        End(id_, queue, task, failed == "1", row)
        for (failed, id_, queue, task), row in zip(heads, lines[1::2], strict=True)
    ]
