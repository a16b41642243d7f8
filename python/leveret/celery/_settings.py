"""`app.conf`: Celery's settings under their new names, their old names, and a namespace."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from leveret._base.config import KEYS, kept, present
from leveret.celery._imports import by_name
from leveret.celery._noting import doctor_goes_on
from leveret.celery._refusals import REMEDIES, refusal
from leveret.celery.exceptions import ImproperlyConfigured
from leveret.errors import Unsupported

_DAY = timedelta(days=1)
_FOREVER = KEYS["keep_finished"].high
_RETRY_POLICY: dict[str, Any] = {"max_retries": 3, "interval_start": 0, "interval_step": 0.2, "interval_max": 1}
_FOLLOWED: dict[str, Any] = {
    **dict.fromkeys(("broker_url", "result_backend", "timezone", "task_routes", "task_queues")),
    **dict.fromkeys(("result_failure_expires", "task_annotations", "task_default_rate_limit")),
    **dict.fromkeys(("task_default_expires", "task_default_priority", "task_soft_time_limit", "task_time_limit")),
    **dict.fromkeys(("worker_concurrency", "worker_max_memory_per_child", "worker_max_tasks_per_child")),
    **dict.fromkeys(("task_acks_late", "task_always_eager", "task_eager_propagates", "task_ignore_result"), False),
    **dict.fromkeys(("task_store_eager_result", "task_store_errors_even_if_ignored", "task_track_started"), False),
    **dict.fromkeys(("enable_utc", "task_create_missing_queues", "worker_hijack_root_logger"), True),
    **dict.fromkeys(("imports", "include", "leveret_left_on_celery"), ()),
    **dict.fromkeys(("beat_cron_starting_deadline", "broker_use_ssl", "broker_login_method")),
    "broker_connection_max_retries": 100,
    "broker_connection_retry": True,
    "broker_connection_retry_on_startup": None,
    "broker_connection_timeout": 4,
    "beat_schedule": {},
    "beat_scheduler": "celery.beat:PersistentScheduler",
    "leveret_priorities": {},
    "result_expires": _DAY,
    "task_default_queue": "celery",
    "task_inherit_parent_priority": False,
    "task_publish_retry": True,
    "task_publish_retry_policy": {},
    "task_reject_on_worker_lost": None,
    "worker_log_format": "[%(asctime)s: %(levelname)s/%(processName)s] %(message)s",
    "worker_disable_rate_limits": False,
    "worker_pool": "prefork",
    "worker_soft_shutdown_timeout": 0,
    "worker_task_log_format": "[%(asctime)s: %(levelname)s/%(processName)s] %(task_name)s[%(task_id)s]: %(message)s",
}
"""The settings that apply, with their defaults."""
_FIXED: dict[str, Any] = {
    **dict.fromkeys(("broker_read_url", "broker_write_url", "broker_transport")),
    **dict.fromkeys(("broker_host", "broker_port", "broker_user", "broker_password", "broker_vhost")),
    **dict.fromkeys(("redis_backend_use_ssl", "redis_db", "redis_host", "redis_port", "redis_username")),
    **dict.fromkeys(("redis_password", "database_url", "security_key", "security_certificate", "worker_direct")),
    "task_allow_error_cb_on_chord_header": None,
    **dict.fromkeys(("task_serializer", "result_serializer"), "json"),
    **dict.fromkeys(("task_acks_on_failure_or_timeout", "task_acks_on_failure", "task_acks_on_timeout"), True),
    **dict.fromkeys(("task_retry_on_worker_lost", "worker_agent")),
    "task_protocol": 2,
    "worker_autoscaler": "celery.worker.autoscale:Autoscaler",
    "worker_consumer": "celery.worker.consumer:Consumer",
}
"""The settings that are refused with any other value. For None, any false value will do."""
_IGNORED: dict[str, Any] = {
    **dict.fromkeys(("result_accept_content", "result_compression", "task_compression", "result_persistent")),
    **dict.fromkeys(("broker_pool_limit", "broker_heartbeat", "result_extended")),
    **dict.fromkeys(("task_default_exchange", "task_default_routing_key", "task_queue_max_priority")),
    **dict.fromkeys(("task_send_sent_event", "worker_send_task_events", "worker_redirect_stdouts", "worker_state_db")),
    **dict.fromkeys(("beat_max_loop_interval", "beat_schedule_filename")),
    **dict.fromkeys(("broker_channel_error_retry", "broker_pool_acquire_timeout")),
    "accept_content": ("json",),
    "broker_transport_options": {},
    "result_backend_transport_options": {},
    "task_default_exchange_type": "direct",
    "worker_prefetch_multiplier": 4,
}
"""The settings that programs may read and set, and that change no outcome once `check` has passed."""
_DEFAULTS = _FOLLOWED | _FIXED | _IGNORED
_OLD = {
    "beat_schedule": "CELERYBEAT_SCHEDULE",
    "beat_scheduler": "CELERYBEAT_SCHEDULER",
    "database_url": "CELERY_RESULT_DBURI",
    "result_expires": "CELERY_TASK_RESULT_EXPIRES",
    "task_eager_propagates": "CELERY_EAGER_PROPAGATES_EXCEPTIONS",
    "task_serializer": "CELERY_TASK_SERIALIZER",
    "task_soft_time_limit": "CELERYD_TASK_SOFT_TIME_LIMIT",
    "task_time_limit": "CELERYD_TASK_TIME_LIMIT",
    "worker_direct": "CELERY_WORKER_DIRECT",
}
_NOT_OF_CELERY = {
    *("task_default_expires", "CELERY_ENABLE_UTC", "CELERY_BEAT_CRON_STARTING_DEADLINE"),
    *("CELERYD_DISABLE_RATE_LIMITS", "CELERY_PUBLISH_RETRY", "CELERY_PUBLISH_RETRY_POLICY"),
}
"""The names that apply here, although Celery does not know them."""
_PREFIXES = ("global_keyprefix", "queue_name_prefix")
_VARIABLES = {"broker_url": "CELERY_BROKER_URL", "result_backend": "CELERY_RESULT_BACKEND"}
_OF_CELERY = re.compile(r"(beat|broker|control|database|event|redis|result|task|worker)_|CELERY(D|BEAT)?_|BROKER_")
"""How the names of Celery's settings begin."""
_ABSENT: Any = object()


