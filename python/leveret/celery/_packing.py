"""Makes a tree fit to be the argument of the job that walks it.

That job runs again after each step, so it must not decode the application's objects: their classes may read files that
an earlier step has removed. And each wait stores it again, so the members of large groups travel in jobs of their own.

| node | keys in a packed tree |
| --- | --- |
| a task or its `job`, with objects | `encoded`: the text of `[args, kwargs]` |
| a large group | `parts`: the ids of the jobs with its members; their `queue`; `last`: the id of its last task |
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from leveret.celery._routes import routed
from leveret.celery._state import uuid
from leveret.celery._trees import Node, tasks
from leveret.celery._values import arrived, decoded, encoded, for_each, sendable

if TYPE_CHECKING:
    from collections.abc import Iterator


_NAMES_A_CLASS = re.compile(r'\["(class|enum)",')
_BRANCHES = ("chain", "group", "links", "errbacks")
_LARGEST_TREE = 900_000
_LARGEST_PART = 500_000
_LARGE_GROUP = 10_000
"""Bytes. A smaller group stays in its tree, and needs no job."""


def packed(node: Node) -> Node:
    """Return a copy of a tree in which objects are text. Raises TypeError or ValueError if one cannot be sent."""
    found = node | {key: [*map(packed, node[key])] for key in _BRANCHES if node.get(key)}
    if "job" in node:
        found["job"] = packed(node["job"])
    if node.get("args") or node.get("kwargs"):
        found["args"], found["kwargs"] = for_each(sendable, node["args"], node["kwargs"])
        try:
            text = encoded([found["args"], found["kwargs"]])
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f'cannot send "{node["task"]}" in a chain, a chord or a link: {error}') from None
        if _NAMES_A_CLASS.search(text):
            found |= {"args": [], "kwargs": {}, "encoded": text}
    return found


def unpacked(node: Node, *, plain: bool = False) -> Node:
    """Return a task or a prepared job with its arguments. Their classes may raise anything, unless they are `plain`."""
    if "encoded" not in node:
        return node
    found = dict(node)
    found["args"], found["kwargs"] = for_each(arrived, *decoded(found.pop("encoded"), plain=plain))
    return found


def is_packed(node: Node) -> bool:
    """Tell whether a tree has one of this module's keys."""
    if "encoded" in node or "parts" in node or "encoded" in node.get("job", ()):
        return True
    return any(is_packed(each) for key in _BRANCHES for each in node.get(key, ()))


def queues(app: Any, node: Node) -> Iterator[str]:
    """Yield the queue of each task of a tree, first those with which it begins. `apply_async` may choose others."""
    if "parts" in node:
        yield node["queue"]
    elif "job" in node:
        yield node["job"]["options"]["queue"]
    elif "task" in node:
        own = {"queue": getattr(app.tasks.get(node["task"]), "queue", None)}
        yield routed(app, node["task"], own | node["options"])["queue"]
    for key in _BRANCHES:
        for each in node.get(key, ()):
            yield from queues(app, each)


def large_groups(node: Node, *, only_first: bool = False) -> Iterator[Node]:
    """Yield the groups of a tree that have parts, or those with which it begins."""
    if "parts" in node:
        yield node
    for each in node.get("group", node.get("chain", [])[: 1 if only_first else None]):
        yield from large_groups(each, only_first=only_first)


def _size(node: Node) -> int:
    try:
        return len(encoded(node).encode())
    except ValueError:  # too large for one job; if its parts are too, their send says so
        return _LARGEST_TREE + 1


def split(app: Any, chain: Node) -> list[Node]:
    """Take the members of large groups out of a packed chain that is too large. Return them as chains of one group."""
    return list(_parts(app, chain)) if _size(chain) > _LARGEST_TREE else []


def _parts(app: Any, chain: Node) -> Iterator[Node]:
    steps = chain.get("chain", [])
    for step in steps:
        if not step.get("group"):
            continue
        last = list(tasks(step))[-1]["id"]
        shares: list[list[Node]] = [[]]
        size = 0
        for member in step["group"]:
            if "chain" in member:
                yield from split(app, member)
            own = _size(member)
            if shares[-1] and size + own > _LARGEST_PART:
                shares.append([])
                size = 0
            shares[-1].append(member)
            size += own
        if len(shares) > 1 or size > _LARGE_GROUP:
            about = {"part": True, "is_header": step is not steps[-1], "passes": step.get("passes", False)}
            parts = [{"chain": [{"group": each, "id": step["id"]}], "id": uuid(), **about} for each in shares]
            step.update(queue=next(queues(app, step)), last=last, group=[], parts=[each["id"] for each in parts])
            yield from parts
