"""The checks of days with a deployment accept a small ledger, and notice each way in which it can be wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

import pytest
from support.paths import ROOT

from faults.changes import CHANGES, NEW, OLD, Code
from faults.deploy_rules import DEAD, WORDS, check_deployment
from faults.lives import MISFIT, Story
from faults.model import deployment_for
from faults.rules import judge
from faults.test_rules import Book

if TYPE_CHECKING:
    from collections.abc import Callable


class Rollout(Book):
    """Writes the ledger of a day on which one task changes."""

    def __init__(self, change: str, **settings: Any) -> None:
        super().__init__()
        field, *values, _, _ = CHANGES[change]
        self.codes = [Code(**{field: value}, **settings) for value in values]
        self.note("releases", tasks=[self.codes])

    def job(self, release: int, name: str = "a", *features: str, **options: Any) -> Self:
        return self.send(*features, job=name, task=0, release=release, key=0, **options)

    def duplicate(self) -> Self:
        self.job(NEW, "b").entries.pop()
        return self

    def on(self, release: int, attempt: int = 0, **got: bool) -> Self:
        fields = {"release": release, "retries": self.codes[release].retries, "parameter": False, "field": False}
        vars(self.begin(attempt).entries[-1]).update(fields | got)
        return self

    def version(self, number: int) -> Self:
        return self.note("kept", run=self._runs[-1], step="version", value=number).leave("waits")

    def deployed(self, release: int = NEW) -> Self:
        return self.note("deployed", "", release=release)

    def warned(self, event: str, line: str = "task{} first{}") -> Self:
        return self.note("warned", "", event=event, line=line)

    def tick(self, release: int) -> Self:
        return self.note("tick", "", task=0, release=release, due=self.now + 0.05)

    def checked(self, jobs: int) -> Self:
        return self.note(
            "checked", "", release=NEW, since=self.now + 0.05, code=min(jobs, 1), problems={"task{}": jobs}
        )

    def settled(self) -> Self:
        return self.note("settled", "")


CASES: dict[str, tuple[str, Callable[[Rollout], Book], Callable[[Rollout], Book]]] = {
    "the code could run it": (
        "a task moves to a new queue",
        lambda day: day.job(OLD).deployed().on(NEW).leave().saw("succeeded").settled(),
        lambda day: day.job(OLD).deployed().warned("queue_not_read").settled().on(OLD).leave().saw("succeeded"),
    ),
    "no warning says why (job_returned)": (
        "a task is removed",
        lambda day: day.job(OLD).deployed().warned("queue_not_read").settled(),
        lambda day: day.job(OLD).deployed().warned("job_returned", "another").settled().warned("queue_not_read"),
    ),
    "no warning says why (newer_version)": (
        "a step is added for new jobs",
        lambda day: day.job(OLD).on(NEW).version(2).deployed(OLD).warned("newer_version").settled(),
        lambda day: day.job(OLD).on(NEW).version(2).deployed(OLD).settled(),
    ),
    "has begun with another": (
        "a step is added for new jobs",
        lambda day: day.job(NEW).on(OLD).version(1),
        lambda day: day.job(NEW).on(OLD).version(2),
    ),
    "code that does not fit": (
        "an optional parameter comes",
        lambda day: day.job(OLD).on(NEW),
        lambda day: day.job(NEW).on(OLD),
    ),
    "other arguments than were sent": (
        "an optional parameter comes",
        lambda day: day.job(NEW).on(NEW, parameter=True),
        lambda day: day.job(NEW).on(NEW),
    ),
    "without a field": (
        "a field comes",
        lambda day: day.job(NEW).on(OLD).warned("field_dropped"),
        lambda day: day.job(NEW).on(OLD),
    ),
    "dead as bad_arguments": (
        "an optional parameter comes",
        lambda day: day.job(NEW).fault().note("died", reason="crashed"),
        lambda day: day.job(NEW).fault().note("died", reason=DEAD),
    ),
    "dead as crashed": (
        "a required parameter comes",
        lambda day: day.job(OLD, "a", MISFIT).note("died", reason=DEAD).saw("dead"),
        lambda day: day.job(OLD, "a", MISFIT).note("died", reason="crashed").saw("dead"),
    ),
    "it ran twice": (
        "retries are turned off",
        lambda day: day.job(OLD).on(OLD).leave("raised").on(NEW, 1),
        lambda day: day.job(OLD).on(NEW).leave("raised").on(NEW, 1),
    ),
    "had retries left": (
        "retries are raised",
        lambda day: day.job(OLD).on(OLD, 1).leave("raised").saw("dead"),
        lambda day: day.job(OLD).on(NEW, 1).leave("raised").saw("dead"),
    ),
    "above the limit": (
        "a limit is lowered",
        lambda day: day.job(NEW).deployed().on(NEW).job(NEW, "b").on(NEW),
        lambda day: day.deployed().job(NEW).on(NEW).job(NEW, "b").on(NEW),
    ),
    "together with another job of its key": (
        "a second limit comes",
        lambda day: day.deployed().job(NEW).on(NEW).leave().job(NEW, "b").on(NEW),
        lambda day: day.deployed().job(NEW).on(NEW).job(NEW, "b").on(NEW),
    ),
    "before a had run": (
        "ordering goes",
        lambda day: day.job(OLD).on(NEW).leave().job(OLD, "b").on(NEW),
        lambda day: day.job(OLD).on(NEW).job(OLD, "b").on(NEW),
    ),
    "while a had its key": (
        "uniqueness comes",
        lambda day: day.job(OLD).job(NEW, "b").job(OLD).on(NEW),
        lambda day: day.job(NEW).job(NEW, "b").job(NEW).on(NEW),
    ),
    "no unfinished job has its key": (
        "uniqueness comes",
        lambda day: day.job(NEW).later().duplicate(),
        lambda day: day.job(NEW).on(NEW).leave().saw("succeeded").later().duplicate(),
    ),
    "no job of it runs": (
        "a schedule changes",
        lambda day: day.deployed().tick(NEW).settled(),
        lambda day: day.tick(NEW).deployed().tick(OLD).settled(),
    ),
    "a release that has gone": (
        "a schedule goes",
        lambda day: day.deployed().tick(OLD),
        lambda day: day.deployed().later().tick(OLD),
    ),
    "has not predicted": (
        "a task is renamed",
        lambda day: day.job(OLD, delay=9).checked(1),
        lambda day: day.job(OLD, delay=9).checked(0),
    ),
    "leveret check names 1": (
        "a task moves to a new queue",
        lambda day: day.job(OLD, delay=9).checked(0),
        lambda day: day.job(OLD, delay=9).checked(1),
    ),
}
"""By the words of a breach: a change, a good ledger, and a similar one with that breach."""


def texts_of(book: Book) -> list[str]:
    story = Story(book.entries)
    return [breach.text for breach in judge(story).breaches + check_deployment(story)]


@pytest.mark.parametrize("words", CASES)
def test_a_breach_is_told_from_a_good_ledger(words: str) -> None:
    change, good, bad = CASES[words]
    assert texts_of(good(Rollout(change))) == []
    (text,) = texts_of(bad(Rollout(change)))
    assert words in text


def test_a_returned_job_holds_up_only_the_strict_jobs_behind_it() -> None:
    def waiting(first: int, second: int, *features: str) -> list[str]:
        day = Rollout("a task is renamed").job(first, "a", *features).job(second, "b", *features)
        return texts_of(day.deployed().warned("job_returned").settled())

    assert waiting(OLD, NEW, "strict") == []
    assert waiting(NEW, OLD, "strict") == waiting(OLD, NEW) == ["it still waits, and the code could run it"]


def test_fifty_seeds_have_each_change_and_each_kind_of_rollout() -> None:
    deployments = [deployment_for("sqlite", seed) for seed in range(50)]
    assert deployments[7] == deployment_for("sqlite", 7)
    assert {name for each in deployments for changes in each.changes for name in changes} == {*CHANGES}
    kinds = {(each.moves[1].what, each.moves[-1].release) for each in deployments}
    assert kinds == {(first, last) for first in ("senders", "a worker") for last in (OLD, NEW)}


def test_the_manual_has_the_same_words() -> None:
    assert WORDS in (ROOT / "docs/production/deployment.md").read_text()


@pytest.mark.parametrize(
    ("strict", "event"), [(True, "job_returned"), (False, "job_returned"), (True, "queue_not_read")]
)
def test_a_schedule_waits_only_for_a_returned_job_that_has_its_turn(strict, event):
    day = Rollout("a task is renamed", strict=strict, every=1).deployed().warned(event).settled()
    waits_rightly = strict and event == "job_returned"
    assert texts_of(day) == ([] if waits_rightly else ["renamed{} has a schedule, and no job of it runs"])