def _old_name(name: str) -> str:
    group, _, rest = name.upper().partition("_")
    by_group = {"BROKER": name.upper(), "TASK": f"CELERY_{rest}", "WORKER": f"CELERYD_{rest}"}
    return _OLD.get(name) or by_group.get(group, f"CELERY_{name.upper()}")


_OLD_NAMES = {name: _old_name(name) for name in _DEFAULTS}
_NEW_NAMES = {old: name for name, old in _OLD_NAMES.items()}


def as_seconds(value: Any) -> float | None:
    """Return a number, its text or a timedelta in seconds. None stays None."""
    if value is None or value == "":
        return None
    return value.total_seconds() if isinstance(value, timedelta) else float(value)


def _refusal_of(name: str, value: Any, key: str) -> Unsupported | None:
    """Return the error for a setting that would change an outcome. `key` is its name as the program has written it."""
    if name in _FIXED and value not in (None, _FIXED[name]) and (value or _FIXED[name] is not None):
        chosen = f"{value} in " if name.endswith("_serializer") else ""  # other values may be secrets
        return refusal(f"{chosen}the setting {key}", name if name in REMEDIES else name.removeprefix("task_"))
    if name == "task_default_exchange_type" and value == "fanout":
        return refusal("a fanout exchange", "exchange")
    if name.endswith("_transport_options") and value and any(map(value.get, _PREFIXES)):
        return refusal(f"the prefix in {key}", remedy="give the application a database or a file of its own")
    return None


def _read(source: Any, key: str) -> Any:
    if issubclass(type(source), Mapping):  # `isinstance` would ask Django's lazy settings for their class
        return cast("Mapping[str, Any]", source).get(key, _ABSENT)
    return getattr(source, key, _ABSENT)


def _keys(source: Any) -> list[str]:
    found: Iterable[object] = source if issubclass(type(source), Mapping) else dir(source)
    return [key for key in found if isinstance(key, str)]


