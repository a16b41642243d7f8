"""The tasks that a day's deployment changes. Their handlers note which release they are, and what they were given."""

from __future__ import annotations

import json
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import leveret

from faults.application import BACKOFF, site_of_worker
from faults.changes import Code

if TYPE_CHECKING:
    from collections.abc import Callable

    from faults.application import Planned, Site

RELEASES = "releases.json"
"""The file in the day's folder that has each task's Code in both releases."""
CHILD = "middle"
"""The task and the queue of a step that has become a child."""


@dataclass
class Narrow:
    """An argument."""

    days: int


@dataclass
class Wide:
    """The same in a release with one more field."""

    days: int
    field: bool = False


def arguments(code: Code, name: str, planned: Planned) -> dict[str, Any]:
    """Return what a sender with this code passes."""
    value = Wide(17, field=True) if code.field else Narrow(17)
    given = {"name": name, "planned": planned, "key": planned["options"]["key"], "value": value}
    return given | ({"parameter": "given"} if code.parameter else {})


def _effect(site: Site, name: str, run: str, step: str) -> str:
    site.ledger.note("effect", name, run=run, step=step)
    return run


def _workflow(site: Site, code: Code, name: str, run: str) -> None:
    job = leveret.current_job()

    def keep(step: str, value: object) -> None:
        site.ledger.note("kept", name, run=run, step=step, value=value)

    def step(step: str) -> None:
        keep(step, job.step(step, _effect, site, name, run, step))

    step("first")
    if code.version:
        keep("version", job.version)
        if job.version >= 2:
            step("for new jobs")
    if code.middle == "step":
        step("middle")
    elif code.middle == "child":
        keep("middle", job.call("middle", site.app.tasks[CHILD].args(name=name, run=run)))
    keep("told", job.receive("go"))
    step("last")


def _handler(site: Site, code: Code, release: int) -> Callable[..., str]:
    def optional(name: str, planned: dict[str, Any], key: int, value: Any, parameter: str = "") -> str:
        job = leveret.current_job()
        if job.tick:
            due = time.monotonic() - (time.time() - job.tick.timestamp())
            site.ledger.note("tick", due=due, **planned["options"])
            return name
        if code.version:
            _ = job.version  # a job that is too new goes back here, which is not a run
        got = {"key": key, "parameter": parameter == "given", "field": getattr(value, "field", False)}
        with site.run(name, planned, release=release, retries=code.retries, **got) as run:
            if code.is_workflow:
                _workflow(site, code, name, run)
            time.sleep(planned["seconds"])
        return name

    def required(name: str, planned: dict[str, Any], key: int, value: Any, parameter: str) -> str:
        return optional(name, planned, key, value, parameter)

    def without(name: str, planned: dict[str, Any], key: int, value: Any) -> str:
        return optional(name, planned, key, value)

    handler = {"optional": optional, "required": required, "": without}[code.parameter]
    handler.__annotations__["value"] = Wide if code.field else Narrow
    return handler


def declare(site: Site, code: Code, release: int) -> Any:
    """Add a task to the site's app, and return it."""
    settings = {"name": code.name, "queue": code.queue, "max_retries": code.retries, "backoff": BACKOFF}
    further = [leveret.at_most(1, key="key", name=f"{code.limit_name}-keys"), leveret.at_most(5, per=0.1, name="all")]
    limits = further[: code.further] + ([leveret.at_most(code.limit, name=code.limit_name)] if code.limit else [])
    settings |= {"limit": limits} if limits else {}
    settings |= {"ordered": True, "key": "key"} if code.ordered else {}
    settings |= {"ordered": "strict", "key": "key"} if code.strict else {}
    settings |= {"unique_until": "end", "idempotency_key": "key"} if code.unique else {}
    settings |= {"version": code.version} if code.version else {}
    return site.app.task(**settings)(_handler(site, code, release))


def __getattr__(name: str) -> leveret.App:
    """Return the app for `leveret worker faults.releases:release0`, in a day's folder."""
    if name not in {"release0", "release1"}:
        raise AttributeError(name)
    site, release = site_of_worker(), int(name[-1])

    @site.app.task(name=CHILD, queue=CHILD, backoff=BACKOFF)
    def child(name: str, run: str) -> str:
        return _effect(site, name, run, "middle")

    for number, codes in enumerate(json.loads(Path(RELEASES).read_text())):
        if (code := Code(*codes[release])).name:
            task = declare(site, code, release)
            if code.every:
                given = arguments(code, "tick", {"options": {"task": number, "release": release, "key": -1}})
                site.app.schedule(code.name, leveret.every(seconds=code.every), task.args(**given))
    globals()[name] = site.app
    return site.app
