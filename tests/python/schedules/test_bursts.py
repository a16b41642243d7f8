"""Many schedules that are due at once: their jobs share messages, and each runs once whenever their leader dies."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import count
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from leveret import _core, cron
from leveret._admin.actions.pauses import PURGED
from leveret._tasks.publishing import connection_of
from leveret.errors import BrokerUnavailable, NotFound
from leveret.schedules import scheduler
from leveret.schedules.declared import Declared
from leveret.schedules.scheduler import Scheduler
from leveret.schedules.state import STATES, TICKS, Known

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from leveret._core import Client

MINUTE = 60_000
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * 1000
MANY = 250
numbers = count(1)


class Site:
    """An application with many schedules for the same minutes, and what ran of them."""

    def __init__(self, url: str, **settings: Any) -> None:
        self.app = app = leveret.App(url, **settings)
        self.ran: list[tuple[int, datetime | None]] = []

        @app.task
        def note(number: int) -> None:
            self.ran.append((number, leveret.current_job().tick))

        for number in range(MANY):
            app.schedule(f"number-{number}", cron("* * * * *"), note.args(number))
        self.client = connection_of(app).client()
        Declared(app).note(MONDAY, self.client)
        self.leader = Scheduler("")
        self.leader.step(MONDAY, self.client)

    def at(self, minute: int, seconds: int = 0) -> None:
        """Let the leader look at a time."""
        self.leader.step(MONDAY + minute * MINUTE + seconds * 1000, self.client)

    def run_jobs(self) -> None:
        """Run what waits."""
        self.app.worker().run_until_idle(timeout=60)

    def all_ran_at(self, *minutes: int) -> bool:
        """Tell whether each schedule has run once at each of these times, and at no other."""
        ticks = [datetime.fromtimestamp((MONDAY + minute * MINUTE) / 1000, UTC) for minute in minutes]
        return sorted(self.ran, key=str) == sorted([(number, at) for number in range(MANY) for at in ticks], key=str)


@pytest.fixture
def site() -> Iterator[Site]:
    site = Site(f"memory://bursts-{next(numbers)}")
    with site.app:
        yield site


def test_many_jobs_that_are_due_at_once_share_messages(site: Site) -> None:
    site.at(1)
    (stats,) = site.client.stats("default")
    assert stats["ready"] <= 100
    assert stats["ready_jobs"] == MANY
    site.at(2)  # the jobs still wait
    assert {each.last_state for each in site.app.schedules.list()} == {"queued"}
    site.run_jobs()
    assert site.all_ran_at(1)
    site.at(3)
    site.run_jobs()
    assert site.all_ran_at(1, 3)
    listed = site.app.schedules.list()
    assert {(each.last_state, each.left_out["running"]) for each in listed} == {("succeeded", 1)}
    names = [name for name, value, _ in site.client.facts(0)[2] if value is not None]
    assert not [name for name in names if name.startswith(TICKS)]
    assert [name for name in names if name.startswith(STATES)]


class DiedError(Exception):
    """The leader has died."""


class Dying:
    """A connection whose process dies in one of its calls."""

    def __init__(self, client: Client, call: str, *, after: bool) -> None:
        self._client = client
        self._call = call
        self._after = after

    def __getattr__(self, name: str) -> Any:
        method: Callable[..., Any] = getattr(self._client, name)
        if name != self._call:
            return method

        def die(*args: Any, **kwargs: Any) -> None:
            if self._after:
                method(*args, **kwargs)
            raise DiedError

        return die


@pytest.mark.parametrize("call", ["set_facts", "send_line_soon", "forget_results"])
@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("ended", [False, True])
def test_each_job_of_a_burst_runs_once_when_the_leader_dies(
    site: Site,
    call: str,
    after: bool,  # noqa: FBT001 - parameters of a test
    ended: bool,  # noqa: FBT001
) -> None:
    dying: Any = Dying(site.client, call, after=after)
    with pytest.raises(DiedError):
        site.leader.step(MONDAY + MINUTE, dying)
    if ended:
        site.run_jobs()
    site.leader = Scheduler("")
    site.at(1, seconds=5)
    site.run_jobs()
    assert site.all_ran_at(1)
    site.at(2)
    site.run_jobs()
    assert site.all_ran_at(1, 2)


def test_the_next_leader_starts_no_job_beside_one_that_waits(site: Site) -> None:
    site.at(1)
    site.leader = Scheduler("")
    site.at(2)
    site.run_jobs()
    assert site.all_ran_at(1)


class Plain:
    """A connection to a broker without keys and without a store, like RabbitMQ."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.forgotten: list[str] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def abilities(self):
        return self._client.abilities()._replace(keeps_results=False)

    def forget_results(self, ids: list[str]) -> None:
        self.forgotten += ids
        self._client.forget_results(ids)


