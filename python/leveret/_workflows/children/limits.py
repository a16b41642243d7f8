"""What the limits of a child's task need from its parent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._types.annotations import signature_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._options.limits import Limit
    from leveret._options.settings import OneSend
    from leveret._workflows.run import Run

__all__ = ["SharedLimit", "inherited_headers", "shared_limits"]


def _declared(run: Run, spec: Any) -> Any:
    """Return the `Spec` with a task's limits, which that of its `options` lacks."""
    task = (spec.app or run.spec.app).tasks.get(spec.name)
    return spec if task is None else task._spec  # noqa: SLF001 - `spec_of` would close a circle of imports


def inherited_headers(run: Run, spec: Any) -> dict[str, Any]:
    """Return a child's headers with those of its parent that its limits name. Empty if that adds none."""
    own, of_parent = spec.settings.headers, run.job.headers
    names = (limit.header for limit in _declared(run, spec).policy.limits)
    more = {name: of_parent[name] for name in names if name in of_parent and name not in own}
    return {**more, **own} if more else {}


class _Line(msgspec.Struct):
    """What the keys of limits are read from."""

    task: str
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    headers: dict[str, Any] = {}


class SharedLimit(NamedTuple):
    """A limit with `until="end"` of a child's task, of which its parent or an ancestor has a permit."""

    run: Run
    held_key: str
    holder: str
    spec: Any
    of_child: Limit

    def check(self, name: str, child: OneSend) -> None:
        """Raise ValueError if the child has the holder's key. Such holders could take all permits, and wait forever."""
        headers = (child.fields or {}).get("headers", self.spec.settings.headers)
        if _key(self.of_child, _declared(self.run, self.spec), child, headers) == self.held_key:
            why = (
                f'"{self.spec.name}" would need a permit of {self.of_child!r}, which {self.holder} keeps while it '
                "waits; give the child a task with another limit, or send it in a step"
            )
            raise self.run.refusal("start", name, why)


def shared_limits(run: Run, spec: Any) -> list[SharedLimit]:
    """Return the limits at which a child with this `Spec` may wait for its own parent, or for an ancestor."""
    lasting = [limit for limit in _declared(run, spec).policy.limits if limit.until]
    holders = [("its parent", run.spec, run.job), *_ancestors(run)] if lasting else []
    return [
        SharedLimit(run, _key(held, its_spec, job, job.headers), holder, spec, of_child)
        for holder, its_spec, job in holders
        for held in its_spec.policy.limits
        for of_child in lasting
        if held.until and _gates(of_child, spec) == _gates(held, its_spec)
    ]


def _ancestors(run: Run) -> Iterator[tuple[str, Any, _Line]]:
    """Yield a name, the `Spec` and the line of the job's parent and of those above it, until one has finished."""
    client = run.client
    message = client.look_up(run.id, starts=False).message
    while message and _core.is_group_reply(reply := message.get("reply", "")):
        groups = client.read_gates([_core.gate_of_reply(reply)])
        if not groups or not (message := (parent := client.look_up(groups[0].job, starts=False)).message):
            return
        line = msgspec.json.decode(parent.line, type=_Line)
        if (task := run.spec.app.tasks.get(line.task)) is not None:
            yield f'its ancestor "{line.task}"', task._spec, line  # noqa: SLF001 - as above


def _gates(limit: Limit, spec: Any) -> tuple[str | None, ...]:
    """Return what tells limits apart, as `task_limit::gates` does."""
    by = limit.key or limit.header
    return limit.name or spec.name, *("*" if each and limit.name else each for each in (by, limit.cost))


def _key(limit: Limit, spec: Any, job: Any, headers: Any) -> str:
    if limit.key is None:
        return str(headers.get(limit.header))
    bound = signature_of(spec.function).bind_partial(*job.args, **job.kwargs)
    bound.apply_defaults()
    return str(bound.arguments.get(limit.key))
