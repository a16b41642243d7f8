"""Leveret's equivalents of Celery's settings and methods, for error messages about unknown names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._base.config import nearest

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

_INSTEAD = {
    "acks_late": "leave it out, since all jobs are acknowledged late; for jobs that must not run twice, use "
    "max_crashes=1",
    "autoretry_for": "use retry_on",
    "base": "use middleware, or batch_task instead of Batches",
    "bind": "leave it out, and call leveret.current_job() in the function",
    "countdown": "use options(delay=...)",
    "default_retry_delay": "use backoff",
    "dont_autoretry_for": "use reject_on",
    "eta": "use options(at=...)",
    "flush_every": "use batch_task(size=...)",
    "flush_interval": "use batch_task(size=..., wait=...)",
    "link": "write a task that runs both jobs with leveret.current_job().call(...)",
    "link_error": "write a task that looks at leveret.current_job().start(...).ends(), or use Middleware.ended",
    "rate_limit": "use limit=leveret.at_most(100, per=60), which holds over all workers together",
    "reject_on_worker_lost": "leave it out, since such jobs run again; to prevent that, use max_crashes=1",
    "retry_backoff": "use backoff",
    "retry_backoff_max": "use backoff=(first, longest)",
    "retry_jitter": "leave it out, since delays are always random",
    "retry_kwargs": "use max_retries and backoff",
    "routing_key": "use queue",
    "serializer": "leave it out, since arguments travel as JSON and keep their types",
    "soft_time_limit": "use soft_limit",
    "task_id": "use options(id=...)",
    "throws": "use reject_on",
    "time_limit": "use hard_limit",
    "track_started": "leave it out, since job.state() says whether a job runs",
}


_METHODS = {
    "apply": "call the task like a function, or test with leveret.testing.Engine(app, eager=True)",
    "apply_async": "write {0}.options(delay=..., queue=...).send(...)",
    "chunks": "write {0}.send_many(...)",
    "delay": "write {0}.send(...)",
    "delay_on_commit": "write {0}.send_on_commit(...)",
    "map": "write {0}.send_many(...)",
    "request": "write leveret.current_job()",
    "retry": "write raise leveret.RetryAfter(seconds)",
    "s": "write {0}.args(...); for a chain or a chord, give that to call or start of leveret.current_job()",
    "update_state": "write leveret.current_job().set_progress(...)",
}
_METHODS.update({"si": _METHODS["s"], "signature": _METHODS["s"], "subtask": _METHODS["s"]})


def method_instead_of(name: str, task: str) -> str:
    """Return what to write instead of an attribute of Celery's tasks, after a semicolon. Empty for other names."""
    remedy = _METHODS.get(name)
    return "" if remedy is None else f"; {remedy.format(task)}"


def instead_of(unknown: Iterable[str], known: Collection[str]) -> str:
    """Return what to write instead of unknown settings."""
    remedies = {name: _INSTEAD.get(name) or nearest(name, known).removeprefix("; ") for name in sorted(unknown)}
    if len(remedies) == 1:
        return "".join(remedies.values())
    return "; ".join(f"{name}: {remedy}" for name, remedy in remedies.items())
