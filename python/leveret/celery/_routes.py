"""Which queue a job goes to: `task_routes` and `task_queues`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any, cast

from leveret.celery._refusals import refusal
from leveret.celery.exceptions import QueueNotFound

__all__ = ["declared_queues", "routed"]


def _queue_name(queue: Any) -> str:
    if type(queue) is str:
        return queue
    if type(queue).__name__ == "Broadcast" or getattr(getattr(queue, "exchange", None), "type", "") == "fanout":
        raise refusal("a Broadcast queue or a fanout exchange", "Broadcast")
    return str(getattr(queue, "name", queue))


def declared_queues(conf: Any) -> list[str]:
    """Return the default queue and those of `task_queues`."""
    return list(dict.fromkeys([conf.task_default_queue, *map(_queue_name, conf.task_queues or ())]))


def _route(routes: Any, task: str) -> Any:
    """Return the first route for a task. In each router, its name wins over a pattern."""
    routers: Any = routes if type(routes) in {list, tuple} else [routes]
    for router in routers:
        if not (isinstance(router, Mapping) or type(router) in {list, tuple}):
            raise refusal(f"the router {router!r}", remedy="make task_routes a dict of names or patterns to queues")
        table = dict[Any, Any](cast("Any", router))
        if task in table:
            return table[task]
        for pattern, route in table.items():
            if fnmatchcase(task, pattern) if isinstance(pattern, str) else re.match(pattern, task):
                return route
    return {}


def routed(conf: Any, task: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that are not None, over those of the task's route, and always with a queue's name."""
    route: Any = _route(routes, task) if (routes := conf.task_routes) else {}
    merged = {"queue": route} if isinstance(route, str) else dict[str, Any](route)
    merged |= {name: value for name, value in options.items() if value is not None}
    merged["queue"] = queue = _queue_name(merged.get("queue") or conf.task_default_queue)
    for name in merged.keys() & {"exchange", "routing_key"}:
        if _queue_name(merged.pop(name) or queue) != queue:
            raise refusal(f'the {name} of "{task}"', name)
    if not conf.task_create_missing_queues and queue not in declared_queues(conf):
        raise QueueNotFound(f'cannot send "{task}": the queue "{queue}" is not in task_queues; add it there')
    return merged
