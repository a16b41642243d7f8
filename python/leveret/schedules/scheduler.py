"""The scheduler: sends the jobs of schedules that are due. It has no thread and no clock of its own.

The leader calls `step` with the current time, and `step` returns when to call it next. State that must outlive a
leader is stored in the broker's facts (known.py).

A tick is recorded after its job was sent. If the leader dies in between, the next one sends the job again, and the
broker finds the first by its key (packets.py). A job that holds its task's own key instead is noted before it is sent,
and looked for. A broker without keys gets the same id again, and may run the last job twice.
"""

from __future__ import annotations

import heapq
import logging
import select
from secrets import token_hex
from typing import TYPE_CHECKING

import msgspec

from leveret._base.tick_ids import message_id, shift_of
from leveret._tasks.schedule import encode
from leveret.errors import BrokerUnavailable, PublishUnknown
from leveret.schedules.batches import Entry, Packet, Sending, by_name, pack
from leveret.schedules.outcomes import ends_of, places_of
from leveret.schedules.run_now import answer
from leveret.schedules.state import (
    ALIVE,
    BURSTS,
    FORGOTTEN,
    GROUPS,
    SEED,
    STATES,
    TICKS,
    WITNESS,
    Bursts,
    Known,
    State,
    States,
    Witness,
)
from leveret.schedules.unknown_zones import NEVER, Unknown, known_or_not

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from leveret._core import Client
    from leveret._tasks.cron import When
    from leveret._tasks.schedule import Definition, Group
    from leveret.schedules.state import Burst

__all__ = ["Scheduler"]

_SECOND = 1000
_MINUTE = 60_000
_HOUR = 3_600_000
_DAY = 86_400_000
_ALIVE = 3 * _MINUTE
"""Milliseconds for which a worker counts as alive after it last declared its schedules."""
_TAKEOVER = 10_000
"""Milliseconds that a tick may be late without counting as missed, so that another worker can take over."""
_MOST_ASKS = 10
"""How many messages are looked up at the broker in a step, since each takes several requests."""
_AT_ONCE = 2_000
"""Messages that are on their way to the broker at a time."""
_TOGETHER = 10_000
"""The most states in one fact. The broker's limit allows four times as many."""
_MANY = 200
"""If more states than this have changed, all states are recorded together."""
_MOST_NAMES = 3

_log = logging.getLogger("leveret.schedules")


