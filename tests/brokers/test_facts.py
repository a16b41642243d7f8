"""Facts, and who leads, while the nodes of a cluster die and come back: nothing that was confirmed is lost."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from typing import TYPE_CHECKING

import leveret
from leveret import _core
from support.processes import until

if TYPE_CHECKING:
    from support.rabbitmq_cluster import RabbitCluster

PACE = 0.2
"""Seconds between what one member asks."""
LEASE = 2.5
"""Seconds for which a leader leads without a sign of life: `kLeadsFor` of leaders.cpp."""


class Member:
    """A client that asks to lead, sets facts and sends messages all the time, as a worker does."""

    def __init__(self, url: str, name: str) -> None:
        self.name = name
        self.confirmed: set[str] = set()
        self.reigns: list[tuple[float, float]] = []
        """From when to when it was told that it leads."""
        self.problems: list[str] = []
        self._client = _core.Client(url, 30.0, 65536)
        self._client.declare("facts-jobs")
        self._over = threading.Event()
        self._threads = [threading.Thread(target=run) for run in (self._lead, self._set, self._send)]
        for thread in self._threads:
            thread.start()

    def _lead(self) -> None:
        led = False
        while not self._over.wait(PACE):
            asked, leads = time.monotonic(), False
            with contextlib.suppress(leveret.Error):
                leads = self._client.lead("test")
            if leads and led:
                self.reigns[-1] = (self.reigns[-1][0], asked)
            elif leads:
                self.reigns.append((time.monotonic(), asked))
            led = leads

    def _set(self) -> None:
        for number in itertools.count():
            if self._over.wait(PACE):
                return
            fact = f"{self.name}/{number}"
            try:
                self._client.set_facts([(fact, b"1")])
            except leveret.Error as error:
                self.problems.append(str(error))
            else:
                self.confirmed.add(fact)

    def _send(self) -> None:
        """Keep the connection busy: the broker numbers what comes by one channel, whatever queue it is for."""
        job = b'{"task":"none","id":"none","args":[]}\n'
        while not self._over.wait(PACE / 10):
            with contextlib.suppress(leveret.Error):
                self._client.send_line(job, _core.Envelope("facts-jobs", want_results=False))

    def known(self) -> set[str]:
        """Return the names of the facts that it knows."""
        return {name for name, _, _ in self._client.facts(0)[2]}

    def stop(self) -> None:
        """End what it does all the time."""
        self._over.set()
        for thread in self._threads:
            thread.join()

    def close(self) -> None:
        """End."""
        self.stop()
        self._client.close(1.0)


def wait_goes_on(members: list[Member]) -> None:
    """Wait until somebody leads, and all set facts, from now on."""
    now, before = time.monotonic(), [len(member.confirmed) for member in members]
    until(lambda: any(end > now for member in members for _, end in member.reigns[-1:]), "somebody leads", 30)
    print(f"\nsomebody leads after {time.monotonic() - now:.1f} s")
    until(
        lambda: all(len(member.confirmed) > count for member, count in zip(members, before, strict=True)),
        f"all set facts: {[member.problems[-1:] for member in members]}",
    )


def test_facts_stay_and_one_leads_while_nodes_die_and_come_back(cluster: RabbitCluster) -> None:
    members = [Member(cluster.url, f"member{number}") for number in range(3)]
    try:
        wait_goes_on(members)
        for node in cluster.nodes:
            node.kill()
            wait_goes_on(members)
            node.start()
            wait_goes_on(members)
        for member in members:
            member.stop()
        confirmed = set[str]().union(*(member.confirmed for member in members))
        # A member reads the last facts of the others a moment after they are confirmed.
        until(lambda: all(confirmed <= member.known() for member in members), "all know each confirmed fact")
        for one, other in itertools.combinations(members, 2):
            for (began, ended), (began2, ended2) in itertools.product(one.reigns, other.reigns):
                assert min(ended, ended2) - max(began, began2) <= LEASE, "two lead"
    finally:
        for member in members:
            member.close()
