"""Finds out whether the last job of a schedule still waits or runs.

A job's result says that it has ended. But a result may be missing for good: it has expired, the store has lost it, or
there is no store and it went to another leader. Then the job is looked for. SQLite can tell where it is. On RabbitMQ
the workers report what they run, and the job may wait if no worker takes the jobs of its queue.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from leveret._admin.queues.listing import stats_of
from leveret._admin.queues.workers import reports
from leveret._base.job_ids import shown_id
from leveret._base.queue_names import main_queue
from leveret._jobs.states import FINISHED
from leveret.errors import NotFound
from leveret.schedules.outcomes import ends_of, places_of
from leveret.schedules.state import WITNESS, Known, Witness

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret.schedules.batches import Entry, Packet

UNDECIDED = ""
"""In place of a reason: it is not known yet whether the job has ended."""

_SECOND = 1000
_MINUTE = 60_000
_HOUR = 3_600_000
_DAY = 86_400_000
"""How long results are kept."""
_REPORTED_IN = 6_500
"""Milliseconds within which a job that has started is in the reports that this process has read."""
_OVER = {*FINISHED, "unknown"}
"""The states of a last job that does not hold up its schedule."""
_MOST_ASKS = 10
"""How many messages are looked up at the broker in a step."""
_MOST_NEEDED_ASKS = 200
"""The same for jobs whose schedules wait for the answer."""

_log = logging.getLogger("leveret.schedules")


class LastJobs:
    """What a process knows of the last jobs of its schedules."""

    def __init__(self) -> None:
        self.lost = 0
        """The jobs that were sent before that time may be lost, or their results."""
        self._began = 0
        self._came: set[str] = set()
        """The last jobs that have finished. Used only without a results store."""
        self._open: dict[str, int] = {}
        """How many jobs of each message have no result yet. Used only without a results store."""
        self._reported: set[str] = set()
        self._reported_at = 0
        self._stopped_at = 0
        """When a worker last stopped. It may have returned a job, which another one has not reported yet."""

    def begin(self, now: int) -> None:
        """Note when this process first leads."""
        self._began = self._began or now

    def sent(self, packets: list[Packet], client: Client) -> None:
        """Note the messages that were sent."""
        if client.abilities().keeps_results:  # results are looked up, not waited for
            client.forget_results([each.message for each in packets])
        else:
            wanted = [each for each in packets if not each.jobs[0].entry.definition.overlap]
            self._open |= {each.jobs[0].chosen or each.message: len(each.jobs) for each in wanted}

    def replaced(self, job: str) -> None:
        """Forget a job that is no longer the last one of its schedule."""
        self._came.discard(job)

    def unfinished(self, entries: list[Entry], known: Known, now: int, client: Client) -> dict[str, str]:
        """Return the schedules whose last job may wait or run, by name, each with a reason or `UNDECIDED`."""
        by_hand = dict.fromkeys(
            self._run_by_hand(entries, known, now, client), "running: the job of leveret schedules run"
        )
        jobs = [entry for entry in entries if entry.runs]
        if not jobs:
            return by_hand
        can = client.abilities()
        ended, lost = (
            self._stored_ends(jobs, known, now, client) if can.keeps_results else (self.heard(jobs, client), 0)
        )
        waiting: list[Entry] = []
        doubtful: list[Entry] = []
        for entry in jobs:
            if entry.state.job not in ended:
                gone = max(lost, self.lost, known.purged.get(entry.definition.queue, 0), now - _DAY)
                comes = entry.state.sent_at >= gone and (can.keeps_results or entry.asked > 0)
                (waiting if comes else doubtful).append(entry)
        found = dict.fromkeys((entry.definition.name for entry in waiting), "running")
        if can.shows_waiting_jobs and can.keeps_results:
            waiting.sort(key=lambda entry: max(entry.state.sent_at, entry.asked))  # so that each gets its turn
            for entry, place in _places(waiting, _MOST_ASKS, client):
                entry.asked = now if place else entry.asked
                if place in _OVER:  # deleted, or lost in a restore
                    del found[entry.definition.name]
            places = _places(doubtful, _MOST_NEEDED_ASKS, client)
            for entry, place in places:
                if place not in _OVER and place != "pending":
                    found[entry.definition.name] = "running" if place else UNDECIDED
            doubtful = [entry for entry, place in places if place == "pending"]
        return by_hand | found | self._by_reports(doubtful, now, client)

    def heard(self, entries: list[Entry], client: Client) -> set[str]:
        """Return the finished jobs if there is no store. Each result then comes to this process exactly once."""
        for job in ends_of(client, [entry.state.job for entry in entries]).keys() - self._came:
            self._came.add(job)
            message = job.rpartition("/")[0]
            self._open[message] = self._open.get(message, 1) - 1
            if self._open[message] == 0:
                del self._open[message]
                client.forget_results([message])
        return self._came

    def _by_reports(self, entries: list[Entry], now: int, client: Client) -> dict[str, str]:
        """Return what `unfinished` does, for jobs that the broker cannot find."""
        stuck = {queue for queue in {entry.definition.queue for entry in entries} if _is_stuck(queue, client)}
        found: dict[str, str] = {}
        for entry in entries:
            if self._is_reported(entry.state.job, now, client):
                entry.doubted = now
                found[entry.definition.name] = "running"
                continue
            if entry.definition.queue in stuck:
                entry.doubted = now
            if abs(now - max(entry.state.sent_at, entry.doubted, self._stopped_at)) < _REPORTED_IN:
                found[entry.definition.name] = UNDECIDED
        return found

    def _is_reported(self, job: str, now: int, client: Client) -> bool:
        if not 0 <= now - self._reported_at < _SECOND:
            workers = reports(client)
            self._reported = {shown_id(each.id) for worker in workers if not worker.stopped for each in worker.running}
            stopped = max((each.reported for each in workers if each.stopped), default=0)
            self._stopped_at = stopped if stopped < now + _REPORTED_IN else 0  # unless its clock is wrong
            self._reported_at = now
        return shown_id(job) in self._reported

    def _stored_ends(self, entries: list[Entry], known: Known, now: int, client: Client) -> tuple[set[str], int]:
        """Return the jobs whose results are in the store, and the time before which it may have lost results."""
        # Without a witness the store is new, and the results of earlier jobs went elsewhere.
        witness = known.witness.get("") or Witness(lost=self._began)
        found = set(ends_of(client, [*(entry.state.job for entry in entries), witness.job]))
        if client.abilities().shows_waiting_jobs:
            return found, 0
        if witness.job not in found and now - witness.sent < _DAY - _HOUR:
            _log.warning("the store has lost results, or is another one: schedules do not wait for these results")
            witness = Witness(lost=now)
        ended = [(entry.state.last, entry.state.job) for entry in entries if entry.state.job in found]
        sent, job = max(ended, default=(0, ""))
        if sent > witness.sent + _HOUR:
            witness = Witness(job, sent, witness.lost)
        if witness is not known.witness.get(""):
            client.set_facts([(WITNESS, msgspec.json.encode(witness))])
            known.witness[""] = witness
        return found, witness.lost

    def _run_by_hand(self, entries: list[Entry], known: Known, now: int, client: Client) -> set[str]:
        """Return the schedules whose job from `leveret schedules run` waits or runs, if the broker can tell."""
        runs = known.runs
        definitions = [entry.definition for entry in entries if entry.definition.name in runs]
        if not definitions:
            return set()
        jobs = {runs[each.name].job: each for each in definitions}
        keeps = client.abilities().keeps_results
        ended = ends_of(client, jobs) if keeps else {}
        names: set[str] = set()
        asking: list[str] = []
        for job, each in jobs.items():
            if job in ended:
                continue
            if keeps and runs[each.name].done > max(now - _DAY, self.lost, known.purged.get(each.queue, 0)):
                asking.append(job)
            elif self._is_reported(job, now, client):
                names.add(each.name)
        places = places_of(client, asking, _MOST_ASKS)
        names |= {jobs[job].name for job in asking if places.get(job) not in _OVER}
        for each in definitions:
            if each.name not in names and (keeps or now - runs[each.name].done > _MINUTE):
                del runs[each.name]  # it need not be asked for again
        return names


def _places(entries: list[Entry], most: int, client: Client) -> list[tuple[Entry, str]]:
    """Return where the last jobs are, as `places_of`; an empty text for those that were not looked up."""
    places = places_of(client, [entry.state.job for entry in entries], most)
    queues: dict[str, str] = {}
    for entry in entries:
        job, message = entry.state.job, entry.state.job.rpartition("/")[0]
        if places.get(job) == "queued":
            queue = queues[message] = queues.get(message) or client.look_up(job, starts=False).queue
            # A schedule that was moved away from a queue without workers must not wait for it forever.
            if queue and main_queue(queue) != main_queue(entry.definition.queue) and _is_stuck(queue, client):
                places[job] = "unknown"
    return [(entry, places.get(entry.state.job, "")) for entry in entries]


def _is_stuck(queue: str, client: Client) -> bool:
    """Tell whether jobs wait in a queue that no worker reads, or that is paused."""
    with suppress(NotFound):
        return any(stats.ready and stats.consumers == 0 for stats in stats_of(client, queue))
    return False