class Scheduler:
    """Sends what is due while its process leads. Make another one each time that the process begins to lead."""

    def __init__(
        self,
        seed: str | None = None,
        of: frozenset[str] | None = None,
        line_of: Callable[[Definition, int], tuple[str, str]] | None = None,
        leads: Callable[[], bool] = lambda: True,
        earlier: Scheduler | None = None,
    ) -> None:
        """Create a scheduler that has not read any facts yet.

        Args:
            seed: Moves the times of `every`. By default the broker's own.
            of: The applications whose schedules it keeps (`Definition.application`). By default all.
            line_of: Gives the job of an application for a tick as its middleware wants it sent, and the id that it
                chose, if any.
            leads: Tells whether it is certain that no other worker keeps them.
            earlier: This process's previous scheduler. Without a results store, only it knows which jobs still run.
        """
        self._seed = seed
        self._of = of
        self._line_of = line_of
        self._leads = leads
        self._forgets_at = 0
        self._known = Known()
        self._revision = 0
        self._began = 0
        """When it read the facts first."""
        self._now = 0
        self.entries: dict[str, Entry] = {}
        self._heap: list[tuple[int, str]] = []
        self._unsaved: set[str] = set()
        self._together: set[str] = set()
        """The facts that have the states of many schedules."""
        self._bursts: dict[str, Burst] = {}
        """The messages that are being sent, or were as the last leader died, by the names of their schedules."""
        self._earlier: dict[str, Entry] = {}
        self.came: set[str] = set()
        """The schedules' last jobs that have finished. Used only without a results store."""
        self.open: dict[str, int] = {}
        """How many jobs of each message have no result yet. Used only without a results store."""
        if earlier is not None:
            self._earlier, self.came, self.open = earlier.entries, earlier.came, earlier.open

    def __len__(self) -> int:
        """Return how many schedules are active."""
        return len(self.entries)

    def step(self, now: int, client: Client) -> int | None:
        """Send what is due at a time, in milliseconds since 1970.

        Returns:
            When the next schedule is due; None if there is none.

        Raises:
            leveret.Error: If the broker could not be asked. Nothing is lost: call it again.
        """
        self._read(now, client)
        if now < self._now - _SECOND:
            self._clock_was_set_back(now)
        self._now = now
        self._forget(now, client)
        if self._known.asks and self._line_of is not None:
            ours = {name: entry.definition for name, entry in self.entries.items() if entry.definition.application}
            answer(client, self._known.asks, ours, self._line_of)
        due: list[Entry] = []
        while self._heap and self._heap[0][0] <= now:
            at, name = heapq.heappop(self._heap)
            entry = self.entries.get(name)
            if entry is not None and entry.due == at:
                entry.due = now + _SECOND  # it is due again unless this step handles it
                due.append(entry)
        done = True
        try:
            if due:
                done = self._run(due, now, client)
        finally:
            for entry in due:
                heapq.heappush(self._heap, (entry.due, entry.definition.name))
        if done:
            self._save(client)
            self._bursts.clear()
        return self._heap[0][0] if self._heap else None

    # What is known

    def _read(self, now: int, client: Client) -> None:
        """Apply the changes in the facts."""
        first = self._revision == 0
        self._began = self._began or now
        self._revision, everything, facts = client.facts(self._revision)
        if everything:
            states = self._known.states
            self._known = Known()
            self._known.states = states
        # Only the leader writes states.
        defined = self._known.take(facts, but=() if first else (TICKS, STATES, BURSTS))
        if first:
            found = {name: each for name, each in self._known.bursts.items() if self._of is None or name in self._of}
            self._bursts = by_name(each.bursts for each in found.values())
            self._together = {name for name, value, _ in facts if name.startswith(STATES) and value is not None}
        self._seed = self._seed if self._seed is not None else self._known.seeds.get("")
        if self._seed is None:
            self._seed = token_hex(8)
            client.set_facts([(SEED, self._seed.encode())])
        if defined or everything:
            in_force = self._known.in_force()
            wanted = {
                name: found for name, found in in_force.items() if self._of is None or found[0].application in self._of
            }
            if not first and wanted.keys() - self.entries.keys():  # another worker may have kept them
                fresh = Known()
                fresh.take(client.facts(0)[2])
                self._known.states = fresh.states
            self._unsaved |= self.entries.keys() - in_force.keys()
            self._define(wanted, now)
            self._earlier = {}

    def _define(self, wanted: dict[str, tuple[Definition, Group]], now: int) -> None:
        """Make exactly these schedules active."""
        for name in self.entries.keys() - wanted.keys():
            del self.entries[name]
        for name, (definition, group) in wanted.items():
            entry = self.entries.get(name)
            if entry is None:
                known = self._known.states.pop(name, None)
                when = known_or_not(definition.when, now)
                state = self._state(known, definition, when, group, now)
                entry = self.entries[name] = Entry(definition, when, shift_of(self._seed, name), state)
                earlier = self._earlier.get(name)
                if earlier is not None and earlier.state.job == state.job:  # no other worker has sent one since
                    entry.asked = earlier.asked
            elif entry.definition != definition:
                known = entry.state
                entry.definition, entry.when = definition, known_or_not(definition.when, now)
                entry.state = self._state(known, definition, entry.when, group, now)
            else:
                continue
            if entry.state is not known:
                self._unsaved.add(name)
            entry.due = entry.state.next
            heapq.heappush(self._heap, (entry.due, name))

    def _forget(self, now: int, client: Client) -> None:
        """Remove schedules declared in code when no worker has declared them for ten minutes.

        This happens only while workers of that application run. Time before this process became leader does not count.
        """
        if self._forgets_at == 0 or now < self._forgets_at - FORGOTTEN:
            self._forgets_at = now + FORGOTTEN
        if now < self._forgets_at:
            return
        self._forgets_at = now + _MINUTE
        groups, alive = self._known.groups, self._known.alive
        live = {group.application for name, group in groups.items() if now - alive.get(name, 0) < _ALIVE}
        gone = [
            name
            for name, group in groups.items()
            if group.source == "code" and group.application in live and now - alive.get(name, 0) > FORGOTTEN
        ]
        left = {group.application for name, group in groups.items() if group.schedules and name not in gone}
        gone += [name for name, group in groups.items() if not group.schedules and group.application not in left]
        if gone:
            client.set_facts([(kind + name, None) for name in gone for kind in (GROUPS, ALIVE)])

    def _state(self, state: State | None, definition: Definition, when: When, group: Group, now: int) -> State:
        """Return the state to go on from: the stored one, unless the schedule is new or is due at other times."""
        shift = shift_of(self._seed, definition.name)
        text = str(definition.when)
        if isinstance(when, Unknown):
            return _unknown(state or State(text, 0), definition, when.text, now)
        if state is not None and state.next == NEVER:  # the last leader could not compute the next time
            return msgspec.structs.replace(state, when=text, next=when.following(now, shift), open=0)
        if state is None:
            return State(text, when.following(min(group.seen, now), shift))
        if state.when != text:
            since = group.seen if now - _MINUTE < group.seen <= now else now
            return msgspec.structs.replace(state, when=text, next=when.following(since, shift))
        if state.done > now + _HOUR or state.next > when.following(max(now, state.done), shift) + _DAY:
            _log.warning(
                'the schedule "%s" was last due in the future: a clock was wrong; it goes on from now', definition.name
            )
            return msgspec.structs.replace(state, done=0, next=when.following(now, shift))
        return state

    def _clock_was_set_back(self, now: int) -> None:
        """Find the next times again; ticks that were dealt with do not come again."""
        _log.warning("the clock was set back by %.0f s; no schedule runs twice for it", (self._now - now) / _SECOND)
        for entry in self.entries.values():
            done = entry.state.done if entry.state.done <= now + _HOUR else 0
            entry.state.next = entry.due = entry.when.following(max(now, done), entry.shift)
        self._heap = [(entry.due, name) for name, entry in self.entries.items()]
        heapq.heapify(self._heap)

    def _save(self, client: Client) -> None:
        """Record the outcomes of ticks. If that fails, a later step records them."""
        if not self._unsaved:
            return
        gone = self._unsaved - self.entries.keys()
        facts: list[tuple[str, bytes | None]] = [(TICKS + name, None) for name in gone]
        if len(self._unsaved) > _MANY or (gone and self._together):
            facts += self._all_states()
        else:
            facts += [(TICKS + name, msgspec.json.encode(self.entries[name].state)) for name in self._unsaved - gone]
        client.set_facts(facts)
        self._unsaved.clear()

    def _all_states(self) -> list[tuple[str, bytes | None]]:
        """Return the facts with the states of all schedules, which cost less than many single ones."""
        found: dict[str, dict[str, State]] = {}
        for number, (name, entry) in enumerate(self.entries.items()):
            fact = f"{STATES}{entry.definition.application}/{number // _TOGETHER}"
            found.setdefault(fact, {})[name] = entry.state
        kept = {each for each in self._together if self._of is not None and each.split("/")[1] not in self._of}
        gone = self._together - found.keys() - kept
        self._together = found.keys() | kept
        return [*((each, None) for each in gone), *((fact, encode(States(states))) for fact, states in found.items())]

    # What is due

    def _run(self, due: list[Entry], now: int, client: Client) -> bool:
        """Send the jobs of schedules that are due, or note why not. False: another worker may have done so."""
        claims = client.capabilities()["claims"]
        running = self._running([entry for entry in due if not entry.definition.overlap], now, client)
        sending: list[Sending] = []
        for entry in due:
            definition, when, tick = entry.definition, entry.when, entry.state.next
            entry.following = when.following(tick, entry.shift)
            if entry.following <= now:
                tick = when.latest(now, entry.shift)
                entry.following = when.following(now, entry.shift)
            pause = self._known.pauses.get(definition.name)
            if pause is not None and (pause.holds(tick) or pause.holds(now)):
                entry.state.open = 0
                _go_on(entry)
            elif when.missed is not None and now - tick > max(when.missed, _TAKEOVER):
                self._leave_out(entry, tick, "missed")
            elif definition.name in running:
                self._leave_out(entry, tick, "running", running[definition.name])
            else:
                sending.append(Sending(entry, tick, message_id(definition.name, tick, fresh=claims)))
        sending = self._seen(sending)
        if claims:
            sending = self._new(sending, client)
        packets = pack(sending, self._bursts)
        if any(each.noted for each in packets):
            self._note(packets, client)
            if not self._leads():
                return False  # they stay due; the current leader sends them
        if packets:
            self._send(packets, now, client)
        return True

    def _leave_out(self, entry: Entry, tick: int, reason: str, why: str = "") -> None:
        """Note why a tick's job was not sent."""
        state = entry.state
        state.done = state.why_at = tick
        state.open = state.open or tick
        state.left_out = {**state.left_out, reason: state.left_out.get(reason, 0) + 1}
        state.why = why or reason
        _go_on(entry)
        self._unsaved.add(entry.definition.name)

    def _running(self, entries: list[Entry], now: int, client: Client) -> dict[str, str]:
        """Return the names of the schedules whose job still waits or runs, each with the reason to record."""
        last = [entry for entry in entries if entry.runs]
        ended = self._ended(last, now, client)
        by_hand = self._run_by_hand([entry.definition for entry in entries], now, client)
        found = dict.fromkeys(by_hand, "running: the job of leveret schedules run")
        return found | {entry.definition.name: "running" for entry in last if entry.definition.name not in ended}

    def _ended(self, entries: list[Entry], now: int, client: Client) -> set[str]:
        """Return the names of the schedules whose last job neither waits nor runs."""
        if not entries:
            return set()
        jobs = {entry.state.job: entry for entry in entries}
        can = client.capabilities()
        keeps = can["fetch"]
        # Without a witness the store is new, and the results of earlier jobs went elsewhere.
        witness = self._known.witness.get("") or Witness(lost=self._began)
        found = set(ends_of(client, [*jobs, witness.job])) if keeps else self._results(jobs, client)
        lost = 0
        if keeps and not can["browse_live"]:  # only the store shows that a job has finished
            ended = {job: entry.state.last for job, entry in jobs.items() if job in found}
            lost = self._check_store(witness, ended, now, client, there=witness.job in found).lost
        names: set[str] = set()
        asking: dict[str, str] = {}
        for job, entry in jobs.items():
            age = now - entry.state.last
            gone = max(lost, self._known.purged.get(entry.definition.queue, 0))
            if job in found or age > _DAY or entry.state.last < gone or (entry.asked == 0 and not keeps):
                names.add(entry.definition.name)
            elif keeps and age > _MINUTE and now - entry.asked > _MINUTE:
                asking[job] = entry.definition.queue
        for job, place in places_of(client, asking, _MOST_ASKS).items():
            jobs[job].asked = now
            if place == "unknown":  # purged, for example
                names.add(jobs[job].definition.name)
        return names

    def _run_by_hand(self, definitions: list[Definition], now: int, client: Client) -> set[str]:
        """Return the schedules whose job from `leveret schedules run` waits or runs, if the broker can tell."""
        runs = self._known.runs
        jobs = {runs[each.name].job: each for each in definitions if each.name in runs}
        if not jobs or not client.capabilities()["fetch"]:
            return set()
        ended = ends_of(client, jobs)
        since = {each.name: max(now - _DAY, self._known.purged.get(each.queue, 0)) for each in jobs.values()}
        asking = {
            job: each.queue
            for job, each in jobs.items()
            if job not in ended and runs[each.name].done > since[each.name]
        }
        places = places_of(client, asking, _MOST_ASKS)
        names = {jobs[job].name for job in asking if places.get(job) != "unknown"}
        for each in definitions:
            if each.name not in names:
                runs.pop(each.name, None)  # it need not be asked for again
        return names

    def _check_store(self, known: Witness, ended: dict[str, int], now: int, client: Client, *, there: bool) -> Witness:
        """Detect a store that has lost its results or was replaced, so that schedules do not wait for those results.

        Args:
            known: A job whose result the store had.
            ended: Jobs whose results are there, and when they were sent.
            now: The time.
            client: The connection.
            there: Whether the result of the known job is there.
        """
        witness = known
        if not there and now - known.sent < _DAY - _HOUR:
            _log.warning(
                "the store has lost results, or is another one: schedules go on as if their last jobs had ended"
            )
            witness = Witness(lost=now)
        sent, job = max(((sent, job) for job, sent in ended.items()), default=(0, ""))
        if sent > witness.sent + _HOUR:
            witness = Witness(job, sent, witness.lost)
        if witness is not self._known.witness.get(""):
            client.set_facts([(WITNESS, msgspec.json.encode(witness))])
            self._known.witness[""] = witness
        return witness

    def _results(self, jobs: Collection[str], client: Client) -> set[str]:
        """Return the finished jobs if there is no store. Each result then comes to this process exactly once."""
        for job in ends_of(client, jobs).keys() - self.came:
            self.came.add(job)
            message = job.rpartition("/")[0]
            self.open[message] = self.open.get(message, 1) - 1
            if self.open[message] == 0:
                del self.open[message]
                client.forget_results([message])
        return self.came

    def _seen(self, sending: list[Sending]) -> list[Sending]:
        """Let the middleware of applications see their jobs; leave out those for which it raises."""
        if self._line_of is None:
            return sending
        seen: list[Sending] = []
        for each in sending:
            if not each.entry.definition.application:
                seen.append(each)
                continue
            try:
                line, chosen = self._line_of(each.entry.definition, each.tick)
            except Exception as error:  # noqa: BLE001 - whatever the application's middleware raises
                self._failed([each], error)
            else:
                seen.append(each._replace(line=line, chosen=chosen))
        return seen

    def _new(self, sending: list[Sending], client: Client) -> list[Sending]:
        """Note jobs that hold their task's key before they are sent; leave out those that the last leader has sent."""
        new: list[Sending] = []
        for each in sending:
            entry, state = each.entry, each.entry.state
            if entry.definition.once is None:
                new.append(each)
            elif state.trying == each.tick and (
                ends_of(client, [state.tried])
                or places_of(client, {state.tried: entry.definition.queue}, 1)[state.tried] != "unknown"
            ):
                self._sent(each, state.tried)
            else:
                state.trying, state.tried = each.tick, each.job
                self._unsaved.add(entry.definition.name)
                new.append(each)
        if self._unsaved:
            self._save(client)
        return new

    def _note(self, packets: list[Packet], client: Client) -> None:
        """Note which jobs share messages, before these are sent."""
        bursts: dict[str, list[Burst]] = {}
        for packet in packets:
            if packet.noted:
                bursts.setdefault(packet.jobs[0].entry.definition.application, []).append(packet.burst)
        client.set_facts([(BURSTS + application, encode(Bursts(found))) for application, found in bursts.items()])
        self._bursts |= by_name(bursts.values())

    def _send(self, packets: list[Packet], now: int, client: Client) -> None:
        """Send jobs, many at a time, with their keys where the broker has keys."""
        from leveret import _core

        answers = _core.SentQueue()
        answered = select.poll()
        answered.register(answers, select.POLLIN)
        can = client.capabilities()
        on_their_way = 0
        failed: Exception | None = None

        def take(most: int) -> None:
            """Wait until at most `most` messages are unconfirmed."""
            nonlocal on_their_way, failed
            while on_their_way > most:
                answered.poll()
                for ticket, message, _, jobs, error in answers.take():
                    on_their_way -= 1
                    if isinstance(error, (BrokerUnavailable, PublishUnknown)):
                        failed = error
                    elif error is not None:
                        self._failed(packets[ticket].jobs, error)
                    else:
                        self._arrived(packets[ticket], message if jobs == 0 else "")

        for ticket, (message, jobs, noted) in enumerate(packets):
            take(_AT_ONCE - 1)
            first = jobs[0]
            definition = first.entry.definition
            tick_key = message if noted else f"{definition.name} {first.tick}"
            client.send_line_soon(
                b"".join([each.entry.definition.body(now, each.line) for each in jobs]),
                definition.queue,
                0,
                want_results=can["fetch"] or not definition.overlap,
                into=answers,
                ticket=ticket,
                once=(definition.once or (f"0::schedule {tick_key}", 0, _HOUR)) if can["claims"] else None,
                shards=definition.shards,
                id=message,
                ended=definition.ended,
                max_crashes=definition.max_crashes,
                chosen_id=first.chosen,
                jobs=len(jobs),
            )
            on_their_way += 1
        take(0)
        if can["fetch"]:  # results are looked up, not waited for
            client.forget_results([each.message for each in packets])
        else:
            self.open |= {each.jobs[0].chosen or each.message: len(each.jobs) for each in packets}
        if failed is not None:
            raise failed

    def _failed(self, jobs: list[Sending], error: Exception) -> None:
        """Note that jobs could not be sent."""
        names = ", ".join(f'"{each.entry.definition.name}"' for each in jobs[:_MOST_NAMES])
        more = f" and {len(jobs) - _MOST_NAMES:,} more" if len(jobs) > _MOST_NAMES else ""
        _log.error("cannot send the job of the schedule %s%s: %s", names, more, error)
        for each in jobs:
            self._leave_out(each.entry, each.tick, "failed", f"failed: {error}")

    def _arrived(self, packet: Packet, existing: str) -> None:
        """Record that a message is at the broker. `existing` is the id of an earlier message with its key, if any."""
        first = packet.jobs[0]
        if packet.noted:
            for line, each in enumerate(packet.jobs, 1):
                self._sent(each, f"{packet.message}/{line}")
        elif existing and existing != first.chosen and first.entry.definition.once is not None:
            self._leave_out(first.entry, first.tick, "running", "running: another job of the same arguments")
        else:
            self._sent(first, f"{existing}/1" if existing else first.job)

    def _sent(self, sent: Sending, job: str) -> None:
        """Note the job of a tick."""
        entry = sent.entry
        self.came.discard(entry.state.job)
        entry.state.done = entry.state.last = sent.tick
        entry.state.open = 0
        entry.state.job = job
        entry.runs = True
        entry.asked = self._now
        _go_on(entry)
        self._unsaved.add(entry.definition.name)


def _go_on(entry: Entry) -> None:
    """Have a schedule wait for its next time."""
    entry.state.next = entry.due = entry.following


def _unknown(state: State, definition: Definition, why: str, now: int) -> State:
    """Return the state of a schedule whose times are not known here."""
    text = str(definition.when)
    if (state.when, state.next) == (text, NEVER):
        return state
    _log.error('cannot keep the schedule "%s": %s', definition.name, why)
    left_out = {**state.left_out, "failed": state.left_out.get("failed", 0) + 1}
    return msgspec.structs.replace(
        state, when=text, next=NEVER, left_out=left_out, why=f"failed: {why}", why_at=now, open=now
    )
