"""The states of `update_state`. They travel as a job's progress, in a member of their own."""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from leveret._base.job_ids import split_id
from leveret._tasks.publishing import connection_of
from leveret.celery._failures import End, end_of_value, marker

if TYPE_CHECKING:
    import leveret

_LARGEST_STATE = 1 << 20
_TOLD = "leveret.celery "
"""The start of a progress text with which a job says that it has started or is retried, if it has no record."""

_log = logging.getLogger("leveret.celery")


def _body(text: str, **more: Any) -> str:
    """Return a progress. With `keep` at its start, the store of RabbitMQ has it for all programs."""
    return json.dumps({"keep": True, "progress": None, "text": text, **more})


def say_without_record(job: Any, end: End) -> None:
    """Say that a job has started or is retried."""
    job._probe.set_progress(_body(_TOLD + json.dumps(marker(end))))  # noqa: SLF001 - `set_progress` has no `keep`


@dataclass(slots=True)
class Report:
    """Says the state of a job while an attempt runs."""

    job: leveret.CurrentJob
    last: End | None = None

    def say(self, end: End) -> None:
        """Report a state. A `meta` that cannot be stored is left out, because the job's work matters more."""
        try:
            body = self._told(end)
        except (TypeError, ValueError) as error:
            _log.warning("cannot store the meta of job %s, so it has only its state: %s", self.job.id, error)
            body = self._told(end := End(end.state))
        self.last = end
        self.job._probe.set_progress(body)  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - a text would be cut

    def _told(self, end: End) -> str:
        told = {"end": marker(end), "retries": self.job.retry_count}
        body = _body(end.state, celery=told)
        if len(body) > _LARGEST_STATE:
            raise ValueError(f"it has {len(body):,} bytes as JSON; keep it below {_LARGEST_STATE:,}")
        return body


reports: dict[str, Report] = {}
"""Of the attempts that run in this process, by the ids of their requests. Any thread of a task may look here."""


def read(app: Any, job: str, retries: int | None) -> End | None:
    """Return the state that a job has reported. With `retries`, only one of that attempt."""
    client, job = connection_of(app.leveret).client(), "{}/{}".format(*split_id(job))
    text, can = client.progress(job), client.abilities()
    if not text and can.keeps_results and not can.keeps_progress:
        text = "".join(body for _, _, body in client.known("progress", job))
    body = json.loads(text or "{}")
    if "celery" in body:
        return end_of_value(body["celery"]["end"]) if retries in {None, body["celery"]["retries"]} else None
    if retries is None and body.get("text", "").startswith(_TOLD):
        return end_of_value(json.loads(body["text"].removeprefix(_TOLD)))
    return None
