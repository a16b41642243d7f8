"""What the limits of a child's task need from its parent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from leveret._types.annotations import signature_of

if TYPE_CHECKING:
    from leveret._options.limits import Limit
    from leveret._options.settings import OneSend
    from leveret._workflows.steps import Steps

__all__ = ["SharedLimit", "inherited_headers", "shared_limits"]


def _declared(steps: Steps, spec: Any) -> Any:
    """Return the `Spec` with a task's limits, which that of its `options` lacks."""
    task = (spec.app or steps.spec.app).tasks.get(spec.name)
    return spec if task is None else task._spec  # noqa: SLF001 - `spec_of` would close a circle of imports


def inherited_headers(steps: Steps, spec: Any) -> dict[str, Any]:
    """Return a child's headers with those of its parent that its limits name. Empty if that adds none."""
    own, of_parent = spec.settings.headers, steps.job.headers
    names = (limit.header for limit in _declared(steps, spec).policy.limits)
    more = {name: of_parent[name] for name in names if name in of_parent and name not in own}
    return {**more, **own} if more else {}


class SharedLimit(NamedTuple):
    """A limit with `until="end"` that both a job and the task of its child have."""

    steps: Steps
    of_parent: Limit
    spec: Any
    of_child: Limit

    def check(self, name: str, child: OneSend) -> None:
        """Raise ValueError if the child has its parent's key. Parents could take all permits, and wait forever."""
        steps, job = self.steps, self.steps.job
        headers = (child.fields or {}).get("headers", self.spec.settings.headers)
        key = _key(self.of_child, _declared(steps, self.spec), child, headers)
        if key == _key(self.of_parent, steps.spec, job, job.headers):
            why = (
                f'"{self.spec.name}" would need a permit of {self.of_child!r}, which its parent keeps while it waits; '
                "give the child a task with another limit, or send it in a step"
            )
            raise steps.refusal("start", name, why)


def shared_limits(steps: Steps, spec: Any) -> list[SharedLimit]:
    """Return the limits at which a child with this `Spec` may wait for its own parent."""
    return [
        SharedLimit(steps, of_parent, spec, of_child)
        for of_parent in steps.spec.policy.limits
        if of_parent.until
        for of_child in _declared(steps, spec).policy.limits
        if of_child.until and _gates(of_child, spec) == _gates(of_parent, steps.spec)
    ]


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