class Settings:
    """The settings of an app, as attributes and as items. Each is looked up when it is read."""

    def __init__(self, first_use: Callable[[], None]) -> None:
        vars(self).update(changes={}, _source=None, _prefix="", _added=[], _first_use=first_use, _own={})

    if TYPE_CHECKING:
        changes: dict[str, Any]
        _source: Any
        _prefix: str
        _added: list[Any]
        _first_use: Callable[[], None] | None
        _own: dict[str, Any]

    def use(self, source: Any, namespace: str | None) -> None:
        """Read settings from an object, a mapping, or the name of one. The name is imported at the first use."""
        vars(self).update(_source=source, _prefix=f"{namespace.rstrip('_')}_" if namespace else self._prefix)

    def add_defaults(self, source: Any) -> None:
        """Add a mapping, or a function that returns one, for the settings that nothing else has."""
        self._added.insert(0, source)

    def load(self) -> None:
        """Import what is named, and tell the app of the first use."""
        if (
            self._first_use is not None
            and self._source is None
            and (module := present().variables.get("CELERY_CONFIG_MODULE"))
        ):
            self.use(module, None)
        if isinstance(self._source, str):
            self.use(by_name(self._source), None)
        if (first_use := self._first_use) is not None:
            vars(self)["_first_use"] = None
            first_use()

    @property
    def is_loaded(self) -> bool:
        """Whether a setting was read."""
        return self._first_use is None

    def _name(self, key: str) -> str:
        """Return a setting's new name."""
        short = key[len(self._prefix) :].lower()
        if self._prefix and key.upper().startswith(self._prefix.upper()):
            return short if short in _DEFAULTS else key
        return _NEW_NAMES.get(key, key)

    def _given(self, name: str) -> Any:
        """Return what the program has set."""
        if self._first_use is not None or type(self._source) is str:
            self.load()
        if name in _VARIABLES:
            variables = found.variables if (found := kept()) else os.environ  # `present` makes a system call
            if value := variables.get(_VARIABLES[name]):
                return value
        value = self.changes.get(name, _ABSENT)
        if value is not _ABSENT or (self._source is None and not self._added):
            return value
        key = self.spelled(name)
        for source in self._sources():
            if (value := _read(source, key)) is not _ABSENT or (value := _read(source, name)) is not _ABSENT:
                break
        return value

    def spelled(self, name: str) -> str:
        """Return the name that a setting has in the sources, besides its new one."""
        if not self._prefix:
            return _OLD_NAMES.get(name, name)
        return (self._prefix + name).upper() if self._prefix.isupper() else self._prefix + name

    def _sources(self) -> Iterator[Any]:
        yield self._source
        for place, source in enumerate(self._added):
            if callable(source):
                self._added[place] = source()
            yield self._added[place]

    def __getitem__(self, key: str) -> Any:
        return self.value(self._name(key))

    def value(self, name: str) -> Any:
        """Return a setting by its new name."""
        value = self._given(name)
        if value is _ABSENT:
            value = _DEFAULTS[name]
            if isinstance(value, dict):  # programs add to the default
                return self._own.setdefault(name, {})
        return value

    def __setitem__(self, key: str, value: Any) -> None:
        name = self._name(key)
        if name in _FIXED and self.is_loaded and (error := _refusal_of(name, value, key)):  # `check` may have run
            with doctor_goes_on():
                raise error
        self.changes[name] = value

    def __delitem__(self, key: str) -> None:
        self.changes.pop(self._name(key), None)

    def __getattr__(self, key: str) -> Any:
        try:
            return self[key] if key[0] != "_" else vars(self)[key]
        except KeyError:
            raise AttributeError(f"leveret.celery has no setting {key!r}") from None

    def __setattr__(self, key: str, value: Any) -> None:
        self[key] = value

    def __delattr__(self, key: str) -> None:
        del self[key]

    def __contains__(self, key: str) -> bool:
        return self.get(key, _ABSENT) is not _ABSENT

    def __iter__(self) -> Iterator[str]:
        return iter(_DEFAULTS | self.changes)

    def get(self, key: str, default: Any = None) -> Any:
        """Return a setting, or the default if there is none of this name."""
        try:
            return self[key]
        except KeyError:
            return default

    def setdefault(self, key: str, default: Any = None) -> Any:
        """Set a setting if there is none of this name, and return its value."""
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, *others: Any, **values: Any) -> None:
        """Set several settings, as `dict.update` does."""
        for key, value in dict[str, Any](*others, **values).items():
            self[key] = value

    def ignored(self) -> list[str]:
        """Return the settings that the program has set, and that have no effect."""
        self.load()
        keys = {key for source in (self.changes, *self._sources()) for key in _keys(source)}
        used = {key for name in (*_FOLLOWED, *_FIXED) for key in (name, self.spelled(name))}
        return sorted(
            key
            for key in keys - used
            if key in _IGNORED or _OF_CELERY.match(key) or key.startswith(self._prefix or " ")
        )

    def _misnamed(self) -> list[str]:
        """Return a warning for each setting that would apply, but has its old name although there is a namespace."""
        names = {key: _NEW_NAMES[key] for key in self.ignored() if _NEW_NAMES.get(key, "") in _FOLLOWED | _FIXED}
        return [
            f"{key} has no effect with a namespace; if it should apply, write {self.spelled(name)}"
            for key, name in names.items()
            if self._given(name) is _ABSENT
        ]

    def warnings(self) -> list[str]:
        """Return a warning for each setting that applies only in Celery because of its name, or only here."""
        found = self._misnamed()
        for name, default in _FOLLOWED.items():
            key = self.spelled(name)
            if all(_read(source, key) is _ABSENT for source in self._sources()):
                key = name
            if (name if self._prefix or name in _NOT_OF_CELERY else key) in _NOT_OF_CELERY and self[name] != default:
                effect = "jobs that wait longer are dropped" if name == "task_default_expires" else f"it sets {name}"
                found.append(f"Celery ignores {key}, but with Leveret {effect}; remove it unless you want that")
        return found

    def status(self) -> tuple[str, str]:
        """Return what `leveret doctor` says of the settings."""
        ignored, warnings = self.ignored(), self.warnings()
        found = f"these have no effect with Leveret: {', '.join(ignored)}" if ignored else "all apply"
        return "warning" if warnings else "ok", "; ".join([found, *warnings])

    def seconds_to_keep(self) -> int | None:
        """Return `keep_finished` for `result_expires`. None if the day for which Leveret keeps results is enough."""
        wanted = max(as_seconds(self.result_expires) or _FOREVER, as_seconds(self.result_failure_expires) or 0)
        return math.ceil(min(wanted, _FOREVER)) if self.result_backend and wanted > _DAY.total_seconds() else None

    def seconds_to_send(self) -> float | None:
        """Return for how long Celery would try to reach the broker. None if it would not give up."""
        policy = _RETRY_POLICY | dict[str, Any](self.task_publish_retry_policy or ())
        retries = policy["max_retries"] if self.task_publish_retry else 0
        if retries is None or not (timeout := as_seconds(self.broker_connection_timeout)):
            return None
        pauses = (policy["interval_start"] + policy["interval_step"] * each for each in range(int(retries)))
        return timeout + float(sum(min(pause, policy["interval_max"]) for pause in pauses))

    def retries_at_start(self) -> float:
        """Return how often a worker that starts tries again to reach its broker."""
        wanted, most = self.broker_connection_retry_on_startup, self.broker_connection_max_retries
        if not (self.broker_connection_retry if wanted is None else wanted):
            return 0
        return math.inf if most is None else int(most)

    def refused(self) -> dict[str, str]:
        """Return the error of each setting that would change an outcome, and that leveret.celery does not follow."""
        found: dict[str, str] = {}
        for name in _FIXED | _IGNORED:
            value = self[name]
            key = self.spelled(name) if self._prefix and name not in self.changes else name
            if error := _refusal_of(name, value, key):
                found[name] = str(error)
        return found

    def check(self) -> None:
        """Raise Unsupported, with a line for each setting that is refused."""
        if refused := self.refused():
            with doctor_goes_on():
                raise Unsupported("\n".join(refused.values()))
        if not self.enable_utc and not self.timezone:
            with doctor_goes_on():
                raise ImproperlyConfigured("cannot use enable_utc=False without a time zone: set timezone")


for _name in _FOLLOWED:  # each send reads several, and `__getattr__` takes three times as long
    setattr(Settings, _name, property(partial(Settings.value, name=_name)))
