"""Turns signatures into the tree of plain dicts that a job walks.

| node | keys |
| --- | --- |
| task | `task`, `id`, `args`, `kwargs`, `options`, `immutable`, `links`, `errbacks`, and `job` once it is prepared |
| group | `group`: tasks and chains; `id` |
| chain | `chain`: tasks and groups; `id`, which is that of the job that walks it |

A chord is a chain in which something follows a group. A node with `passes` has a result that another one takes.
"""

from __future__ import annotations

from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any

from leveret.celery._refusals import refusal
from leveret.celery._state import uuid
from leveret.celery.result import AsyncResult, GroupResult

if TYPE_CHECKING:
    from collections.abc import Iterator

type Node = dict[str, Any]


def as_list(given: Any) -> list[Any]:
    """Return None, one signature or several as a list."""
    return [] if given is None else [given] if hasattr(given, "keys") else list(given)


def parts(node: Node) -> list[Node]:
    """Return the members of a group, or else the node itself."""
    found: list[Node] = node.get("group", [node])
    return found


def firsts(node: Node) -> Iterator[Node]:
    """Yield the tasks with which a node begins."""
    if "task" in node:
        yield node
    for each in node.get("group", node.get("chain", [])[:1]):
        yield from firsts(each)


def errbacks_of(steps: list[Node]) -> Iterator[tuple[Node, list[Node]]]:
    """Yield the tasks that fail with the first step, if they have error callbacks. For a header, those of its body."""
    last = next((number for number, step in enumerate(steps) if "task" in step), len(steps) - 1)
    of_header = [each for step in steps[:last] for task in firsts(step) for each in task["errbacks"]]
    for failed in list(firsts(steps[last])) or [steps[last]]:
        if found := {each["key"]: each for each in of_header + failed.get("errbacks", [])}:
            yield failed, list(found.values())
        of_header = []


def lasts(node: Node) -> Iterator[Node]:
    """Yield the tasks with which a node ends."""
    if "task" in node:
        yield node
    for each in node.get("group", node.get("chain", [])[-1:]):
        yield from lasts(each)


def tasks(node: Node) -> Iterator[Node]:
    """Yield all tasks of a node, without their callbacks."""
    if "task" in node:
        yield node
    for each in node.get("group") or node.get("chain", []):
        yield from tasks(each)


def _steps(node: Node) -> list[Node]:
    found: list[Node] = node.get("chain", [node])
    return found


def _takes(node: Node) -> bool:
    return any(not each["immutable"] for each in firsts(node))


def pass_on(node: Node) -> None:
    """Mark a node whose result is needed, also with `ignore_result`."""
    node["passes"] = True
    for each in node.get("group", node.get("chain", [])[-1:]):
        pass_on(each)


def _callbacks(given: Any) -> list[Node]:
    """Return callbacks as trees. `key` is the same in all copies of one."""
    return [{**tree(each), "key": uuid()} for each in as_list(given)]


def with_links(node: Node, options: dict[str, Any]) -> Node:
    """Move `link` and `link_error` from the options to the tasks that they apply to, and return the node."""
    links, errbacks = _callbacks(options.pop("link", None)), _callbacks(options.pop("link_error", None))
    if not (links or errbacks):
        return node
    for step in _steps(node)[-1:]:
        if "group" in step:  # as in Celery, they follow its first member, and get no result
            for task in [task for link in links for task in firsts(link)]:
                task["immutable"] = True
        for task in islice(lasts(step), 1):
            task["links"] = [*task["links"], *links]
            if any(map(_takes, links)):
                pass_on(task)
    for task in _errors_of(node):
        task["errbacks"] = [*task["errbacks"], *errbacks]
    return node


def _errors_of(node: Node) -> Iterator[Node]:
    """Yield the tasks whose failure is one of this node. That of a chord's header counts as one of its body."""
    if "task" in node:
        yield node
    steps = node.get("chain", ())
    for each in node.get("group", [step for step in steps if "task" in step or step is steps[-1]]):
        yield from _errors_of(each)


