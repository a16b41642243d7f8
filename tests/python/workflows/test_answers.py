"""`tell` says whether an answer counts. tests/system/jobs/test_telling.py has races and transactions."""

from __future__ import annotations

import dataclasses
import enum
import uuid
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, TypedDict

import leveret
import msgspec
import pydantic
import pytest
from leveret.testing import Engine


class Verdict(enum.Enum):
    YES = "yes"
    NO = "no"


class Review(pydantic.BaseModel):
    stars: int = pydantic.Field(le=5)


class Note(TypedDict):
    text: str


@dataclasses.dataclass
class Even:
    number: int

    def __post_init__(self):
        if self.number % 2:
            raise ValueError("it is odd")


class Word(str):
    """Only its code knows which values fit."""

    __slots__ = ()

    def __new__(cls, text):
        if " " in text:
            raise ValueError("these are several")
        return super().__new__(cls, text)


@pytest.fixture
def app():
    return leveret.App()


def reviewing(app, kind=Any):
    @app.task
    def review():
        job = leveret.current_job()
        answer = job.receive("answer", type=kind, timeout=60, default="timed out")
        job.sleep("embargo", 3600)
        return repr(answer)

    return review


@pytest.mark.parametrize("chosen", [None, "review-1"])
@pytest.mark.parametrize("has_run", [False, True])
def test_a_second_answer_is_refused_and_the_same_one_is_not(app, chosen, has_run):
    review = reviewing(app)
    with Engine(app) as engine:
        job = review.options(id=chosen).send()
        engine.run_until_idle()
        assert job.tell("answer", {"a": 1, "b": True})
        if has_run:
            engine.advance(120)
        assert not job.tell("answer", {"a": 1, "b": 1})
        assert job.tell("answer", {"b": True, "a": 1})
        assert job.tell("another name", 2)
        engine.advance(7200)
        assert job.result(0) == "{'a': 1, 'b': True}"


@pytest.mark.parametrize("has_run", [False, True])
def test_an_answer_after_the_deadline_is_refused(app, has_run):
    review = reviewing(app)
    with Engine(app) as engine:
        job = review.send()
        engine.run_until_idle()
        if not has_run:
            app.pause("default")
        engine.advance(61)
        assert not job.tell("answer")
        app.resume("default")
        engine.advance(7200)
        assert job.result(0) == "'timed out'"


@pytest.mark.parametrize(
    ("kind", "wrong", "first", "second"),
    [
        (bool, 1, True, False),
        (float, "1", float("inf"), 2.5),
        (datetime, "soon", "2030-01-01T00:00:00Z", "2031-01-01T00:00:00Z"),
        (int | None, "x", None, 1),
        (Decimal, [], 1, "2.5"),
        (Literal["yes", "no"], "maybe", "yes", "no"),
        (Verdict, "maybe", Verdict.YES, "no"),
        (uuid.UUID, "x", uuid.UUID(int=1), uuid.UUID(int=2)),
        (Annotated[int, msgspec.Meta(ge=1)], 0, 1, 2),
        (list[int], [1, "2"], [1], []),
        (tuple[int, str], ["a", 1], (1, "a"), (2, "b")),
        (dict[str, Note], {"a": {}}, {"a": {"text": "x"}}, {}),
        (Even | None, {"number": 1}, Even(2), None),
        (Review, {"stars": 6}, {"stars": "5"}, Review(stars=1)),
        (pydantic.create_model("Unloaded", stars=(int, ...)), {}, {"stars": "5"}, {"stars": 1}),
        (dataclasses.make_dataclass("Unloaded", [("ok", bool)]), {"ok": "y"}, {"ok": True}, {"ok": False}),
    ],
)
def test_a_correction_counts_and_the_answer_after_it_does_not(app, kind, wrong, first, second):
    review = reviewing(app, kind)
    with Engine(app) as engine:
        job, told_once = review.send_many([(), ()])
        engine.run_until_idle()
        assert [job.tell("answer", each) for each in (wrong, first, second, first)] == [True, True, False, True]
        told_once.tell("answer", first)
        engine.advance(7200)
        assert job.result(0) == told_once.result(0)


def test_a_value_that_only_the_job_could_refuse_is_corrected_after_its_death_and_deadline(app):
    review = reviewing(app, Word)
    with Engine(app) as engine:
        job = review.send()
        engine.run_until_idle()
        job.tell("answer", "two words")
        assert engine.run_until_idle().dead == 1
        engine.advance(120)
        assert [job.tell("answer", each) for each in ("one", "other")] == [True, False]


def test_no_correction_counts_once_the_handler_has_gone_on_without_it(app):
    @app.task
    def review():
        job = leveret.current_job()
        try:
            answer = job.receive("answer", type=int)
        except leveret.ResultMismatch:
            answer = None
        job.sleep("embargo", 60)
        return answer

    with Engine(app) as engine:
        job = review.send()
        job.tell("answer", "x")
        engine.run_until_idle()
        assert not job.tell("answer", 1)
        engine.advance(120)
        assert job.result(0) is None


def test_answers_before_the_wait_are_kept_and_an_earlier_job_with_the_id_does_not_count(app):
    review = reviewing(app, int).options(id="review-1")
    with Engine(app) as engine:
        earlier = review.send()
        engine.advance(120)
        earlier.cancel()
        job = review.send()
        assert [job.tell("answer", each) for each in ("x", 1, 2)] == [True] * 3
        engine.advance(7200)
        assert job.result(0) == "1"
