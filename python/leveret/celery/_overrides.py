"""The methods of Celery's classes that Leveret never calls. An application's override of one has no effect."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import TYPE_CHECKING, Any

from leveret.celery._refusals import refusal
from leveret.celery.app.base import Celery
from leveret.celery.app.control import Control, Inspect
from leveret.celery.app.task import Task
from leveret.celery.canvas import Signature
from leveret.celery.result import AsyncResult, ResultSet
from leveret.celery.schedules import crontab, schedule

if TYPE_CHECKING:
    from collections.abc import Iterator

_OF_SCHEDULES = "is_due maybe_make_aware now remaining_estimate to_local tz utc_enabled"
UNCALLED: dict[type, str] = {
    Task: "AsyncResult _get_app _get_exec_options _get_request add_around add_to_chord add_trail annotate bind "
    "pop_request push_request send_event shadow_name signature_from_request start_strategy subtask_from_request",
    AsyncResult: "_get_task_meta _iter_meta _maybe_reraise_parent_error _maybe_set_cache _on_fulfilled _parents "
    "_set_cache _to_remote_traceback as_list build_graph children collect exists get_leaf graph iterdeps maybe_reraise "
    "maybe_throw revoke_by_stamped_headers supports_native_join then throw",
    ResultSet: "_failed_join_report _iter_meta _on_ready _set_ready_barrier backend clear delete discard iter_native "
    "join join_native maybe_reraise remove supports_native_join then update",
    Celery: "AsyncResult Beat GroupResult WorkController Worker _acquire_connection _acquire_producer "
    "_add_periodic_task _after_fork _autodiscover_tasks _autodiscover_tasks_from_fixups _autodiscover_tasks_from_names "
    "_backend _canvas _connection _ensure_after_fork _finalize_pending_conf _get_backend _get_default_loader "
    "_load_config _rgetattr _sig_to_periodic_task_entry _task_from_fun _warn_duplicate_task_name "
    "_warn_if_duplicate_task_name amqp amqp_cls annotations backend backend_cls broker_connection bugreport "
    "config_from_cmdline connection connection_for_read connection_for_write connection_or_acquire control_cls "
    "create_task_cls default_connection default_producer either events events_cls loader loader_cls log log_cls now "
    "pool prepare_config producer_or_acquire producer_pool registry_cls select_queues setup_security start "
    "subclass_with_self thread_oid timezone type_checker uses_utc_timezone worker_main",
    Signature: "AsyncResult _add_body_callbacks _app_of _apply_async _apply_tasks _body_options _descend _freeze_gid "
    "_freeze_group_tasks _freeze_tasks _freeze_unroll _get_app _merge _prepared _stamp_headers _unpack_args "
    "_unroll_body _unroll_chords _unroll_tasks _with_list_option append_to_list_option election extend_list_option "
    "flatten_links from_dict parent_id prepare_steps register_type replace reprcall root_id run stamp stamp_links "
    "unchain_tasks",
    Control: "_after_fork add_consumer autoscale broadcast cancel_consumer disable_events election enable_events "
    "heartbeat pool_grow pool_restart pool_shrink rate_limit revoke_by_stamped_headers shutdown time_limit",
    Inspect: "_prepare _request clock conf hello memdump memsample objgraph query_task registered registered_tasks "
    "report reserved revoked scheduled",
    crontab: f"{_OF_SCHEDULES} _delta_to_next _expand_cronspec remaining_delta",
    schedule: f"{_OF_SCHEDULES} human_seconds",
}
"""For each class: what only Celery's has, and what this one has for applications but does not use itself."""


def complaint(kind: type, name: str) -> str:
    """Return the error for a class that has its own attribute of this name. Empty if that takes effect."""
    for base, names in UNCALLED.items():
        if issubclass(kind, base) and name in names.split():
            remedy = "Leveret never calls it; move its code to a method that you call or to a hook, or rename it"
            return str(refusal(f"an override of {base.__name__}.{name}", remedy=remedy))
    return ""


def _derived(kind: type) -> Iterator[type]:
    below: list[type] = kind.__subclasses__()
    for each in below:
        yield each
        yield from _derived(each)


def loaded_overrides() -> Iterator[tuple[Path, int, str]]:
    """Yield file, line and error of each such method in the classes that are loaded, and in their mixins."""
    for base, names in UNCALLED.items():
        for kind in _derived(base):
            for name in names.split():
                found: Any = inspect.getattr_static(kind, name, None)
                function = inspect.unwrap(getattr(found, "fget", None) or getattr(found, "func", found))
                if inspect.isfunction(function) and not function.__module__.startswith(("celery.", "leveret.")):
                    yield Path(function.__code__.co_filename), function.__code__.co_firstlineno, complaint(kind, name)