def _joined(steps: list[Node]) -> Node:
    for step, following in pairwise(steps):
        if _takes(following):
            pass_on(step)
    return {"chain": steps, "id": None}


def _group(members: Any, group_id: str | None) -> Node:
    found: list[Node] = []
    for node in map(tree, members):
        found += parts(node) if node.get("chain", True) else ()
    return {"group": found, "id": group_id}


def _chain(members: Any) -> Node:
    """As in Celery, a group of one member counts as that member, and an empty one is left out."""
    nodes = [each["group"][0] if len(each.get("group", ())) == 1 else each for each in map(tree, members)]
    return _joined([step for node in nodes if node.get("group", True) for step in _steps(node)])


def _hand_down(node: Node, signature: Any, options: dict[str, Any]) -> None:
    """Give the arguments and the options of a chain, a group or a chord to its tasks."""
    first = list(firsts(node))
    for task in first:
        if not task["immutable"]:
            task["args"] = [*signature.get("args", ()), *task["args"]]
            task["kwargs"] |= signature["kwargs"].get("kwargs", {})
        task["immutable"] = task["immutable"] or bool(signature.get("immutable"))
        task["options"] |= options
    if signature["subtask_type"] == "chord":
        for task in lasts(node):
            task["options"] |= {name: value for name, value in options.items() if name not in {"countdown", "eta"}}


def tree(signature: Any) -> Node:
    """Return the tree of a signature or its dict. Only the ids that the program has chosen are set."""
    options = {name: value for name, value in signature.get("options", {}).items() if value is not None}
    links = {name: options.pop(name, None) for name in ("link", "link_error")}
    chosen = options.pop("task_id", None)
    kind, kwargs = signature.get("subtask_type"), dict[str, Any](signature.get("kwargs") or ())
    node: Node
    if kind is None:
        node = {"task": signature["task"], "id": chosen and str(chosen), "args": list(signature.get("args") or ())}
        node |= {"kwargs": kwargs, "options": options, "immutable": bool(signature.get("immutable"))}
        return with_links(node | {"links": [], "errbacks": []}, links)
    if kind == "group":
        node = _group(kwargs["tasks"], chosen)
    elif kind == "chain":
        node = _chain(kwargs["tasks"])
    elif kind == "chord" and kwargs.get("body") is not None:
        node = _joined([_group(kwargs["header"], None), *_steps(tree(kwargs["body"]))])
    else:
        raise refusal(f"a {kind} without a body" if kind == "chord" else f"a signature of the type {kind}", kind)
    if chosen and node.get("chain"):
        node["chain"][-1]["id"] = str(chosen)
    _hand_down(node, signature, options)
    return with_links(node, links)


def named(node: Node) -> Node:
    """Return a copy of a tree in which all nodes have ids, except callbacks. These get theirs when they are called."""
    found = {**node, "id": node["id"] or uuid()}
    for kind in node.keys() & {"chain", "group"}:
        found[kind] = [named(each) for each in node[kind]]
    for index, member in enumerate(found.get("group", ())):
        for task in lasts(member):
            task["options"] = {"group_id": found["id"], "group_index": index, **task["options"]}
    return found


def result_of(app: Any, node: Node, parent: Any = None) -> Any:
    """Return the result of a tree with ids. That of a chain is its last one, with the others as its parents."""
    if "group" in node:
        return GroupResult(node["id"], [result_of(app, each, parent) for each in node["group"]], parent, app)
    if "task" in node:
        result, task = AsyncResult(node["id"], app=app, parent=parent), app.tasks.get(node["task"])
        ignored = app.conf.task_ignore_result if task is None else task.ignore_result
        result.ignored = bool(app.broker.keeps_results and node["options"].get("ignore_result", ignored))
        return result
    for step in node["chain"]:
        parent = result_of(app, step, parent)
    return parent
