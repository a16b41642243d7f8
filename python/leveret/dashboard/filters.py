"""Parses the job filter in a page's address or in the body of an action."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from leveret._admin.jobs.job_filter import cause_of_job
from leveret._admin.jobs.search import Filter
from leveret._base.durations import seconds_of
from leveret._base.job_ids import with_slash
from leveret._jobs.states import FINAL
from leveret.dashboard.redaction import HIDDEN

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from leveret._admin.jobs.stored import Job
    from leveret.dashboard.redaction import Hiding, Related

STATES = {"queued": "queued", "delayed": "scheduled"} | {each: each for each in ("parked", "running", "dead", *FINAL)}
"""The states on the page, and what they are called elsewhere."""
ON_PAGE = {name: state for state, name in STATES.items()}
_FIELDS = ("state", "queue", "task", "reason", "error", "newer", "older", "id", "contains", "cause", "version", "waits")


def time_of(text: str, now: int) -> int:
    """Return the time that lies a duration (90s, 15m, 2h, 3d, 1w) before now, in milliseconds since 1970.

    Raises:
        ValueError: If it is not a duration.
    """
    seconds = seconds_of(text)
    if seconds is None or not text.strip()[-1].isalpha():  # a form does not say that a number alone means seconds
        raise ValueError(f"invalid duration {text!r}: use 90s, 15m, 2h or 3d")
    return now - round(min(seconds * 1000, now))


def filter_of(given: Mapping[str, Any], now: int, hiding: Hiding, ids: Sequence[str] = ()) -> Filter:
    """Return the filter of a request. Empty fields do not count.

    Args:
        given: Its fields.
        now: The time from which durations are counted, in milliseconds since 1970.
        hiding: The filter matches no value that it hides.
        ids: The jobs that were chosen, if not all.

    Raises:
        ValueError: For an unknown field or an invalid value.
    """
    fields: dict[str, str] = {}
    for name, value in given.items():
        if name not in _FIELDS or not isinstance(value, (str, type(None))):
            raise ValueError(f"cannot filter by {name}={value!r}: there are {', '.join(_FIELDS)}, each a text")
        if value:
            fields[name] = value
    states = fields.get("state", "").split(",") if "state" in fields else []
    for state in states:
        if state not in STATES and state not in STATES.values():
            raise ValueError(f"there are no jobs that are {state!r}; a job is {', '.join(STATES.values())}")
    if hiding and ":" in fields.get("waits", ""):
        raise ValueError("cannot filter by the name of a wait: it may contain a hidden value; leave out the name")
    chosen = [*ids, *([fields["id"]] if "id" in fields else [])]
    meant = Filter(
        queues=[fields["queue"]] if "queue" in fields else [],
        states=[STATES.get(state, state) for state in states],
        tasks=[fields["task"]] if "task" in fields else [],
        reasons=[fields["reason"]] if "reason" in fields else [],
        error=fields.get("error", ""),
        ids=[with_slash(each) for each in chosen],
        newer=time_of(fields["newer"], now) if "newer" in fields else None,
        older=time_of(fields["older"], now) if "older" in fields else None,
        contains=fields.get("contains", ""),
        cause=fields.get("cause", ""),
        known=hiding.app.tasks,
        is_picked=bool(ids),
        version=_version(fields["version"]) if "version" in fields else None,
    ).waiting_for(fields.get("waits"))
    return meant._replace(hide=partial(_as_shown, meant, hiding, hiding.related(), set())) if hiding else meant


def _as_shown(meant: Filter, hiding: Hiding, related: Related, harmless: set[str], job: Job) -> Job:
    """Return a job without hidden values.

    Reading its relatives is slow. That happens only if it has the text of the filter, or a cause that is not yet among
    the `harmless` ones, which other jobs show.
    """
    shown = hiding.job(job)
    if meant.contains or meant.error:
        may_fit = HIDDEN in meant.error or meant._replace(cause="").fits(shown)
        return hiding.job(job, related) if may_fit else shown
    if (cause := cause_of_job(shown)) not in harmless and cause_of_job(shown := hiding.job(job, related)) == cause:
        harmless.add(cause)
    return shown


def _version(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text) > 0):
        raise ValueError(f"cannot filter by the version {text!r}: use a whole number from 1")
    return int(text)
