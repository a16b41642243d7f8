"""Finds the jobs with which a job may share values: those above it, and their children at any depth."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret._admin.jobs.learned import learned_by
from leveret._admin.jobs.steps import children_of, parent_of, steps_gate
from leveret._admin.jobs.stored import DeadJob, Job, for_people, job_of, read_messages
from leveret._jobs.steps_format import STEP, entries, read_step

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client

_MOST = 50
"""Jobs that are read above a job, and below each of these."""
_REMEMBERED = 4096


class _Member(NamedTuple):
    secrets: set[str]
    above: list[str]
    groups: list[str]


class _Senders(msgspec.Struct):
    """The header of `leveret.celery`."""

    parent_id: str = ""
    root_id: str = ""


def _stored(id_: str) -> str:
    return id_ if "/" in id_ else f"{id_}/1"


class Relatives:
    """Serves one request, because it remembers what it has read. On RabbitMQ it asks only the store."""

    def __init__(self, client: Callable[[], Client], secrets_of: Callable[[Job, list[Any]], set[str]]) -> None:
        """`secrets_of` gives the hidden values of a job and of its further values."""
        self._client, self._secrets_of = client, secrets_of
        self._member = lru_cache(_REMEMBERED)(self._read_member)
        self._below = lru_cache(_REMEMBERED)(self._read_below)
        self._parent = lru_cache(_REMEMBERED)(self._read_parent)

    def secrets(self, job: Job) -> set[str]:
        """Return the hidden values of a job's relatives."""
        if not self._client().abilities().keeps_records and not self._client().abilities().keeps_gates:
            return set()
        is_leaf = job.reply is not None and not job.has_steps and job.state != "running"
        line = self._above(job, job.reply or "") if is_leaf else [_stored(job.id)]
        found: set[str] = set()
        for id_ in line:
            found |= self._below(id_)
            line.extend([each for each in self._member(id_).above if each not in line and len(line) <= _MOST])
        return found

    def _above(self, job: Job, reply: str) -> list[str]:
        try:
            senders = msgspec.convert(job.headers["celery"], _Senders)
        except KeyError, TypeError, msgspec.ValidationError:
            senders = _Senders()
        return [*map(_stored, filter(None, {self._parent(reply), senders.parent_id, senders.root_id}))]

    def _read_parent(self, reply: str) -> str | None:
        return parent_of(self._client(), reply) if self._client().abilities().keeps_gates else None

    def _read_below(self, top: str) -> set[str]:
        """Return the hidden values of a job and its descendants. The groups of one job share the room."""
        ids, found = [top], set[str]()
        for id_ in ids:
            member = self._member(id_)
            found |= member.secrets
            for number, group in enumerate(member.groups):
                if (room := _MOST + 1 - len(ids)) > 0:
                    share = max(room // (len(member.groups) - number), 1)
                    ids.extend(_stored(child.id) for child in children_of(self._client(), group, share).children)
        return found

    def _read_member(self, id_: str) -> _Member:
        client = self._client()
        view = client.look_up(id_, lines=True)
        job = (
            DeadJob.read(view.dead_record).job() if view.dead_record else job_of(view.line, id_, view.queue, view.state)
        )
        reply = read_messages(client, [view.message])[0].reply if view.message else job.reply
        if reply is None and client.abilities().keeps_gates:
            reply = client.last_reply(id_.rpartition("/")[0])
        try:
            values: list[Any] = [msgspec.json.decode(for_people(view.result))]
        except msgspec.DecodeError, RecursionError, UnicodeError:  # it has none, or one of another program
            values = []
        groups: list[str] = []
        if (gate := steps_gate(client, id_)) is not None:
            steps = (value for key, value, _, _ in entries(client, gate.name, STEP) if key.startswith(STEP))
            groups = [group for each in steps if (group := read_step(each).group)]
            if learned := learned_by(client, id_, gate.name):
                values += [{name: value} for name, value in learned.values]
        return _Member(self._secrets_of(job, values), self._above(job, reply or ""), groups)
