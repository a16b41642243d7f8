"""`leveret worker … --describe`: what tasks a worker would have, with their signatures."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._options.limits import Limit
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Sequence


def describe(targets: Sequence[str], *, as_json: bool) -> int:
    """Print the tasks of apps and plugins; as JSON in the form that standalone C++ workers print."""
    from leveret._handlers.handler import described
    from leveret._programs.loading import is_app, load_app

    plugins = [target for target in targets if not is_app(target)]
    tasks = tasks_of_plugins(plugins) if plugins else []
    for target in targets:
        if is_app(target):
            tasks += described(load_app(target))
    if as_json:
        print(json.dumps(tasks, ensure_ascii=False))
        return 0
    rows = [(task["task"], task["queue"], task["max_retries"], _shown(task["signature"])) for task in tasks]
    _common.print_table(("task", "queue", "max_retries", "signature"), rows)
    return 0


def tasks_of_plugins(plugins: list[str]) -> list[dict[str, Any]]:
    """Return the tasks of plugins as JSON. Raises ValueError if a worker could not load one."""
    return [
        {
            "task": task["name"],
            "queue": task["queue"],
            "max_retries": None if task["max_retries"] < 0 else task["max_retries"],
            "signature": json.loads(task["signature"]) if task["signature"] else None,
        }
        for task in _core.load_plugins(plugins)
    ]


def _shown(signature: dict[str, Any] | None) -> str:
    if signature is None:
        return "?"
    arguments = ", ".join(
        f"{each['name'] or '_'}: {each['type']}{'' if each['required'] else ' = …'}" for each in signature["args"]
    )
    limits = "".join(f"; {_limit(each)}" for each in signature.get("limits", ()))
    return f"({arguments}) -> {signature['returns']}{limits}"


def _limit(given: dict[str, Any]) -> str:
    per = given["per_ms"] / 1000 if "per_ms" in given else None
    cost = given.get("cost", {}).get("name")
    return repr(Limit(given["most"], per, given.get("key"), given.get("header"), given.get("name"), cost=cost))
