"""Which queue a job goes to: `task_routes` and `task_queues`."""

import re
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any

from leveret.celery._imports import by_name
from leveret.celery._refusals import refusal
from leveret.celery.exceptions import QueueNotFound


def _queue_name(queue: Any) -> str:
    if type(queue) is str:
        return queue
    if type(queue).__name__ == "Broadcast" or getattr(getattr(queue, "exchange", None), "type", "") == "fanout":
        raise refusal("a Broadcast queue or a fanout exchange", "Broadcast")
    return str(getattr(queue, "name", queue))


def declared_queues(conf: Any) -> list[str]:
    """Return the default queue and those of `task_queues`."""
    return list(dict.fromkeys([conf.task_default_queue, *map(_queue_name, conf.task_queues or ())]))


def purged_queues(conf: Any) -> list[str]:
    """Return the queues that Celery purges: those of `task_queues`, or else the default one."""
    return [*map(_queue_name, conf.task_queues or [conf.task_default_queue])]


def _routers(conf: Any) -> list[Any]:
    routes = conf.task_routes or ()
    return list(routes) if type(routes) in {list, tuple} else [routes]


def _is_table(router: Any) -> bool:
    return type(router) in {list, tuple} or isinstance(router, Mapping)


def has_functions(conf: Any) -> bool:
    """Tell whether the queue of a job may depend on its arguments."""
    return not all(map(_is_table, _routers(conf)))


def _from_table(table: dict[Any, Any], task: str) -> Any:
    """Return the route for a task, or None. Its name wins over a pattern."""
    if task in table:
        return table[task]
    for pattern, route in table.items():
        if fnmatchcase(task, pattern) if isinstance(pattern, str) else re.match(pattern, task):
            return route
    return None


def _from_function(router: Any, app: Any, task: str, options: Mapping[str, Any], call: Any) -> Any:
    """Ask a function, or an object with `route_for_task`."""
    router = router() if isinstance(router, type) else router
    args, kwargs = (call["args"], call["kwargs"]) if call else ((), dict[str, Any]())
    try:
        if hasattr(router, "route_for_task"):
            return router.route_for_task(task, args, kwargs)
        return router(task, args, kwargs, dict(options), task=app.tasks.get(task))
    except Exception:
        if call:
            raise
        return None  # it needs the arguments, and is asked again at the send


def _is_bound(queue: Any, key: str) -> bool:
    """Tell whether a `kombu.Queue` gets the messages with a routing key."""
    words = (getattr(queue, "routing_key", "") or _queue_name(queue)).split(".")
    pattern = "".join({"*": r"\.[^.]*", "#": r"(\..*)?"}.get(word) or re.escape(f".{word}") for word in words)
    return re.fullmatch(pattern, f".{key}") is not None


def queues_for_key(conf: Any, key: str) -> set[str]:
    """Return the queues that the settings bind to a routing key. A queue of that name wins over patterns."""
    bound = {_queue_name(each) for each in conf.task_queues or () if _is_bound(each, key)}
    bound.update([conf.task_default_queue] if key == conf.task_default_routing_key else [])
    return {key} if key in bound else bound


def routed(app: Any, task: str, options: Mapping[str, Any], call: Any = None) -> dict[str, Any]:
    """Return the options that are not None, over those of the task's route, and always with a queue's name.

    `call` has the job's `args` and `kwargs`, if they are known. They are not for the rows of django-celery-beat.
    """
    conf, merged = app.conf, {name: value for name, value in options.items() if value is not None}
    for each in _routers(conf):
        route = (
            _from_table(dict(each), task) if _is_table(each) else _from_function(by_name(each), app, task, merged, call)
        )
        if route is not None:
            merged = ({"queue": route} if isinstance(route, str) else dict[str, Any](route)) | merged
            break
    merged["queue"] = queue = _queue_name(merged.get("queue") or conf.task_default_queue)
    if _queue_name(merged.pop("exchange", None) or queue) != queue:
        raise refusal(f'the exchange of "{task}"', "exchange")
    key = merged.pop("routing_key", None) or queue
    if key != queue and [_queue_name(each) for each in conf.task_queues or () if _is_bound(each, key)] != [queue]:
        raise refusal(f'the routing_key of "{task}"', "routing_key")
    if not conf.task_create_missing_queues and queue not in declared_queues(conf):
        raise QueueNotFound(f'cannot send "{task}": the queue "{queue}" is not in task_queues; add it there')
    return merged
