"""The public types at run time: for `typing.get_type_hints`, pydantic and FastAPI."""

import typing
from datetime import timedelta
from typing import Annotated

import leveret
import leveret.testing
import pydantic
import pytest
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient

PUBLIC = {name: getattr(module, name) for module in (leveret, leveret.testing) for name in module.__all__}
VALUES = """Cron DefaultSettings Every FailedAttempt JobInfo JobState LimitInfo Priority Progress QueueInfo RunningJob
    JobUpdate Schedule SendOptions SentJob UniqueUntil When WorkerCounts WorkerInfo ChildInfo StepInfo WorkflowInfo"""
"""The types that contain only data."""


def test_each_public_class_has_type_hints():
    for kind in PUBLIC.values():
        if isinstance(kind, type):
            typing.get_type_hints(kind)
    assert typing.get_type_hints(leveret.TaskSettings)["expires"] == float | timedelta | None


def test_pydantic_has_a_json_schema_for_each_type_of_data():
    for name in VALUES.split():
        assert pydantic.TypeAdapter(PUBLIC[name]).json_schema(), name


def test_a_model_may_contain_the_settings_of_tasks():
    class Configuration(pydantic.BaseModel, arbitrary_types_allowed=True):
        python: leveret.TaskSettings
        cpp: leveret.NativeSettings

    assert Configuration(python={"max_retries": "2"}, cpp={}).python == {"max_retries": 2}
    with pytest.raises(pydantic.ValidationError, match="priority"):
        Configuration(python={}, cpp={"priority": "urgent"})


def test_views_may_take_and_return_public_types(app):
    api = FastAPI()
    task = app.task(name="nothing")(lambda: None)

    def sent(options: leveret.SendOptions) -> leveret.Job[None]:
        return task.options(**options).send()

    @api.post("/jobs")
    def send(job: Annotated[leveret.Job[None], Depends(sent)]) -> leveret.JobState:
        return job.state()

    @api.get("/queues")
    def queues() -> list[leveret.QueueInfo]:
        return app.queues()

    client = TestClient(api)
    assert client.post("/jobs", json={"delay": "PT1M", "priority": "high"}).json() == "scheduled"
    assert client.post("/jobs", json={"priority": "urgent"}).status_code == 422
    assert "default" in client.get("/queues").text
    assert "SendOptions" in client.get("/openapi.json").json()["components"]["schemas"]
