"""Which failures Sentry gets, with a transport that keeps them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import leveret
import pytest
import sentry_sdk
from leveret._tasks.declare import unknown_task
from leveret.testing import Engine
from sentry_sdk.transport import Transport

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sentry_sdk.envelope import Envelope


class _Kept(Transport):
    def __init__(self) -> None:
        super().__init__()
        self.events: list[dict[str, Any]] = []

    def capture_envelope(self, envelope: Envelope) -> None:
        event: Any = envelope.get_event()
        if event is not None:
            self.events.append(event)


@pytest.fixture
def events() -> Iterator[list[dict[str, Any]]]:
    kept = _Kept()
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(sentry_sdk.Client("http://key@127.0.0.1:9/1", transport=kept, default_integrations=False))
        yield kept.events


@pytest.fixture
def app() -> leveret.App:
    return leveret.App("memory://")


def _exceptions(events: list[dict[str, Any]]) -> list[str]:
    return [event["exception"]["values"][-1]["type"] for event in events]


def test_only_the_failure_that_ends_a_job_is_captured(events: list[dict[str, Any]], app: leveret.App) -> None:
    @app.task(max_retries=2)
    def work() -> None:
        raise ValueError(leveret.current_job().retry_count)

    with Engine(app) as engine:
        work.send()
        engine.advance(3600)
    assert _exceptions(events) == ["ValueError"]
    assert events[0]["exception"]["values"][-1]["value"] == "2"


def test_asking_for_another_attempt_is_a_failure_only_if_none_is_left(
    events: list[dict[str, Any]], app: leveret.App
) -> None:
    asked: list[str] = []

    @app.task(max_retries=0)
    def poll() -> None:
        if not asked:
            asked.append("")
            raise leveret.RetryAfter(1, charged=False)

    @app.task(max_retries=1)
    def insist() -> None:
        raise leveret.RetryAfter(1)

    with Engine(app) as engine:
        poll.send()
        insist.send()
        engine.advance(60)
    assert _exceptions(events) == ["RetryAfter"]


def test_exceptions_that_are_not_retried_are_captured_at_once(events: list[dict[str, Any]], app: leveret.App) -> None:
    @app.task(reject_on=KeyError)
    def one() -> None:
        raise KeyError

    @app.task(retry_on=OSError)
    def two() -> None:
        raise ValueError

    @app.task
    def three() -> None:
        raise leveret.Reject("no")

    with Engine(app) as engine:
        for task in (one, two, three):
            task.send()
        engine.run_until_idle()
    assert _exceptions(events) == ["KeyError", "ValueError", "Reject"]


@pytest.mark.parametrize("allowed", [True, False])
def test_arguments_are_sent_only_if_personal_data_is_allowed(
    events: list[dict[str, Any]],
    app: leveret.App,
    allowed: bool,  # noqa: FBT001 - a parameter
) -> None:
    @app.task(max_retries=0)
    def work(card: str) -> None:
        del card
        raise ValueError

    # SDK 2 has this option; 3 has none that is off by default.
    sentry_sdk.get_client().options["send_default_pii"] = allowed
    with Engine(app) as engine:
        work.send("4111")
        engine.run_until_idle()
    assert ("args" in events[0]["contexts"]["leveret"]) == allowed


def test_events_are_not_marked_as_handled(events: list[dict[str, Any]], app: leveret.App) -> None:
    @app.task(max_retries=0)
    def work() -> None:
        raise ValueError from KeyError()

    with Engine(app) as engine:
        work.send()
        engine.run_until_idle()
    mechanisms = [each["mechanism"] for each in events[0]["exception"]["values"]]
    assert [each["handled"] for each in mechanisms] == [False, False]
    assert mechanisms[-1]["type"] == "leveret"


def test_bad_arguments_and_bad_results_are_captured(events: list[dict[str, Any]], app: leveret.App) -> None:
    results = {"object": object(), "large": "x" * ((64 << 20) - 1)}

    @app.task
    def plain(kind: str) -> Any:
        return results[kind]

    @app.task
    async def coroutine(kind: str) -> Any:
        return results[kind]

    with Engine(app) as engine:
        for task in (plain, coroutine):
            for kind in (*results, 17):
                unchecked = unknown_task(app, task.name, {})
                unchecked.options(id=f"{task.name}-{kind}", queue=task.queue).send(kind)
        assert engine.run_until_idle().dead == 6
    found = dict(zip((event["tags"]["leveret.job"] for event in events), _exceptions(events), strict=True))
    kinds = {"object": "BadResult", "large": "BadResult", "17": "BadArguments"}
    assert found == {f"{task}-{kind}": error for task in ("plain", "coroutine") for kind, error in kinds.items()}
    assert not any(event["exception"]["values"][0]["mechanism"]["handled"] for event in events)


def test_only_the_real_end_of_a_job_with_steps_is_captured(events: list[dict[str, Any]], app: leveret.App) -> None:
    failures: list[Exception] = []

    @app.task
    def work() -> None:
        job = leveret.current_job()
        job.sleep("first", 1)
        job.step("new", int)
        if failures:
            raise failures.pop()
        job.receive("never", timeout=1)

    for retries in (0, 3):
        failures[:] = [KeyError("after a new step")]
        with Engine(app) as engine:
            work.options(max_retries=retries).send()
            engine.advance(60)
    assert _exceptions(events) == ["TimedOut"] * 2
