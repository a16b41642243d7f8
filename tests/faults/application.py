"""The application of a day. Its handlers do what the plan says of their job, and write the ledger."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
import zlib
from contextlib import contextmanager, suppress
from itertools import combinations, product
from pathlib import Path
from typing import TYPE_CHECKING, Any

import leveret

from faults.ledger import ANSWERED, HOLD, LONG, Ledger
from faults.limits import LIMITS, ONLY_PYTHON, SETS, holds_rates, limits_of
from faults.plan import CALL, QUEUES, RETRIES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    Planned = dict[str, Any]

SETTINGS = "site.json"
"""The file in the day's folder from which workers make their site."""
OWN_URL = "URL_OF_THIS_WORKER"
"""The environment variable that replaces the URL of that file."""
DIGEST_WAIT = 30
"""Seconds, well over what rule 9 allows the jobs behind a waiting call."""
BACKOFF = (0.1, 0.4)
LOAD = ("x" * 1000 + '"é\n') * 1100


def name_in(args: Sequence[Any]) -> str:
    """Return the name of the job that has these arguments. A job of a batch task has only what is planned."""
    return args[0] if isinstance(args[0], str) else args[0]["name"]


class Hears(leveret.Middleware):
    """Notes each end."""

    def __init__(self, ledger: Ledger) -> None:
        """Make it."""
        self._ledger = ledger

    def ended(self, job: leveret.EndedJob) -> None:
        """Note it."""
        self._ledger.note("saw", name_in(job.args), by="ended", state=job.state)


TASK_SETTINGS: dict[str, Callable[[Ledger], dict[str, Any]]] = {
    "order": lambda _: {"ordered": True, "key": "name"},
    "strict": lambda _: {"ordered": "strict", "key": "name"},
    "ended": lambda ledger: {"middleware": [Hears(ledger)]},
    "payment": lambda _: {"max_crashes": 1},
    "catch": lambda _: {"catch_cancel": True},
    "coroutine": lambda _: {},
    "batch": lambda _: {"size": CALL},
}
"""The features that belong to a task, not to a send. A day has a task for each combination of those that it uses."""
OF_TASKS = (*TASK_SETTINGS, "limit", *SETS)
"""These, and the features that give a task its limits."""


_APART = (
    "order limit",
    "order batch",
    "payment batch",
    "order catch",
    "coroutine catch",
    "batch catch",
    "order strict",
    "strict batch",
)


def task_name(features: Iterable[str]) -> str:
    """Return the name of the task for jobs with these features."""
    if "digest" in features:
        return "digest"
    return "-".join(["native" if "native" in features else "work", *(name for name in OF_TASKS if name in features)])


def with_load(planned: Planned, features: list[str]) -> Planned:
    """Return a handler's argument, which has more than 1 MiB for the feature "large"."""
    return planned | {"load": LOAD} if "large" in features else planned


def _check_load(arrived: str) -> None:
    if arrived != LOAD:
        raise leveret.Reject("a large value has changed, or a job that was replaced runs")


def _failure(planned: Planned) -> BaseException:
    return leveret.RetryAfter(0.1, hold_limit=True) if holds_rates(planned["features"]) else OSError(planned["name"])


def _limited(features: Iterable[str]) -> list[tuple[str, ...]]:
    """Return the features of a task without a limit, and of one with each set of limits among these."""
    return [(), ("limit",), *(("limit", name) for name in features if name in SETS)]


def _combined(features: list[str]) -> list[tuple[str, ...]]:
    """Return the features of each Python task of a day."""
    used = [name for name in TASK_SETTINGS if name in features]
    settings = (each for count in range(len(used) + 1) for each in combinations(used, count))
    tasks = [first + second for first, second in product(settings, _limited(features) if "limit" in features else [()])]
    tasks += _limited(SETS) if "sets" in features else ()
    return [names for names in dict.fromkeys(tasks) if not any({*pair.split()} <= {*names} for pair in _APART)]


def note_sending(ledger: Ledger, planned: Planned) -> None:
    """Note what is planned for a job that is about to be sent."""
    fields = {name: planned[name] for name in ("features", "options", "fails", "tokens")}
    ledger.note("sending", planned["name"], **fields, children=[child["name"] for child in planned["children"]])


