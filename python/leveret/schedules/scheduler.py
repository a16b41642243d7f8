"""The scheduler: sends the jobs of schedules that are due. It has no thread and no clock of its own.

The leader calls `step` with the current time, and `step` returns when to call it next. State that must outlive a
leader is stored in the broker's facts (state.py).

A tick is recorded after its job was sent. If the leader dies in between, the next one sends the job again, and the
broker finds the first by its key (batches.py). A job that holds its task's own key instead is noted before it is sent,
and looked for. A broker without keys gets the same id again, and may run the last job twice.
"""

from __future__ import annotations

import heapq
import logging
import select
from secrets import token_hex
from typing import TYPE_CHECKING

import msgspec

from leveret import _core
from leveret._admin.wording import first_of
from leveret._base.errors import Outage
from leveret._base.job_ids import shown_id
from leveret._base.tick_ids import message_id, shift_of
from leveret.schedules.batches import Entry, Packet, Sending, by_name, pack
from leveret.schedules.facts import PART, Change, Fact, Facts, split
from leveret.schedules.outcomes import ends_of
from leveret.schedules.overlap import UNDECIDED, LastJobs
from leveret.schedules.run_now import answer
from leveret.schedules.state import BURSTS, FORGOTTEN, KNOWN, PAUSES, SEED, STATES, TICKS, Bursts, Known, State, States
from leveret.schedules.unknown_zones import NEVER, Unknown, known_or_not

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._core import Client
    from leveret._tasks.cron import When
    from leveret._tasks.schedule import Definition, Group
    from leveret.schedules.state import Burst

_SECOND = 1000
_MINUTE = 60_000
_HOUR = 3_600_000
_DAY = 86_400_000
_TAKEOVER = 10_000
"""Milliseconds that a tick may be late without counting as missed, so that another worker can take over."""
_AT_ONCE = 2_000
"""Messages that are on their way to the broker at a time."""
_TOGETHER = 10_000
"""The most states in one fact."""
_MANY = 200
"""If more states than this have changed, and more than a tenth of all, all states are recorded together."""
_MOST_SINGLE = 2_000
"""The same if more states than this have facts of their own."""
_CONFIRMS_EVERY = 200
"""After so many jobs have passed middleware, which may be slow, the leadership is renewed."""
_MOST_NAMES = 3
_RETURNED_FOR = 10 * _MINUTE
"""How long a job waits for a worker that knows its arguments: `unknown_task_patience` of src/handlers/attempt.hpp."""

_log = logging.getLogger("leveret.schedules")


