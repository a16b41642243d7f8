"""What any program may do with a job that waits: tell it a value, and see how far its children are."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._base.drivers import callers_connection
from leveret._base.errors import NotFound
from leveret._base.job_ids import is_made, made_at
from leveret._jobs.answers import Answer
from leveret._jobs.states import FINAL
from leveret._jobs.step_values import codec_of
from leveret._jobs.steps_format import check_name, last_gates
from leveret._jobs.telling_transaction import TransactionTell

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret._jobs.outcomes import Outcomes


class _Since(msgspec.Struct):
    """The fields of a job's line that src/codec/id_since.hpp describes."""

    id_since: int = 0
    first_since: int | None = None


def tell(outcomes: Outcomes, message: int, line: int, name: str, value: object, transaction: object = None) -> bool:  # noqa: PLR0913, PLR0917 - a job's place is three
    """Do what `Job.tell` describes."""
    call = _Tell(outcomes, message, line, name)
    if transaction is None or outcomes.connection.is_redirected:
        return call.store(value)
    inside = TransactionTell(outcomes.connection.client(), transaction, call.cannot, may_await=False)
    answer = call.for_transaction(value)
    return answer is not None and inside.store(answer)


def tell_typed(  # noqa: PLR0913 - as above
    outcomes: Outcomes, message: int, line: int, name: str, value: object, *, discreet: bool = False
) -> bool:
    """Do the same with a value that a person has typed. Raises ValueError if the job waits for another type.

    `discreet` errors have neither the name nor the type, which may be made of the job's arguments.
    """
    return _Tell(outcomes, message, line, name, discreet=discreet).store(value, checks_type=True)


async def tell_async(  # noqa: PLR0913, PLR0917 - as above
    outcomes: Outcomes, message: int, line: int, name: str, value: object, transaction: object = None
) -> bool:
    """Do what `Job.tell_async` describes."""
    from leveret._base.step_threads import to_asking_thread

    call = _Tell(outcomes, message, line, name)
    if transaction is None or outcomes.connection.is_redirected:
        return await to_asking_thread(call.store, value)
    client = await to_asking_thread(outcomes.connection.client)
    inside = TransactionTell(client, await callers_connection(transaction) or transaction, call.cannot, may_await=True)
    answer = await to_asking_thread(call.for_transaction, value)
    return answer is not None and await inside.store_async(answer)


class _Tell:
    """What one call does on the app's own connection."""

    def __init__(self, outcomes: Outcomes, message: int, line: int, name: str, *, discreet: bool = False) -> None:
        self._outcomes, self._place, self._name = outcomes, (message, line), name
        self._job = outcomes.job_id(message, line)
        check_name(name, f"tell {outcomes.named(self._job)}")
        self._discreet = discreet
        self.cannot = f"cannot tell {outcomes.named(self._job)}" + ("" if discreet else f' "{name}"')

    def store(self, value: object, *, checks_type: bool = False) -> bool:
        """Store a value unless it cannot count, and return whether it counts."""
        data, client, job = self._written(value), self._outcomes.connection.client(), self._job
        if client.abilities().keeps_gates:  # otherwise `tell` raises the error with the remedy
            if not self._is_unfinished(client):
                return False
            if (since := _first_since(client, job)) is not None:
                answer = Answer(client, job, since, self._name, data)
                if checks_type:
                    answer.check_type(self.cannot, discreet=self._discreet)
                counts = _store(answer)
                # A test engine needs `tell` too: it runs an eager job, and gives the next job with this id a later
                # time while the clock stands still. The same value again changes nothing.
                if not (counts and self._outcomes.connection.is_redirected):
                    return counts
        client.tell(job, self._name, data)
        return True

    def for_transaction(self, value: object) -> Answer | None:
        """Return what a transaction may store. None if the job has finished."""
        data, client, job = self._written(value), self._outcomes.connection.client(), self._job
        if not self._is_unfinished(client):
            return None
        client.keep_gate(_core.told_gate(job), job, 0)
        since = _first_since(client, job)
        return Answer(client, job, now() if since is None else since, self._name, data)

    def _written(self, value: object) -> bytes:
        try:
            return codec_of(Any).write(value)[0]
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{self.cannot}: {error}") from None

    def _is_unfinished(self, client: Client) -> bool:
        """Return whether the job may run again, and let its values stay until then."""
        outcomes, job = self._outcomes, self._job
        outcomes.check_committed(*self._place)
        state = outcomes.state(*self._place)
        if state == "unknown" or (state == "pending" and _was_never_sent(client, job)):
            # A job with ignore_result leaves no outcome, and its gate is sealed when it returns.
            steps, _ = last_gates(client, job)
            if steps is None and outcomes.wanted:
                raise NotFound(
                    f"{self.cannot}: {client.where()} has no trace of the job; send it first, because a job takes only "
                    "what it is told after its send"
                )
            return steps is not None and not steps.sealed
        if state in {"scheduled", "parked"}:  # it may not run for years
            client.keep_gate(_core.told_gate(job), job, max(0, client.look_up(job, starts=False).due - now()))
        return state not in FINAL


def _store(answer: Answer) -> bool:
    while answer.counts is None:
        earlier = answer.client.keep_entry(answer.gate, answer.job, answer.key, answer.data)
        # The store's clock says whether it came in time.
        stored = answer.client.read_entries(answer.gate, [answer.key])[0] if answer.until else []
        answer.note(stored[0][3] if stored else 0, earlier)
    return answer.counts


def _first_since(client: Client, job: str) -> int | None:
    """Return what tells the job from earlier ones with its id. None if it cannot be seen, as in RabbitMQ."""
    if is_made(job):
        return 0
    view = client.look_up(job, starts=False)
    try:
        text = view.line
        if view.state == "dead":
            text = msgspec.json.decode(client.look_up(job, lines=True, starts=False).dead_record)["body"]
        line = msgspec.json.decode(text, type=_Since)
    except KeyError, msgspec.DecodeError:  # also without a line
        return None
    # The line may be that of a cancelled job with this id that still runs, or be shortened for a record.
    if line.id_since < made_at(view.sent_in) or (line.id_since == 0 and view.message is None):
        return None
    return line.id_since if line.first_since is None else line.first_since


def _was_never_sent(client: Client, job: str) -> bool:
    """Return whether no job has this chosen id. RabbitMQ cannot tell that, but its store can."""
    if is_made(job) or client.is_id_held(job.rpartition("/")[0]) is not False:
        return False
    return not client.look_up(job, starts=False).traced


def ended_children(outcomes: Outcomes, message: int, line: int) -> tuple[int, int]:
    """Return how many children of a job have ended, and how many it has started."""
    client, job = outcomes.connection.client(), outcomes.job_id(message, line)
    if not client.abilities().keeps_gates:
        return 0, 0
    steps, groups = last_gates(client, job)
    if steps is not None and steps.sealed and not is_made(job) and outcomes.look(message, line) is None:
        return 0, 0  # they belong to an earlier job with this id
    return sum(each.entries for each in groups), sum(each.children for each in groups)
