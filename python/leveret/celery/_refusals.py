"""What Celery has and this package does not, each with its remedy."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from leveret.errors import Unsupported

if TYPE_CHECKING:
    from collections.abc import Callable

_MANUAL = 'see "Moving from Celery" in the manual for what leveret.celery has'
_BY_REMEDY = {
    "arguments travel as JSON, which keeps dataclasses, paths and dates; leave the serializer out": (
        "serializer task_serializer result_serializer"
    ),
    "give the task a rate_limit": "rate_limit",
    "call update_state, or log it": "send_event",
    "send to queues by their names": (
        "exchange exchange_type routing_key router Broadcast task_default_exchange_type worker_direct"
    ),
    "use app.leveret.queues(), and the commands `leveret jobs list` and `leveret purge`": (
        "amqp broker_connection connection connection_for_read connection_for_write connection_or_acquire pool "
        "producer producer_or_acquire producer_pool publisher"
    ),
    "use the signal worker_process_init, middleware, or leveret.current_job().cancelled": (
        "bootsteps steps user_options Request Strategy worker control_command broadcast worker_consumer worker_agent "
        "celeryd_after_setup worker_shutting_down "
        "beat_embedded_init worker_before_create_process heartbeat_sent task_received task_rejected task_unknown "
        "task_internal_error eventlet_pool_started eventlet_pool_preshutdown eventlet_pool_postshutdown"
    ),
    "use a crontab and a task that checks first, or leveret.App(schedules=…)": (
        "beat beat_scheduler solar BaseSchedule nowfun relative is_due remaining_estimate"
    ),
    "use steps and children: leveret.current_job().call(…) and .start(…)": (
        "add_to_chord stamp StampingVisitor revoke_by_stamped_headers children collect "
        "task_allow_error_cb_on_chord_header"
    ),
    "to end a chain early, raise leveret.celery.exceptions.Ignore": "callbacks chain chord errbacks",
    "give a fixed number with -c": "worker_autoscaler",
    "leave it out; jobs have Leveret's own format": "task_protocol",
    "use AsyncResult and update_state, or a table of your own": "backend",
    "keep result.as_tuple(), and call result_from_tuple": "save restore delete",
    "workers do not report this; use the dashboard, or `leveret jobs list`": (
        "scheduled reserved registered revoked query_task events"
    ),
    "write all that the connection needs into broker_url": (
        "broker_read_url broker_write_url broker_transport broker_host broker_port broker_user "
        "broker_password broker_vhost"
    ),
    "write all that the connection needs into result_backend": (
        "redis_backend_use_ssl redis_db redis_host redis_port redis_username redis_password database_url"
    ),
    "sign messages with LEVERET_SIGNING_KEYS": "setup_security security_key security_certificate",
    "set acks_late=True, and call self.retry() where a failed job should run again": (
        "retry_on_worker_lost acks_on_failure_or_timeout acks_on_failure acks_on_timeout"
    ),
    "pydantic models travel as they are; pass the model, and leave the option out": "pydantic",
    "run the command `leveret celery`": "start worker_main Worker WorkController Beat bin apps",
    'run the command `leveret celery`, as in: watchfiles --filter python "leveret celery -A APP worker"': "__main__",
    "use the fixtures of leveret.celery.contrib.pytest, or leveret.testing.Engine(app.leveret)": "manager mocks",
    "call AsyncResult.revoke, and let the task check leveret.current_job().cancelled": "abortable",
    "Leveret never raises it or warns with it; leave it out": (
        "AlreadyRegistered AlwaysEagerIgnored BackendError BackendGetMetaError BackendStoreError CeleryWarning "
        "CDeprecationWarning CPendingDeprecationWarning DuplicateNodenameWarning FixupWarning IncompleteStream "
        "InvalidTaskError NotConfigured SecurityError SecurityWarning Terminated"
    ),
    "stop the worker with SIGTERM": "WorkerShutdown WorkerTerminate shutdown",
    "use leveret.celery.current_app": "app_or_default default_app",
    "use the module logging, or TaskFormatter of leveret.celery.utils.log": "ColorFormatter LoggingProxy base_logger",
    "use the sets of leveret.celery.states, such as READY_STATES": "precedence",
}
REMEDIES = {name: remedy for remedy, names in _BY_REMEDY.items() for name in names.split()}
"""By Celery's name for a setting, an option, an attribute or a module."""
_RARE = (
    "AsyncResult add_around add_consumer add_trail annotate annotations append_to_list_option as_execution_options "
    "as_list autoscale bind bugreport build_graph cancel_consumer clear clock conf config_from_cmdline "
    "default_connection default_producer disable_events discard either election enable_events exists "
    "extend_list_option flatten_links from_config get_leaf graph heartbeat hello iter_native iterdeps log "
    "maybe_reraise memdump memsample objgraph on_after_fork parent_id pool_grow pool_restart pool_shrink "
    "prepare_config register_type registered_tasks remove replace replaced_task_nesting report reprcall request_stack "
    "resultrepr_maxsize root_id select_queues send_events shadow_name signature_from_request stamp_links "
    "stamped_headers stamps start_strategy subclass_with_self subtask_from_request supports_native_join taskset then "
    "thread_oid throw time_limit trail type_checker update uses_utc_timezone abstract"
)
ATTRIBUTES = {*_RARE.split(), *REMEDIES}
"""The attributes of Celery's objects that some object here lacks."""


def refusal(what: str, name: str = "", remedy: str = "") -> Unsupported:
    """Return the error for something of Celery's. The remedy is the given one, or else that of `name`."""
    return Unsupported(f"cannot use {what} with leveret.celery: {remedy or REMEDIES.get(name, _MANUAL)}")


class _NoAttribute(Unsupported, AttributeError):  # noqa: N818 - as its base
    """Both, because programs ask with `hasattr` for attributes of their own, such as `connection`."""


class Refusing:
    """An object that raises with the remedy for an attribute that only Celery's has."""

    if not TYPE_CHECKING:  # otherwise type checkers would accept every name

        def __getattr__(self, name: str) -> object:
            if hasattr(type(self), name):  # a property has raised AttributeError, which Python has dropped
                return object.__getattribute__(self, name)
            if name == "user_options" and "celery.bin.celery" in sys.modules:  # Celery's command reads this first
                raise _NoAttribute(str(refusal("Celery's own command", "__main__")))
            if name in ATTRIBUTES:
                raise _NoAttribute(str(refusal(f"{type(self).__name__}.{name}", name)))
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}; {_MANUAL}")


def missing_in(module: str) -> Callable[[str], object]:
    """Return a module's `__getattr__`. `from … import` would drop the text of an AttributeError."""

    def find(name: str) -> object:
        if name in REMEDIES:
            raise refusal(f"{module}.{name}", name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}; {_MANUAL}")

    return find


class MissingModules:
    """The last finder of imports. It gives the remedy for Celery's other modules."""

    @staticmethod
    def find_spec(name: str, *_where: object) -> None:
        """Raise ModuleNotFoundError for a module of this package."""
        if name.startswith("leveret.celery."):
            raise ModuleNotFoundError(str(refusal(f"the module {name}", name.rpartition(".")[2])), name=name)