class Scheduler:
    """Sends what is due while its process leads. Make another one when the process leads for other applications."""

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        seed: str | None = None,
        of: frozenset[str] | None = None,
        *,
        line_of: Callable[[Definition, int], tuple[str, str]] | None = None,
        leads: Callable[[], bool] = lambda: True,
        lives: Callable[[str, int], bool | None] = lambda _version, _now: True,
        earlier: Scheduler | None = None,
    ) -> None:
        """Create a scheduler that has not read any facts yet.

        Args:
            seed: Moves the times of `every`. By default the broker's own.
            of: The applications whose schedules it keeps (`Definition.application`). By default all.
            line_of: Gives the job of an application for a tick as its middleware wants it sent, and the id that it
                chose, if any.
            leads: Tells whether it is certain that no other worker has kept them since the step began.
            lives: As `Versions.lives`.
            earlier: This process's previous scheduler. Without a results store, only it knows which jobs still run.
        """
        self._seed = seed
        self.of = of
        self._line_of = line_of
        self._leads = leads
        self._lives = lives
        self._forgets_at = 0
        self._facts = Facts(*KNOWN)
        self._known = Known()
        self._now = 0
        self.entries: dict[str, Entry] = {}
        self._heap: list[tuple[int, str]] = []
        self._living: dict[str, bool | None] = {}
        self._renamed: set[str] = set()
        self._held: set[str] = set()
        """The schedules that are due but not in the heap, because they are paused or unread, or of a silent version."""
        self._unsaved: set[str] = set()
        self._single: set[str] = set()
        """The schedules whose states have facts of their own."""
        self._bursts: dict[str, Burst] = {}
        """The messages that are being sent, or were as the last leader died, by the names of their schedules."""
        self._earlier: dict[str, Entry] = {} if earlier is None else earlier.entries
        self.last_jobs: LastJobs = LastJobs() if earlier is None else earlier.last_jobs

    def __len__(self) -> int:
        """Return how many schedules it keeps."""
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
        self._forget(now, client)
        self._now = now
        if self._known.asks and self._line_of is not None and self._leads():
            ours = {name: entry.definition for name, entry in self.entries.items() if entry.definition.application}
            answer(client, self._known.asks, ours, self._line_of)
        due = self._due(now)
        done = True
        try:
            if due:
                done = self._leads() and self._run(due, now, client)
        finally:
            for entry in due:
                heapq.heappush(self._heap, (entry.due, entry.definition.name))
        if done:
            self._save(client)
        return self._heap[0][0] if self._heap else None

    def hand_over(self, client: Client) -> None:
        """Record which last jobs have ended, if only this process gets their results."""
        if client.abilities().keeps_results:
            return
        sent = [entry for entry in self.entries.values() if entry.runs and entry.asked and not entry.definition.overlap]
        ended = self.last_jobs.heard(sent, client) if sent else set[str]()
        for entry in sent:
            if entry.state.job in ended:
                entry.state.ended = True
                self._unsaved.add(entry.definition.name)
        self._save(client)

    def _due(self, now: int) -> list[Entry]:
        """Take the schedules that are due from the heap."""
        due: list[Entry] = []
        while self._heap and self._heap[0][0] <= now:
            at, name = heapq.heappop(self._heap)
            entry = self.entries.get(name)
            if entry is None or entry.due != at:
                continue
            entry.due = now + _SECOND  # it is due again unless this step handles it
            pause = self._known.pauses.get(name)
            is_paused = pause is not None and pause.until is None and pause.holds(now)
            if (
                is_paused
                or entry.definition.unread
                or name in self._renamed
                or not self._living.get(entry.version, True)
            ):
                self._held.add(name)
            else:
                due.append(entry)
        return due

    # What is known

    def _read(self, now: int, client: Client) -> None:
        """Apply the changes in the facts. Other leaders may have come and gone, and the broker may have lost facts."""
        self.last_jobs.begin(now)
        facts = self._facts.read(client)
        known = self._known
        defined = known.take(facts)
        self._seed = self._seed if self._seed is not None else known.seeds.get("") or token_hex(8)
        self._take_states(facts, now)
        living = {group.version: self._lives(group.version, now) for group in known.groups.values()}
        dead, was_dead = (frozenset(name for name in each if each[name] is False) for each in (living, self._living))
        if defined or dead != was_dead:
            self._define(dead, now)
        if defined or living != self._living or any(name.startswith(PAUSES) for name, _, _ in facts):
            for name in self._held & self.entries.keys():
                self._wait(self.entries[name])
            self._held.clear()
        self._living = living
        # `_leads` lets the leader see that the seed is gone, by which it knows that the broker was emptied.
        if self._seed and SEED not in self._facts.values and self._leads():
            self._facts.write(client, [(SEED, self._seed.encode())])

    def _take_states(self, facts: list[Fact], now: int) -> None:
        """Go on from what another leader has recorded, and record again what the broker has lost."""
        known = self._known
        for key in list(known.bursts):
            found = known.bursts.pop(key)
            if self._keeps(key.partition(PART)[0]):
                self._bursts |= by_name([found.bursts])
        self._single |= {name.removeprefix(TICKS) for name, value, _ in facts if value and name.startswith(TICKS)}
        recorded = known.states.keys() & self.entries.keys()
        for name in recorded:
            entry, stored = self.entries[name], known.states.pop(name)
            if stored.done < entry.state.done:
                self._unsaved.add(name)
            elif stored.when == entry.state.when and stored.next != NEVER:
                entry.asked = entry.asked if stored.job == entry.state.job else 0
                entry.state, entry.runs = stored, stored.last > 0 and not stored.ended
                self._wait(entry)
        if not recorded and any(map(self._has_own_states, self._facts.removed)):
            self._unsaved |= self.entries.keys()
            self.last_jobs.lost = now

    def _keeps(self, application: str) -> bool:
        return self.of is None or application in self.of

    def _has_own_states(self, fact: str) -> bool:
        if fact.startswith(STATES):
            return self._keeps(fact.split("/")[1])
        name = fact.removeprefix(TICKS)
        return (
            fact.startswith(TICKS) and name in self.entries and (name in self._known.added or name in self._declared())
        )

    def _declared(self) -> dict[str, tuple[Definition, Group]]:
        return self._known.declared(frozenset(name for name, lives in self._living.items() if lives is False))

    def _define(self, dead: frozenset[str], now: int) -> None:
        """Keep exactly the stored schedules. Those of dead versions keep their states, for a worker that comes back."""
        stored, states = self._known.stored(dead), self._known.states
        self._renamed = self._known.renamed(dead)
        wanted = {name: found for name, found in stored.items() if self._keeps(found[0].application)}
        for name in self.entries.keys() - wanted.keys():
            states[name] = self.entries.pop(name).state
            self.last_jobs.replaced(states[name].job)
        for name in states.keys() - stored.keys():
            del states[name]
            self._unsaved.add(name)
        self._unsaved -= stored.keys() - wanted.keys()
        for name, (definition, group) in wanted.items():
            entry = self.entries.get(name)
            if entry is None or entry.definition != definition:
                known = states.pop(name, None) if entry is None else entry.state
                entry = self._entry(definition, group, known, now)
            entry.version = group.version
        self._earlier = {}
        if len(self._heap) > 2 * len(self.entries):  # it has the times of removed and changed schedules
            self._rebuild_heap()

    def _entry(self, definition: Definition, group: Group, known: State | None, now: int) -> Entry:
        """Begin to keep a new or changed schedule."""
        name = definition.name
        earlier = self.entries.get(name) or self._earlier.get(name)
        state = earlier.state if earlier and known and earlier.state.done > known.done else known
        when = known_or_not(definition.when, now)
        state = self._state(state, definition, when, group, now)
        entry = self.entries[name] = Entry(definition, when, shift_of(self._seed, name), state)
        if earlier is not None and earlier.state.job == state.job:  # no other worker has sent one since
            entry.asked = earlier.asked if not earlier.definition.overlap else 0
        if state is not known:
            self._unsaved.add(name)
        self._wait(entry)
        return entry

    def _wait(self, entry: Entry) -> None:
        """Have a schedule wait for the time that its state names."""
        entry.due = entry.state.next
        heapq.heappush(self._heap, (entry.due, entry.definition.name))

    def _rebuild_heap(self) -> None:
        self._heap = [(entry.due, name) for name, entry in self.entries.items()]
        heapq.heapify(self._heap)

    def _forget(self, now: int, client: Client) -> None:
        """Remove what no worker has had for ten minutes. Time in which this process did not lead does not count."""
        if abs(now - self._now) > FORGOTTEN // 2:
            self._forgets_at = now + FORGOTTEN
        if now >= self._forgets_at:
            self._forgets_at = now + _MINUTE
            if changes := self._known.forgotten(now):
                client.set_facts(changes)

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
        self._rebuild_heap()

    def _save(self, client: Client) -> None:
        """Record the outcomes of ticks. If that fails, a later step records them."""
        if not self._unsaved or not self._leads():
            return
        changed = self._unsaved & self.entries.keys()
        gone = self._unsaved - changed
        facts: list[Change] = [(TICKS + name, None) for name in gone]
        together = (
            len(self._unsaved) > max(_MANY, len(self.entries) // 10)
            or len(self._single) > max(_MOST_SINGLE, len(self.entries) // 10)
            or (gone and any(name.startswith(STATES) for name in self._facts.values))
        )
        if together:
            facts += [(TICKS + name, None) for name in self._single & self.entries.keys()] + self._all_states()
        else:
            facts += [(TICKS + name, msgspec.json.encode(self.entries[name].state)) for name in changed]
        self._facts.write(client, facts)
        if together:
            self._single.clear()
        else:
            self._single |= changed
        self._unsaved.clear()

    def _all_states(self) -> list[Change]:
        """Return the facts with the states of all schedules, which cost less than many single ones."""
        states: dict[str, list[tuple[str, State]]] = {}
        for name, entry in self.entries.items():
            states.setdefault(entry.definition.application, []).append((name, entry.state))
        old = [name for name in self._facts.values if name.startswith(STATES) and self._has_own_states(name)]
        facts: dict[str, bytes | None] = dict.fromkeys(old)
        for application, pairs in states.items():
            chunks = (pairs[start : start + _TOGETHER] for start in range(0, len(pairs), _TOGETHER))
            parts = (part for chunk in chunks for part in split(chunk, lambda some: States(dict(some))))
            facts |= {f"{STATES}{application}/{number}": part for number, part in enumerate(parts)}
        return list(facts.items())

    # What is due

    def _run(self, due: list[Entry], now: int, client: Client) -> bool:
        """Send the jobs of schedules that are due, or note why not. False: another worker may have done so."""
        sending = self._seen(self._chosen(due, now, client))
        if client.abilities().keeps_results:
            sending = self._new(sending, client)
        packets = pack(sending, self._bursts)
        if any(each.noted for each in packets) and self._leads():
            self._note(packets, client)
        if packets:
            if not self._leads():
                return False  # they stay due; the current leader sends them
            self._send(packets, now, client)
        return True

    def _chosen(self, due: list[Entry], now: int, client: Client) -> list[Sending]:
        """Return the jobs to send. The other ticks are left out, or stay due."""
        claims = client.abilities().keeps_results
        alone = [entry for entry in due if not entry.definition.overlap]
        running = self.last_jobs.unfinished(alone, self._known, now, client)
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
                self._unsaved.add(definition.name)
            elif when.missed is not None and now - tick > max(when.missed, _TAKEOVER):
                self._leave_out(entry, tick, "missed")
            elif definition.name not in running:
                sending.append(Sending(entry, tick, message_id(definition.name, tick, fresh=claims)))
            elif running[definition.name] != UNDECIDED:
                self._leave_out(entry, tick, "running", running[definition.name])
        return sending

    def _leave_out(self, entry: Entry, tick: int, reason: str, why: str = "") -> None:
        """Note why a tick's job was not sent."""
        state = entry.state
        state.done = state.why_at = tick
        state.open = state.open or tick
        state.left_out = {**state.left_out, reason: state.left_out.get(reason, 0) + 1}
        state.why = why or reason
        _go_on(entry)
        self._unsaved.add(entry.definition.name)

    def _seen(self, sending: list[Sending]) -> list[Sending]:
        """Let the middleware of applications see their jobs; leave out those for which it raises."""
        if self._line_of is None:
            return sending
        seen: list[Sending] = []
        for number, each in enumerate(sending, 1):
            if not each.entry.definition.application:
                seen.append(each)
                continue
            if number % _CONFIRMS_EVERY == 0 and not self._leads():
                break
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
                ends_of(client, [state.tried]) or client.job_states([state.tried]) != ["unknown"]
            ):
                self._sent(each, state.tried)
            else:
                state.trying, state.tried = each.tick, each.job
                self._unsaved.add(entry.definition.name)
                new.append(each)
        self._save(client)
        return new

    def _note(self, packets: list[Packet], client: Client) -> None:
        """Note which jobs share messages, before these are sent."""
        bursts: dict[str, list[Burst]] = {}
        for packet in packets:
            if packet.noted:
                bursts.setdefault(packet.jobs[0].entry.definition.application, []).append(packet.burst)
        changes = [self._facts.replacing(BURSTS + name, split(found, Bursts)) for name, found in bursts.items()]
        self._facts.write(client, [change for some in changes for change in some])
        self._bursts |= by_name(bursts.values())

    def _send(self, packets: list[Packet], now: int, client: Client) -> None:
        """Send jobs, many at a time, with their keys where the broker has keys."""
        answers = _core.SentQueue()
        answered = select.poll()
        answered.register(answers, select.POLLIN)
        can = client.abilities()
        on_their_way = 0
        failed: Exception | None = None

        def take(most: int) -> None:
            """Wait until at most `most` messages are unconfirmed."""
            nonlocal on_their_way, failed
            while on_their_way > most:
                answered.poll()
                for ticket, message, _, jobs, error in answers.take():
                    on_their_way -= 1
                    if isinstance(error, Outage):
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
            # Until its next time has come, a new leader may send this tick again.
            lasts = max(each.entry.following for each in jobs) - now + _HOUR
            claim = (definition.once or (f"0::schedule {tick_key}", 0, lasts)) if can.keeps_results else None
            to = definition.envelope(
                message, claim, first.chosen, want_results=can.keeps_results or not definition.overlap
            )
            lines = b"".join([_body(each, now) for each in jobs])
            client.send_line_soon(lines, to, answers, ticket, jobs=len(jobs))
            on_their_way += 1
        take(0)
        self.last_jobs.sent(packets, client)
        if failed is not None:
            raise failed

    def _failed(self, jobs: list[Sending], error: Exception) -> None:
        """Note that jobs could not be sent."""
        names = first_of([f'"{each.entry.definition.name}"' for each in jobs], _MOST_NAMES)
        _log.error("cannot send the job of the schedule %s: %s", names, error)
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
        _log.info(
            'sent the job of the schedule "%s"',
            entry.definition.name,
            extra={"event": "schedule_sent", "job": shown_id(job)},
        )
        self.last_jobs.replaced(entry.state.job)
        self._bursts.pop(entry.definition.name, None)
        entry.state.done = entry.state.last = sent.tick
        entry.state.open = 0
        entry.state.job = job
        entry.state.sent = self._now if self._now - sent.tick > _SECOND else 0
        entry.state.ended = False
        entry.runs = True
        entry.asked = self._now
        _go_on(entry)
        self._unsaved.add(entry.definition.name)


def _body(job: Sending, now: int) -> bytes:
    """Return a tick's job. It may wait for a worker that knows its arguments only if that skips no later tick."""
    definition = job.entry.definition
    line = job.line or definition.line
    if '"checked"' in line and not definition.overlap and job.entry.following < now + _RETURNED_FOR:
        fields = msgspec.json.decode(line, type=dict[str, msgspec.Raw])
        fields.pop("checked", None)
        line = msgspec.json.encode(fields).decode()
    return definition.body(now, line)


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