def test_without_a_store_the_leader_hears_of_each_end_and_keeps_none(site: Site) -> None:
    plain: Any = Plain(site.client)
    site.client = plain
    site.at(1)
    site.at(2)  # the jobs still wait
    site.run_jobs()
    site.at(3)
    site.run_jobs()
    site.at(4)
    site.run_jobs()
    site.at(5)
    assert site.all_ran_at(1, 3, 4)
    assert len(set(plain.forgotten)) == len(plain.forgotten) == 3 * 84  # messages with three jobs each, but the last


def test_without_a_store_a_leader_that_leads_again_knows_what_runs(site: Site) -> None:
    site.client = plain = Plain(site.client)  # type: ignore[assignment]
    assert plain
    site.at(1)
    site.leader = Scheduler("", earlier=site.leader)
    site.at(2)  # the jobs still wait
    site.run_jobs()
    assert site.all_ran_at(1)
    site.leader = Scheduler("", earlier=site.leader)
    site.at(3)
    site.run_jobs()
    assert site.all_ran_at(1, 3)


class Store(Plain):
    """A connection to a broker that cannot list its jobs, with a store of results that can lose them."""

    lost = False

    def abilities(self):
        return self._client.abilities()._replace(shows_waiting_jobs=False)

    def fetch_results(self, ids: list[str]) -> Any:
        return [] if self.lost else self._client.fetch_results(ids)


def test_schedules_go_on_after_the_store_has_lost_its_results(site: Site) -> None:
    store: Any = Store(site.client)
    site.client = store
    for minute in (1, 2):
        site.at(minute)
        site.run_jobs()
    site.at(3)
    site.at(4)  # the jobs still wait
    site.run_jobs()
    assert site.all_ran_at(1, 2, 3)
    store.lost = True
    site.leader = Scheduler("")
    site.at(5)
    site.run_jobs()
    assert site.all_ran_at(1, 2, 3, 5)
    store.lost = False
    site.at(6)
    site.at(7)
    site.run_jobs()
    assert site.all_ran_at(1, 2, 3, 5, 6)


def test_no_schedule_waits_for_a_job_that_was_purged(site: Site) -> None:
    store: Any = Store(site.client)
    site.client = store
    site.at(1)
    site.client.purge("default")
    store.lost = True  # an older program's purge leaves no results
    site.at(2)
    site.run_jobs()
    assert site.all_ran_at()
    site.client.set_facts([(f"{PURGED}default", str(MONDAY + 2 * MINUTE).encode())])
    site.at(3)
    site.run_jobs()
    assert site.all_ran_at(3)


def test_a_burst_runs_once_when_its_leader_dies_and_other_schedules_change(site: Site) -> None:
    dying: Any = Dying(site.client, "forget_results", after=True)
    with pytest.raises(DiedError):
        site.leader.step(MONDAY + MINUTE, dying)
    site.app.schedules.add("more", cron("0 0 1 6 *"), site.app.tasks["note"].args(-1))
    site.leader = Scheduler("", leads=lambda: False)
    site.at(1, seconds=4)  # it has lost the lead at once
    site.leader = Scheduler("")
    site.at(1, seconds=5)
    site.run_jobs()
    assert site.all_ran_at(1)


def test_a_leader_that_may_have_a_successor_sends_no_burst(site: Site) -> None:
    site.leader = Scheduler("", leads=lambda: False)
    site.at(1)
    with pytest.raises(NotFound):
        site.client.stats("default")
    site.leader = Scheduler("")
    site.at(1, seconds=5)
    site.run_jobs()
    assert site.all_ran_at(1)


