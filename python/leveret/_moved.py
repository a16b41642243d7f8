"""Keeps the module names of earlier releases importable, for their programs and their pickles."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import ModuleType

MOVED = {
    "leveret._base.branches": "leveret._workflows.asyncio_support.branches",
    "leveret._base.waiting": "leveret._workflows.waiting",
    "leveret._child": "leveret._programs.child",
    "leveret._clock": "leveret._base.clock",
    "leveret._errors": "leveret._base.errors",
    "leveret._jobs.sent_jobs": "leveret._workflows.step_functions",
    "leveret._jobs.step_errors": "leveret._workflows.journal.step_errors",
    "leveret._tasks.child_ends": "leveret._workflows.children.ends",
    "leveret._tasks.child_jobs": "leveret._workflows.children.groups",
    "leveret._tasks.children": "leveret._workflows.children",
    "leveret._tasks.failures": "leveret._workflows.replay.failures",
    "leveret._tasks.kept": "leveret._workflows.journal.entries",
    "leveret._tasks.mistakes": "leveret._workflows.run",
    "leveret._tasks.running_steps": "leveret._workflows.asyncio_support.running_steps",
    "leveret._tasks.step_functions": "leveret._workflows.step_functions",
    "leveret._tasks.steps": "leveret._workflows.steps",
    "leveret._tasks.turns": "leveret._workflows.asyncio_support.replay_order",
    "leveret._tasks.undos": "leveret._workflows.replay.undos",
    "leveret._tasks.waits": "leveret._workflows.waits",
    "leveret._time": "leveret._base.durations",
    "leveret._workflows.blocks": "leveret._workflows.asyncio_support.timeout_scopes",
    "leveret._workflows.branches": "leveret._workflows.asyncio_support.branches",
    "leveret._workflows.catching": "leveret._workflows.replay.catching",
    "leveret._workflows.child_ends": "leveret._workflows.children.ends",
    "leveret._workflows.child_jobs": "leveret._workflows.children.groups",
    "leveret._workflows.child_limits": "leveret._workflows.children.limits",
    "leveret._workflows.descendants": "leveret._workflows.children.descendants",
    "leveret._workflows.failures": "leveret._workflows.replay.failures",
    "leveret._workflows.insides": "leveret._workflows.asyncio_support.internals",
    "leveret._workflows.kept": "leveret._workflows.journal.entries",
    "leveret._workflows.mistakes": "leveret._workflows.run",
    "leveret._workflows.places": "leveret._workflows.asyncio_support.timeout_scopes",
    "leveret._workflows.progress": "leveret._workflows.run",
    "leveret._workflows.room": "leveret._workflows.journal.journal",
    "leveret._workflows.running_steps": "leveret._workflows.asyncio_support.running_steps",
    "leveret._workflows.sent_jobs": "leveret._workflows.step_functions",
    "leveret._workflows.step_errors": "leveret._workflows.journal.step_errors",
    "leveret._workflows.timeouts": "leveret._workflows.asyncio_support.timeouts",
    "leveret._workflows.timers": "leveret._workflows.asyncio_support.timers",
    "leveret._workflows.turns": "leveret._workflows.asyncio_support.replay_order",
    "leveret._workflows.undos": "leveret._workflows.replay.undos",
    "leveret._workflows.versions": "leveret._workflows.journal.versions",
    "leveret._workflows.ways": "leveret._workflows.asyncio_support.divergence",
    "leveret.annotations": "leveret._types.annotations",
    "leveret.around": "leveret._handlers.middleware_chain",
    "leveret.arrivals": "leveret._jobs.receiver",
    "leveret.celery_words": "leveret._base.celery_hints",
    "leveret.chunks": "leveret._jobs.result_chunks",
    "leveret.collect": "leveret._jobs.collect",
    "leveret.config": "leveret._base.config",
    "leveret.connection": "leveret._jobs.connection",
    "leveret.contract": "leveret._types.reference_codec",
    "leveret.coroutines": "leveret._handlers.coroutines",
    "leveret.current": "leveret._tasks.current_job",
    "leveret.dashboard.application": "leveret.dashboard.wsgi",
    "leveret.dashboard.asked": "leveret.dashboard.filters",
    "leveret.dashboard.hiding": "leveret.dashboard.redaction",
    "leveret.dashboard.queues": "leveret._admin.queues.totals",
    "leveret.dashboard.shared": "leveret.dashboard.cache",
    "leveret.dashboard.watch": "leveret.dashboard.poller",
    "leveret.declare": "leveret._tasks.declare",
    "leveret.decoding": "leveret._types.decoding",
    "leveret.encoding": "leveret._types.encoding",
    "leveret.ends": "leveret._handlers.ended_hooks",
    "leveret.failures": "leveret._handlers.tracebacks",
    "leveret.find": "leveret._admin.jobs.search",
    "leveret.find_ahead": "leveret._admin.jobs.read_ahead",
    "leveret.find_dead": "leveret._admin.actions.dead_jobs",
    "leveret.find_job": "leveret._admin.jobs.lookup",
    "leveret.find_queues": "leveret._admin.queues.listing",
    "leveret.fits": "leveret._types.compatibility",
    "leveret.handler": "leveret._handlers.handler",
    "leveret.headers": "leveret._options.headers",
    "leveret.health": "leveret._monitoring.server",
    "leveret.ids": "leveret._base.job_ids",
    "leveret.job": "leveret._jobs.job",
    "leveret.keys": "leveret._options.keys",
    "leveret.limits": "leveret._handlers.interrupts",
    "leveret.loading": "leveret._programs.loading",
    "leveret.metrics": "leveret._monitoring.metrics",
    "leveret.metrics_queues": "leveret._monitoring.broker_metrics",
    "leveret.middleware": "leveret._tasks.middleware",
    "leveret.once": "leveret._options.idempotency",
    "leveret.overview": "leveret._admin.info",
    "leveret.parameters": "leveret._types.arguments",
    "leveret.registry": "leveret._tasks.registry",
    "leveret.results": "leveret._jobs.outcomes",
    "leveret.schedules.__main__": "leveret._programs.scheduler",
    "leveret.schedules.cron": "leveret._tasks.cron",
    "leveret.schedules.dead": "leveret._admin.actions.retention",
    "leveret.schedules.definition": "leveret._tasks.schedule",
    "leveret.schedules.ends": "leveret.schedules.outcomes",
    "leveret.schedules.habits": "leveret._tasks.cron_hints",
    "leveret.schedules.keeper": "leveret.schedules.leader",
    "leveret.schedules.known": "leveret.schedules.state",
    "leveret.schedules.late": "leveret.schedules.lateness",
    "leveret.schedules.outgoing": "leveret.schedules.middleware",
    "leveret.schedules.packets": "leveret.schedules.batches",
    "leveret.schedules.queues": "leveret._admin.actions.pauses",
    "leveret.schedules.runs": "leveret.schedules.run_now",
    "leveret.schedules.ticks": "leveret._base.tick_ids",
    "leveret.schedules.unknown": "leveret.schedules.unknown_zones",
    "leveret.sender": "leveret._tasks.sender",
    "leveret.sends": "leveret._tasks.publishing",
    "leveret.sentry": "leveret._handlers.sentry",
    "leveret.settings": "leveret._options.settings",
    "leveret.shapes": "leveret._types.shapes",
    "leveret.signature": "leveret._types.signature",
    "leveret.tasks": "leveret._tasks.task",
    "leveret.telemetry": "leveret._handlers.observers",
    "leveret.typed": "leveret._types.type_tags",
    "leveret.waiting": "leveret._base.blocking",
    "leveret.whereabouts": "leveret._jobs.states",
    "leveret.why": "leveret._admin.jobs.diagnose",
    "leveret.words": "leveret._types.names",
}


class _OldNames:
    """A finder and loader that gives the moved module itself for its old name. Python asks it last."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        del path, target
        # `importlib.abc.Loader` takes 10 ms to import, and Python does not require it as a base class.
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        del spec

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


sys.meta_path.append(_OldNames())
