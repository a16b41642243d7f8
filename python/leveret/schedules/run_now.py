"""Sends the job of a schedule immediately, on request.

Any program can do that, unless the application's middleware sees each job before it is sent: this needs the
application's code. A program without the code asks by a fact, and the worker that keeps the application's schedules
sends the job and answers.
"""

from __future__ import annotations

import select
import time
from typing import TYPE_CHECKING

import msgspec

from leveret._base.clock import monotonic, now
from leveret._base.tick_ids import message_id
from leveret.errors import Error, NotFound
from leveret.schedules.state import ASKS, RUNS, Ask, State

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from leveret._core import Client
    from leveret._tasks.schedule import Definition

_HOUR = 3_600_000
_PATIENCE = 10.0
"""Seconds to wait for an answer: long enough for another worker to take over."""
_LOOKS_EVERY = 0.05
_OLD = 60_000
"""Milliseconds after which a request is abandoned: the program that made it has died."""


def send_now(client: Client, definition: Definition, tick: int, message: str, seen: tuple[str, str]) -> str:
    """Send a schedule's job in a message of that id, and return the job's id.

    Args:
        client: The connection.
        definition: The schedule.
        tick: The time that the job sees as its tick.
        message: The message's id. If it was sent before, it is not sent again, where the broker has keys.
        seen: The job as middleware wants it sent, and the id that it chose; empty for the defaults.

    Raises:
        leveret.Error: As `send`.
    """
    from leveret import _core

    line, chosen = seen
    answers = _core.SentQueue()
    claim = (f"0::schedule {message}", 0, _HOUR) if client.abilities().keeps_results and not chosen else None
    client.send_line_soon(definition.body(now(), line), definition.envelope(message, claim, chosen), answers, ticket=0)
    answered = select.poll()
    answered.register(answers, select.POLLIN)
    answered.poll()
    (answer,) = answers.take()
    if answer.error is not None:
        raise answer.error
    job = f"{answer.message}/1"
    client.set_facts([(RUNS + definition.name, msgspec.json.encode(State("", 0, done=now(), last=tick, job=job)))])
    return job


def ask(client: Client, definition: Definition, tick: int) -> str:
    """Have a worker of the application send a schedule's job, and return the job's id.

    Raises:
        NotFound: If no such worker is there.
        leveret.Error: If it could not send the job.
    """
    name = ASKS + message_id(definition.name, tick, fresh=True)
    found = Ask(definition.name, tick, now())
    client.set_facts([(name, msgspec.json.encode(found))])
    until = monotonic() + _PATIENCE
    revision = 0
    try:
        while not found.job and not found.error and monotonic() < until:
            time.sleep(_LOOKS_EVERY)
            revision, _, facts = client.facts(revision)
            for changed, value, _ in facts:
                if changed == name and value is not None:
                    found = msgspec.json.decode(value, type=Ask)
    finally:
        client.set_facts([(name, None)])
    if found.error:
        raise Error(f'cannot run the schedule "{definition.name}": {found.error}')
    if not found.job:
        raise NotFound(
            f'cannot run the schedule "{definition.name}": the middleware of "{definition.application}" must see its '
            f"job first, and no worker of that application has answered for {_PATIENCE:.0f} s; start one"
        )
    return found.job


def answer(
    client: Client,
    asks: dict[str, Ask],
    schedules: Mapping[str, Definition],
    line_of: Callable[[Definition, int], tuple[str, str]],
) -> None:
    """Send the jobs that other programs have asked for, of these schedules."""
    for message, wanted in list(asks.items()):
        if now() - wanted.since > _OLD:
            client.set_facts([(ASKS + message, None)])
            del asks[message]
            continue
        if wanted.job or wanted.error or wanted.name not in schedules:
            continue
        definition = schedules[wanted.name]
        try:
            wanted.job = send_now(client, definition, wanted.tick, message, line_of(definition, wanted.tick))
        except Exception as error:  # noqa: BLE001 - whatever the application's middleware raises
            wanted.error = str(error) or type(error).__name__
        client.set_facts([(ASKS + message, msgspec.json.encode(wanted))])
