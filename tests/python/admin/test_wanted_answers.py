"""A parked job says which answer it waits for, before anybody has tried one."""

from dataclasses import dataclass, field
from typing import Any, Literal
lazy from datetime import date

import leveret
import pydantic
import pytest
from leveret._admin.jobs.lookup import find_job
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine


@dataclass
class Decision:
    approved: bool
    reviewer: str
    until: date | None = None


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)


class Review(pydantic.BaseModel):
    stars: int
    text: str = ""


@pytest.mark.parametrize(
    ("kind", "wants"),
    [
        (Any, "any"),
        (bool, "boolean"),
        (Literal["no", "yes"] | None, '"no" | "yes" | null'),
        (tuple[int, list[str]], "[integer, [string, …]]"),
        (dict[str, int], "object"),
        (Decision, '{"approved": boolean, "reviewer": string, "until"?: date | null}'),
        (Review, '{"stars": any, "text"?: any}'),
        (Tree, '{"children"?: [Tree, …]}'),
    ],
)
def test_a_job_names_the_fields_of_its_answer(kind, wants):
    app = leveret.App("memory://")
    review = app.task(name="review")(lambda: leveret.current_job().receive("decision", type=kind))
    with Engine(app) as engine:
        job = review.send()
        engine.run_until_idle()
        assert find_job(connection_of(app).client(), job.id).as_json()["wants"] == wants