class Site:
    """The apps and tasks of a day."""

    def __init__(self, folder: Path, url: str, features: list[str], *, takes_time: bool = True) -> None:
        """Declare the tasks that jobs with these features need."""
        self.ledger = Ledger(folder)
        self._folder = folder
        self._takes_time = takes_time
        self.celery: Any = None
        if {"celery", "chain"} & {*features}:
            self._add_celery(url)
        self.app: leveret.App = self.celery.leveret if self.celery else leveret.App(url)
        self.apps = [self.app]
        self.unaware: dict[str, Any] = {}
        """The payments' tasks as a sender has them that does not know of their `max_crashes`."""
        self._add_tasks(features)
        if "digest" in features:
            self._add_digest()
        if "native" in features:
            self._add_native()
        if "django" in features:
            self._add_django(url)

    def _add_tasks(self, features: list[str]) -> None:
        def work(name: str, planned: dict[str, Any], tokens: int = 1, tenant: int = 0, document: Any = None) -> str:
            del tokens, tenant, document  # for limits and filters
            return self.work(name, planned)

        async def work_async(
            name: str, planned: dict[str, Any], tokens: int = 1, tenant: int = 0, document: Any = None
        ) -> str:
            del tokens, tenant, document
            with self.run(name, planned):
                await self._pass_async(planned["seconds"])
            return name

        def call(jobs: list[dict[str, Any]]) -> list[str | BaseException]:
            with self.call(jobs) as results:
                self._pass(max(job["seconds"] for job in jobs))
            return results

        async def call_async(jobs: list[dict[str, Any]]) -> list[str | BaseException]:
            with self.call(jobs) as results:
                await self._pass_async(max(job["seconds"] for job in jobs))
            return results

        for names in _combined(features):
            settings = {"limit": [LIMITS[name] for name in limits_of(names)]} if "limit" in names else {}
            for name in TASK_SETTINGS.keys() & names:
                settings |= TASK_SETTINGS[name](self.ledger)
            kind, handlers = (
                (self.app.batch_task, (call, call_async)) if "batch" in names else (self.app.task, (work, work_async))
            )
            task, handler = task_name(names), handlers["coroutine" in names]
            settings |= {"name": task, "queue": QUEUES[0], "backoff": BACKOFF}
            if "payment" in names and "order" not in names:
                self.unaware[task] = kind(**settings | {"max_crashes": None})(handler)
                del self.app.tasks[task]
            kind(**settings)(handler)
        for queue in QUEUES[1:]:
            self.app.task(name=queue, queue=queue)(work)  # workers read the queues of their tasks

    def _add_digest(self) -> None:
        @self.app.batch_task(name="digest", queue=QUEUES[0], size=2, wait=DIGEST_WAIT, group_by="name")
        def digest(jobs: list[dict[str, Any]]) -> list[str | BaseException]:
            with self.call(jobs) as results:
                return results

    def _add_native(self) -> None:
        def native(name: str, seconds: float, fails: int, tokens: int) -> str:
            raise NotImplementedError

        for names in _limited(SETS.keys() - ONLY_PYTHON):
            self.app.native(name=task_name(["native", *names]))(native)
            self.app.native(name=task_name(["native", "strict", *names]), ordered="strict", key="name")(native)

    def _add_celery(self, url: str) -> None:
        from leveret.celery import Celery  # noqa: PLC0415 - only days that use it take the time

        self.celery = Celery("site", broker=url, backend=url, set_as_current=False)
        # As long as other senders wait. The first long delay needs 27 new queues, from a server that all days share.
        self.celery.conf.broker_connection_timeout = 30
        settings = {"queue": QUEUES[0], "autoretry_for": (OSError,), "max_retries": RETRIES, "shared": False}

        @self.celery.task(name="celery", default_retry_delay=0.1, **settings)
        def single(name: str, planned: Planned) -> str:
            return self.work(name, planned)

        @self.celery.task(name="link", acks_late=True, **settings)
        def link(name: str, planned: Planned) -> str:
            return self.work(name, planned)

    def _add_django(self, url: str) -> None:
        import django  # noqa: PLC0415 - as above
        from django.conf import settings  # noqa: PLC0415

        backend = {"BACKEND": "leveret.django.backend.LeveretBackend", "QUEUES": QUEUES}
        settings.configure(
            INSTALLED_APPS=["leveret.django"],
            LEVERET={"url": url},
            TASKS={"default": backend | {"OPTIONS": {"max_retries": RETRIES, "backoff": BACKOFF}}},
        )
        django.setup()
        import leveret.django  # noqa: PLC0415
        from django.tasks import task  # noqa: PLC0415

        _sites.append(self)
        self.django_task = task(queue_name=QUEUES[0])(django_work)
        self.apps.append(leveret.django.app)

    @contextmanager
    def run(self, name: str, planned: Planned, **fields: Any) -> Iterator[str]:
        """Note a run of a handler, and fail it if that is planned."""
        job, run, how = leveret.current_job(), os.urandom(3).hex(), "raised"
        where = {"worker": os.getppid(), "process": os.getpid()}
        self.ledger.note("began", name, run=run, attempt=job.retry_count, **where, id=job.id, **fields)
        try:
            _check_load(planned.get("load", LOAD))
            yield run
            if not (self._folder / f"mended-{name}").exists():
                self._crash(name, planned["features"])
                if job.retry_count < planned["fails"]:
                    raise _failure(planned)
            how = "returned"
        except leveret.Waiting:
            how = "waits"
            raise
        except leveret.JobCancelled, leveret.JobExpired:
            how = "undone"
            raise
        finally:
            self.ledger.note("left", name, run=run, how=how)

    @contextmanager
    def call(self, jobs: list[Planned]) -> Iterator[list[str | BaseException]]:
        """Note a run of each job of a call, and fail those that are planned to. A call does not know their attempts."""
        runs = {os.urandom(3).hex(): job for job in jobs}
        where = {"worker": os.getppid(), "process": os.getpid(), "id": "", "others": len(jobs) - 1}
        failing = set()
        for run, job in runs.items():
            _check_load(job.get("load", LOAD))
            attempt = len(self._failures_of(job).read_bytes()) if self._failures_of(job).exists() else 0
            self.ledger.note("began", job["name"], run=run, attempt=attempt, **where)
            if attempt < job["fails"] and not (self._folder / f"mended-{job['name']}").exists():
                failing.add(run)
        culprit = next((runs[run] for run in failing if runs[run]["spoils"]), None)
        yield [_failure(job) if run in failing else job["name"] for run, job in runs.items()]
        for run, job in runs.items():
            if has_failed := bool(culprit) or run in failing:
                with self._failures_of(job).open("a") as failures:
                    failures.write("x")
            how = "raised" if has_failed else "returned"
            self.ledger.note("left", job["name"], run=run, how=how, shared=bool(culprit) and len(jobs) > 1)
        if culprit:
            raise _failure(culprit)

    def _failures_of(self, job: Planned) -> Path:
        return self._folder / f"failures-{job['name']}"

    def _pass(self, seconds: float) -> None:
        time.sleep(seconds * self._takes_time)
        while (self._folder / HOLD).exists():
            time.sleep(0.05)

    def _pass_long(self, seconds: float) -> None:
        with suppress(FileNotFoundError):
            while (self._folder / LONG).read_text() == str(os.getppid()):
                time.sleep(0.1)
            time.sleep(seconds)
        self._pass(0)

    async def _pass_async(self, seconds: float) -> None:
        await asyncio.sleep(seconds * self._takes_time)
        while (self._folder / HOLD).exists():  # noqa: ASYNC110 - another process removes it
            await asyncio.sleep(0.1)

    def _crash(self, name: str, features: list[str]) -> None:
        victims = {"kills worker": [os.getppid(), os.getpid()], "kills process": [os.getpid()]}
        for feature in victims.keys() & features:
            self.ledger.note("fault", name=f"{name} {feature}", kind="job", since=time.monotonic())
            for process in victims[feature]:
                os.kill(process, signal.SIGKILL)

    def work(self, name: str, planned: Planned) -> str:
        """Be the handler of a job."""
        with self.run(name, planned) as run, self._undoing(name, run, planned["features"]):
            job, features = leveret.current_job(), planned["features"]

            def keep(step: str, value: object) -> None:
                self.ledger.note("kept", name, run=run, step=step, value=value)

            def effect(step: str) -> str:
                self.ledger.note("effect", name, run=run, step=step)
                return run

            if "steps" in features:
                keep("first", job.step("first", effect, "first"))
                _check_load(job.step("load", str, LOAD) if "large" in features else LOAD)
            if "undo" in features:
                keep("undo", self._charge_or_undo(name, effect))
            if "children" in features:
                keep(
                    "children",
                    self._run_children([with_load(each, features) for each in planned["children"]], features),
                )
            if "sleep" in features:
                keep("paid by", self._pay_in_time(name, effect))
                self._sleep(name)
                keep("sleep", None)
            if "receive" in features or ("letter" in features and not (self._folder / ANSWERED).exists()):
                keep("told", job.receive("go"))
            (self._pass_long if "long" in features else self._pass)(planned["seconds"])
            if "steps" in features:
                keep("last", job.step("last", effect, "last"))
        return name

    @contextmanager
    def _undoing(self, name: str, run: str, features: list[str]) -> Iterator[None]:
        """Reserve something before a `with` block, and release it if a cancellation reaches the job."""

        def effect(step: str) -> None:
            self.ledger.note("effect", name, run=run, step=step)

        job = leveret.current_job()
        try:
            if "catch" in features:
                job.step("reserve", effect, "reserve")
                self.ledger.note("kept", name, run=run, step="reserve", value=None)
            yield
        except leveret.JobCancelled, leveret.JobExpired:
            job.sleep("before the release", 0.1)
            job.undo("release", effect, "release")
            raise

    def _charge_or_undo(self, name: str, effect: Callable[[str], str]) -> str:
        def charge() -> str:
            if not (declined := self._folder / f"declined-{name}").exists():
                declined.touch()
                raise ValueError(name)
            return "charged"

        try:
            return leveret.current_job().step("charge", charge)
        except ValueError:
            return leveret.current_job().undo("undo", effect, "undo")

    @staticmethod
    def _pay_in_time(name: str, effect: Callable[[str], str]) -> str:
        """Pay within a deadline, which has passed in all later runs. For some jobs it is too short, or nearly so."""
        job = leveret.current_job()
        try:
            with job.timeout("payment", (0, 0.005, 0.25)[zlib.crc32(name.encode()) % 3]):
                return "card-" + job.step("card", effect, "card")
        except leveret.TimedOut:
            return "invoice-" + job.step("invoice", effect, "invoice")

    @staticmethod
    def _sleep(name: str) -> None:
        """Wait for a moment. For half of the jobs, it is a deadline that wakes them."""
        job = leveret.current_job()
        if zlib.crc32(name.encode()) % 2:
            job.sleep("sleep", 0.3)
            return
        with suppress(leveret.TimedOut), job.timeout("pause", 0.3):
            job.sleep("sleep", 86_400)

    def _run_children(self, children: list[Planned], features: list[str]) -> list[str]:
        def calls(group: list[Planned]) -> Iterator[Any]:
            for child in group:
                note_sending(self.ledger, child)
                yield (
                    self.app.tasks[task_name(child["features"])].options(**child["options"]).args(child["name"], child)
                )

        groups = [[child] for child in children] if "campaign" in features else [children]
        started = [leveret.current_job().start(f"children {n}", calls(group)) for n, group in enumerate(groups)]
        for child in children:
            self.ledger.note("sent", child["name"], id=None)
        ends = [end for group in started for end in group.ends()]
        for child, end in zip(children, ends, strict=True):
            self.ledger.note("saw", child["name"], by="parent", state=end.state)
        return [end.job.id for end in ends]


_sites: list[Site] = []


def django_work(name: str, planned: Planned) -> str:
    """Be the handler of Django's task, which must be a function of a module."""
    return _sites[0].work(name, planned)


def site_of_worker() -> Site:
    """Return the site of a process that runs in a day's folder."""
    if not _sites:
        settings = json.loads(Path(SETTINGS).read_text())
        _sites.append(Site(Path.cwd(), os.environ.get(OWN_URL) or settings["url"], settings["features"]))
    return _sites[0]


def __getattr__(name: str) -> leveret.App:
    """Return the apps for `leveret worker faults.application:app0 faults.application:app1`, in a day's folder."""
    if name not in {"app0", "app1"}:
        raise AttributeError(name)
    return site_of_worker().apps[int(name[-1])]
