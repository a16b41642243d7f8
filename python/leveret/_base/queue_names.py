"""The names of a broker's queues.

People name a main queue. At the broker it may have parts: its shards, its ordered queues, those of other priorities,
those of limited jobs and of jobs in strict order, those of large jobs, and its suspects queue. No other module spells
their endings. `src/message/queue_names.hpp` has them for the core.
"""

import re

STRICT = ".strict-order"
ALL_ORDERED = ".ordered.*"
"""In reports and facts, this ending stands for all ordered queues of a queue."""
_LARGE = ".over-1mib"
_SUSPECTS = ".suspects"
_KIND = r"\.(shard|ordered)\.[0-9]+|\.priority\.(high|low)|(\.priority\.high)?\.with-permit|\.strict-order"
ENDING = rf"({_KIND})?(\.dead|\.suspects|\.over-1mib)?"
"""A pattern for what follows the name of a main queue in those of its parts and dead jobs. RabbitMQ reads it too."""


def main_queue(name: str) -> str:
    """Return the queue that a part belongs to and is paused with. A main queue belongs to itself."""
    return re.sub(rf"({_KIND}|\.ordered\.\*)$", "", name.removesuffix(_LARGE).removesuffix(_SUSPECTS))


def example_parts(name: str) -> tuple[str, ...]:
    """Return a main queue, and one of each kind of the broker's queues that belong to it."""
    high, strict = priority_queue(name, "high"), name + STRICT
    small = (name, high, priority_queue(name, "low"), permit_queue(name), permit_queue(high), strict)
    numbered = (f"{name}.shard.1", ordered_queue(name, 0))
    return (*small, *numbered, *map(large_queue, small), dead_queue(name), *map(suspects_queue, (name, strict)))


def ordered_queue(name: str, shard: int) -> str:
    """Return one of the parts for jobs with an ordering key."""
    return f"{name}.ordered.{shard}"


def as_reported(name: str) -> str:
    """Return the name under which workers report a part of a queue. They may read a queue without its ordered jobs."""
    return main_queue(name) + (ALL_ORDERED if is_ordered(name) or name.endswith(ALL_ORDERED) else "")


def is_ordered(name: str) -> bool:
    """Tell whether a queue is a part for jobs with an ordering key."""
    return re.search(r"\.ordered\.[0-9]+$", name) is not None


def priority_queue(name: str, priority: str) -> str:
    """Return the part for jobs of the priority `high` or `low`."""
    return f"{name}.priority.{priority}"


def permit_queue(name: str) -> str:
    """Return the part for jobs that wait for a permit of their limit, or have one."""
    return f"{name}.with-permit"


def large_queue(name: str) -> str:
    """Return the part for the large jobs of a main queue, of a priority or of limited jobs."""
    return name + _LARGE


def is_side_queue(name: str) -> bool:
    """Tell whether a queue is for another priority, or limited, strict or large jobs. Its dead are elsewhere."""
    return name.endswith((".priority.high", ".priority.low", ".with-permit", STRICT, STRICT + _SUSPECTS, _LARGE))


def suspects_queue(name: str) -> str:
    """Return the part for messages that may crash workers."""
    return name + _SUSPECTS


def is_suspects(name: str) -> bool:
    """Tell whether a queue is a suspects queue."""
    return name.endswith(_SUSPECTS)


def without_suspects(name: str) -> str:
    """Return the queue that has the dead jobs of a suspects queue. Other names stay as they are."""
    return name.removesuffix(STRICT + _SUSPECTS).removesuffix(_SUSPECTS)


def dead_queue(name: str) -> str:
    """Return the name by which the dead jobs of a queue are purged."""
    return f"{name}.dead"


def is_notice(name: str) -> bool:
    """Tell whether a task or a queue carries the notices of finished jobs. These are not users' jobs."""
    return name == "leveret.ended" or name.startswith("leveret.ended.")
