"""The checker of flows finds what is planted in a journal, in the outcomes and in the store."""

from __future__ import annotations

import re

import pytest
from leveret._tasks.publishing import connection_of
from support.paths import ROOT

from faults import flows
from faults.flow_checker import CANCELLED, UNFINISHED, Flow, Line, Store, check, read_journal
from faults.flow_run import COMMIT_POINTS, POINTS, read_store


def broken(journal="", sent=(), *, repeats_may_exceed=False, **store):
    """Return the kinds of broken guarantees. Lines of the journal are separated by semicolons."""
    lines = [Line(*line.split()) for line in journal.split(";") if line]
    found = check(sent, lines, Store(**store), repeats_may_exceed=repeats_may_exceed)
    return [text.partition(":")[0] for text in found]


KEPT = "began j a; ran j a first; kept j a first a"


@pytest.mark.parametrize(
    ("journal", "found"),
    [
        (f"{KEPT}; began j b; kept j b first a", []),
        (f"began j killed; ran j killed first; {KEPT}", []),
        (f"began j hung; {KEPT}; ran j hung first; kept j hung first a", []),
        (f"{KEPT}; began other b; ran other b first; kept other b first b", []),
        (f"{KEPT}; began j b; ran j b first; kept j b first a", ["a kept step ran again"]),
        (f"began j hung; ran j hung first; {KEPT}; kept j hung first hung", ["a step had two values"]),
    ],
)
def test_a_step_runs_only_until_it_is_kept(journal, found):
    assert broken(journal) == found


@pytest.mark.parametrize(
    ("journal", "found"),
    [
        ("child c/1 x g,2,0,a; child c/2 y g,2,1,a; child c/2 z g,2,1,a", []),
        ("child c/1 x g,2,0,a; child c/2 y g,2,1,a; child d/2 z g,2,1,a", ["children were sent twice"]),
        ("child c/1 x g,2,0,a; child d/2 y g,2,1,b", ["children were sent twice"]),
        ("child c/1 x g,2,0,a; child c/1 y g,2,0,a", ["children were sent in part"]),
    ],
)
def test_children_are_sent_all_and_once(journal, found):
    assert broken(journal) == found


OVERLAP = "entered i a k 1; entered j b k 1; left i a k 1; left j b k 1"
AGAIN = "entered j c k 1; left j c k 1"


@pytest.mark.parametrize(
    ("journal", "repeats_may_exceed", "exceeded"),
    [
        (f"entered i a k 1; left i a k 1; {AGAIN}", False, False),
        (OVERLAP.replace("b k", "b other"), False, False),
        (OVERLAP.replace("k 1", "k 2"), False, False),
        (f"entered i killed k 1; {AGAIN}", False, False),
        ("entered i a k 1; entered j killed k 1; left i a k 1", False, True),
        (OVERLAP, False, True),
        (OVERLAP, True, True),
        (OVERLAP.replace("entered j", "suspended - -; entered j"), True, False),
        (f"suspended - -; {OVERLAP}", True, True),
        (f"{OVERLAP}; {AGAIN}", False, True),
        (f"{OVERLAP}; {AGAIN}", True, False),
        (f"{OVERLAP}; {AGAIN}".replace(" k ", " branch "), True, True),
    ],
)
def test_only_a_job_that_ran_again_may_exceed_a_limit(journal, repeats_may_exceed, exceeded):
    assert broken(journal, repeats_may_exceed=repeats_may_exceed) == ["a limit was exceeded"] * exceeded


@pytest.mark.parametrize(
    ("expected", "outcome", "found"),
    [
        ((3, "go"), ("a", 3, "go"), []),
        (CANCELLED, CANCELLED, []),
        ((3, "go"), ("a", 4, "go"), ["a flow ended wrongly"]),
        ((3, "go"), ("b", 3, "go"), ["a flow ended wrongly"]),
        ((3, "go"), "it is dead", ["a flow ended wrongly"]),
        ((3, "go"), UNFINISHED, ["a flow has not ended"]),
        (CANCELLED, UNFINISHED, ["a flow has not ended"]),
    ],
)
def test_each_flow_ends_with_its_value(expected, outcome, found):
    assert broken(KEPT, [Flow("j", expected, outcome)]) == found


def test_nothing_is_left_in_the_store():
    assert broken(jobs={"q parked": 0}, permits={"api": (0, 0)}, groups={"g": (2, 2)}) == []
    assert broken(jobs={"q parked": 1}) == ["jobs are left"]
    assert broken(permits={"held": (1, 0), "waiting": (0, 1)}) == ["permits are left"] * 2
    assert broken(groups={"of a cancelled tree": (1, 2)}) == ["children have not ended"]


def test_what_a_tree_has_in_a_real_store_is_found_until_it_is_cancelled(tmp_path, monkeypatch):
    def left():
        return set(broken(**vars(read_store())))

    while_running = set()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POOL", "threads")
    monkeypatch.setattr(flows.Run, "reach", lambda *_: while_running.update(left()))
    with connection_of(flows.app).redirected(f"sqlite:///{tmp_path}/jobs.db"):
        job = flows.tree.send("tree", 1)
        flows.app.worker().run_until_idle()
        assert "permits are left" in while_running
        assert left() == {"jobs are left", "children have not ended"}
        job.cancel()
        flows.app.worker().run_until_idle()
        assert left() == set()


def test_a_line_that_was_cut_short_is_left_out(tmp_path):
    (tmp_path / "journal").write_text("\nkept j a first abc .\n\nkept j b first ab\nbegan j c - - .\n")
    assert read_journal(tmp_path / "journal") == [Line("kept", "j", "a", "first", "abc"), Line("began", "j", "c")]


def test_workers_are_killed_at_each_fault_point_that_allows_it():
    names = re.search(r"kNames\[\] = \{(.*?)\}", (ROOT / "src/base/faults.hpp").read_text(), re.DOTALL)[1]
    used = {*COMMIT_POINTS, *(point for points in POINTS.values() for point in points)}
    # A worker comes to an offer only by chance. tests/cpp/transports/sqlite_offers_test.cpp kills a sender there.
    assert set(re.findall(r"\w+", names)) - used == {"checkpoint_lock", "after_offer"}
