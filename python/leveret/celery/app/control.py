"""`app.control`: revoke and purge jobs, and ask which workers run. Answers come from the workers' reports."""

from __future__ import annotations

import warnings
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from leveret.celery._refusals import Refusing, refusal
from leveret.celery._routes import purged_queues

if TYPE_CHECKING:
    from collections.abc import Callable

    import leveret

__all__ = ["Control", "Inspect", "check_revocation"]

_SIGNALS = {"9", "15", "KILL", "TERM"}
_OF_REPLIES = {"callback", "connection", "limit", "reply", "timeout", "wait"}


def _several(given: Any) -> list[Any]:
    return list(given) if type(given) in {list, set, tuple} else [given]


def check_revocation(signal: Any, options: dict[str, Any]) -> None:
    """Raise Unsupported for the options of `revoke`."""
    if signal is not None and str(getattr(signal, "name", signal)).upper().removeprefix("SIG") not in _SIGNALS:
        raise refusal(f"revoke(signal={signal!r})", remedy="let the task check leveret.current_job().cancelled")
    for name, value in options.items():
        if value is not None and name not in _OF_REPLIES:
            raise refusal(f"revoke({name}=…)", remedy="a revocation holds for all workers; leave the option out")


class Inspect(Refusing):
    """What workers have reported in the last seconds, by their names. Each method returns None if none runs."""

    def __init__(self, destination: Any = None, timeout: Any = None, app: Any = None, **options: Any) -> None:  # noqa: ARG002 - nothing waits
        self.app = app
        self.destination = destination
        self._pattern = options.get("pattern") or "*"

    def _each(self, answer: Callable[[leveret.WorkerInfo], Any]) -> dict[str, Any] | None:
        found: dict[str, Any] = {}
        for worker in self.app.leveret.workers():
            node = worker.name.rpartition(":")[0]
            if fnmatchcase(node, self._pattern) and (not self.destination or node in _several(self.destination)):
                found[worker.name if node in found else node] = answer(worker)
        return found or None

    def ping(self, destination: Any = None) -> dict[str, Any] | None:
        """Return `{"ok": "pong"}` for each worker."""
        self.destination = destination or self.destination
        return self._each(lambda _: {"ok": "pong"})

    def active(self, safe: object = None) -> dict[str, Any] | None:
        """Return the running jobs of each worker. Arguments and queue are there if the broker has them."""

        def one(job: leveret.RunningJob, node: str) -> dict[str, Any]:
            found: dict[str, Any] = {"id": job.id, "name": job.task, "type": job.task, "hostname": node}
            info = self.app.leveret.find_job(job.id)
            found |= {"time_start": job.since.timestamp(), "delivery_info": {"routing_key": info and info.queue}}
            if info is not None and info.headers and not safe:  # each job with a record has a header
                found |= {"args": list(info.args), "kwargs": info.kwargs}
            if info is not None and "celery" in info.headers:
                found["id"] = info.headers["celery"].get("id", job.id)
            return found

        return self._each(
            lambda worker: [
                one(job, worker.name.rpartition(":")[0])
                for job in worker.running
                if not job.task.startswith("leveret.")
            ]
        )

    def active_queues(self) -> dict[str, Any] | None:
        """Return the queues of each worker, each as a dict with its `name`."""
        return self._each(lambda each: [{"name": name} for name in each.queues if not name.startswith("leveret.")])

    def stats(self) -> dict[str, Any] | None:
        """Return each worker's `pid`, `uptime` and `pool`, and its counts of outcomes."""
        return self._each(
            lambda worker: {
                "pid": worker.pid,
                "uptime": round((datetime.now(UTC) - worker.started).total_seconds()),
                "pool": {"max-concurrency": worker.threads},
                **{name: getattr(worker, name) for name in ("cancelled", "dead", "retried", "succeeded")},
            }
        )


class Control(Refusing):
    """Commands for the workers of an app."""

    def __init__(self, app: Any = None) -> None:
        self.app = app

    def inspect(self, destination: Any = None, timeout: Any = None, **options: Any) -> Inspect:
        """Return what answers for all workers, or for those that are named."""
        return Inspect(destination, timeout, **{"app": self.app, **options})

    def ping(self, destination: Any = None, timeout: Any = None, **_options: Any) -> list[dict[str, Any]]:
        """Return `{name: {"ok": "pong"}}` for each worker."""
        return [{node: answer} for node, answer in (self.inspect(destination, timeout).ping() or {}).items()]

    def purge(self, connection: object = None) -> int:  # noqa: ARG002 - the app has one connection
        """Delete the jobs that wait in `task_queues`, or else in the default queue. Return how many."""
        count, stays = self.app.broker.purge(purged_queues(self.app.conf))
        if stays:
            warnings.warn(stays, RuntimeWarning, stacklevel=2)
        return int(count)

    discard_all = purge

    def revoke(self, task_id: Any, *, terminate: bool = False, signal: Any = None, **options: Any) -> None:
        """Keep one job or several from starting. With `terminate`, also end them if they run in a prefork pool."""
        check_revocation(signal, options)
        if not self.app.conf.task_always_eager:
            for each in _several(task_id):
                self.app.broker.cancel(str(each), terminate=terminate)

    def terminate(self, task_id: Any, **options: Any) -> None:
        """Do what `revoke` does with `terminate`."""
        self.revoke(task_id, terminate=True, **options)