def test_a_burst_is_sent_again_after_the_broker_was_away(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    class Away(_core.SentQueue):
        def take(self) -> Any:
            return [(*answer[:4], BrokerUnavailable("away")) for answer in super().take()]

    with monkeypatch.context() as patch:
        patch.setattr(_core, "SentQueue", Away)
        with pytest.raises(BrokerUnavailable):
            site.at(1)
    site.at(1, seconds=2)
    site.run_jobs()
    assert site.all_ran_at(1)


def test_states_that_are_too_many_for_a_fact_are_in_several(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def facts() -> set[str]:
        return {name for name, value, _ in site.client.facts(0)[2] if value is not None and name.startswith(STATES)}

    monkeypatch.setattr(scheduler, "_TOGETHER", 100)
    site.at(1)
    assert facts() == {"ticks//0", "ticks//1", "ticks//2"}
    site.run_jobs()
    site.leader = Scheduler("")
    monkeypatch.setattr(scheduler, "_TOGETHER", 200)
    site.at(2)
    site.run_jobs()
    assert facts() == {"ticks//0", "ticks//1"}
    assert site.all_ran_at(1, 2)


def test_a_removed_schedule_leaves_no_state_among_those_of_others(site: Site) -> None:
    def names_of_states() -> set[str]:
        known = Known()
        known.take(site.client.facts(0)[2])
        return set(known.states)

    site.app.schedules.add("more", cron("* * * * *"), site.app.tasks["note"].args(-1))
    site.at(0, seconds=30)
    site.at(1)
    assert len(names_of_states()) == MANY + 1
    site.app.schedules.remove("more")
    site.at(1, seconds=30)
    assert names_of_states() == {f"number-{number}" for number in range(MANY)}


def test_many_states_in_facts_of_their_own_are_put_together(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "_MOST_SINGLE", 30)
    for number in range(50):
        site.app.schedules.add(f"more-{number}", cron("@yearly"), site.app.tasks["note"].args(-1))
        site.at(0, seconds=number)
    facts = site.client.facts(0)[2]
    assert len([name for name, _, _ in facts if name.startswith(TICKS)]) <= 31
    known = Known()
    known.take(facts)
    assert len(known.states) == MANY + 50


def test_the_newer_state_applies_if_two_have_one_revision() -> None:
    old, new = b'{"when":"","next":2,"done":1}', b'{"when":"","next":3,"done":2}'
    facts = [(TICKS + "a", old, 7), (STATES + "/0", b'{"states":{"a":%s}}' % new, 7)]
    for order in (facts, facts[::-1]):
        known = Known()
        known.take(order)
        assert known.states["a"].done == 2


class Restored:
    """A connection to a database whose backup was restored: it has no trace of the jobs that waited."""

    def __init__(self, client: Client) -> None:
        self._client = client
        assert client.purge("default") > 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def fetch_results(self, _ids: list[str]) -> list[Any]:
        return []

    def job_states(self, jobs: list[str]) -> list[str]:
        return [state.replace("cancelled", "unknown") for state in self._client.job_states(jobs)]


def test_a_schedule_skips_no_tick_for_a_job_that_a_restore_has_lost(site: Site) -> None:
    site.app.schedules.add("often", leveret.every(seconds=1), site.app.tasks["note"].args(-1))
    site.at(0, seconds=1)
    site.at(0, seconds=2)
    restored: Any = Restored(site.client)
    site.leader.step(MONDAY + 3000, restored)
    site.run_jobs()
    assert [number for number, _ in site.ran] == [-1]


def test_lost_jobs_are_found_in_more_messages_than_a_step_asks_for(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("leveret.schedules.overlap._MOST_ASKS", 30)
    site.at(1)
    assert site.client.stats("default")[0]["ready"] > 60
    restored: Any = Restored(site.client)
    for minute in range(2, 7):
        site.leader.step(MONDAY + minute * MINUTE, restored)
    site.run_jobs()
    assert sorted(number for number, _ in site.ran) == list(range(MANY))


def test_no_tick_is_left_out_while_more_jobs_are_in_doubt_than_a_step_asks_for(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("leveret.schedules.overlap._MOST_NEEDED_ASKS", 30)
    site.at(1)
    assert site.client.purge("default") > 60
    site.client.set_facts([(f"{PURGED}default", str(MONDAY + MINUTE + 1000).encode())])
    for second in range(5):
        site.at(2, seconds=second)
    site.run_jobs()
    assert site.all_ran_at(2)
