"""Ten times the schedules of a large site. The work is counted in the bytes of facts that are read and written."""

import time
from collections import Counter
from datetime import UTC, datetime
from random import Random

import leveret
import pytest
from leveret import cron, every
from leveret._base.clock import told_by
from leveret._tasks.publishing import connection_of
from leveret.schedules.leader import Keeper
from support.processes import until

HOUR = 3_600_000
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * 1000
SIZES = [
    pytest.param(400, marks=pytest.mark.long("hundreds of schedules")),
    pytest.param(20_000, marks=pytest.mark.nightly("takes a minute")),
]


class Counting:
    """A connection that counts the bytes of facts."""

    def __init__(self, client):
        self._client = client
        self.bytes = 0

    def __getattr__(self, name):
        return getattr(self._client, name)

    def facts(self, after):
        found = self._client.facts(after)
        self.bytes += sum(len(name) + len(value or b"") for name, value, _ in found[2])
        return found

    def set_facts(self, changes):
        self.bytes += sum(len(name) + len(value or b"") for name, value in changes)
        self._client.set_facts(changes)


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def url(request, url_on):
    if request.param != "rabbitmq":
        return url_on(request.param)
    return request.getfixturevalue("node").add_vhost(f"many-{time.time_ns()}")


@pytest.fixture
def clock():
    now = [MONDAY + 1000]
    with told_by(lambda: now[0]):
        yield now


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("source", ["code", "table"])
def test_each_runs_once_a_tick_through_a_takeover_though_they_fill_several_facts(url, clock, source, count):
    random, ran = Random(1), Counter()  # noqa: S311 - no secret
    texts = [random.randbytes(1_500_000 // count).hex() for _ in range(count)]

    def rows():
        return [(f"customer-{n}", cron("0 * * * *"), note.args(n, text)) for n, text in enumerate(texts)]

    app = leveret.App(url, schedules=rows if source == "table" else None)

    @app.task
    def note(number: int, text: str) -> None:
        ran[number, text == texts[number], leveret.current_job().tick.hour] += 1

    for row in rows() if source == "code" else ():
        app.schedule(*row)

    def step_until(hours):
        def is_due_then():
            time.sleep(0.1)
            return keeper.step() == MONDAY + hours * HOUR

        until(is_due_then, "the schedules wait for their next time", 240)

    with app:
        client = Counting(connection_of(app).client())
        for hour in (1, 2):
            keeper = Keeper([app], client)
            step_until(hour)
            clock[0] = MONDAY + hour * HOUR
            step_until(hour + 1)
            app.worker().run_until_idle(timeout=240)
            keeper.stop()
        assert len(app.schedules.list()) == count
    assert ran == {(number, True, hour): 1 for number in range(count) for hour in (1, 2)}
    assert client.bytes < 20 * (2_000_000 + 100 * count)


@pytest.mark.parametrize("count", SIZES)
def test_added_schedules_with_times_of_their_own_are_sent_paused_and_removed(url, clock, count, monkeypatch):
    app, ran = leveret.App(url), Counter()

    @app.task
    def note(number: int) -> None:
        ran[number] += 1

    with app:
        client = Counting(connection_of(app).client())
        with monkeypatch.context() as patch:
            patch.setattr(connection_of(app), "_client", client)
            for number in range(count):
                app.schedules.add(f"customer-{number}", every(seconds=40), note.args(number))
        keeper = Keeper([app], client)
        until(lambda: keeper.step() is not None, "the worker leads")
        for _ in range(40):
            clock[0] += 1000
            until(lambda: (keeper.step() or 0) > clock[0], "what is due is sent")
        keeper.stop()
        app.worker().run_until_idle(timeout=240)
        assert ran == dict.fromkeys(range(count), 1)
        with monkeypatch.context() as patch:
            patch.setattr(connection_of(app), "_client", client)
            for number in range(count // 20):
                app.schedules.pause(f"customer-{number}")
                app.schedules.remove(f"customer-{number}")
        assert len(app.schedules.list()) == count - count // 20
    assert client.bytes < 10_000 * count
