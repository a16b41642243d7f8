"""The settings that an app sets while it is imported, as `load_dotenv()` does.

A worker imports no app itself, but it reads and checks the jobs. So its first child process reports the environment
variables that the apps changed, and exits. The worker takes them and starts its processes again.

The same file tells the worker that a child has stopped it, because a lifespan has ended early.
"""

from __future__ import annotations

import json
import os
import signal
from typing import TYPE_CHECKING, Self

from leveret._base.config import KEYS, keep_directory
from leveret._programs.loading import load_app
from leveret._tasks.publishing import SendingConnection, connection_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret.app import App

_URL = KEYS["url"].variable
_STOPPED = b"{}\n"
"""No settings, and a mark that stays if another child writes `{}`."""
_NOT_OF_WORKERS = {"app", "dashboard_password", "publish_deadline", "batch_bytes", "linger"}
_VARIABLES = (
    *(key.variable for key in KEYS.values() if key.name not in _NOT_OF_WORKERS),
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
)


def load_apps(targets: Sequence[str], *, one_url: bool) -> list[App]:
    """Import a worker's apps. With `one_url` they send to the worker's LEVERET_URL, whatever they set."""
    url = os.environ.get(_URL, "")
    SendingConnection.in_worker = True
    keep_directory()
    apps = [load_app(target) for target in targets]
    if one_url:
        os.environ[_URL] = url
        for app in apps:
            connection_of(app).send_to(url)
    return apps


class SettingsChanged(Exception):  # noqa: N818 - not an error
    """The apps have changed settings, and the worker knows them. The child process must exit."""


class Report:
    """The worker's side: files in memory that child processes inherit. Use it in a `with` block."""

    def __enter__(self) -> Self:
        from leveret import _core

        try:
            self.descriptor = _core.memory_file("leveret-settings")
            self.log = _core.memory_file("leveret-log")
        except OSError as error:
            raise OSError(
                f"cannot start a worker: {error.strerror}; let the sandbox allow the system call memfd_create"
            ) from None
        return self

    def __exit__(self, *_error: object) -> None:
        os.close(self.descriptor)
        os.close(self.log)

    def was_stopped(self) -> bool:
        """Return whether a child has stopped the worker."""
        return _was_stopped(self.descriptor)

    def take(self) -> list[str]:
        """Set the reported variables in this process, and return their names."""
        changed: dict[str, str] = json.loads(os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0) or "{}")
        for name, value in changed.items():
            if value:
                os.environ[name] = value
            else:
                os.environ.pop(name, None)
        return list(changed)


class Reporter:
    """A child's side. Create it before the apps are imported."""

    def __init__(self, descriptor: int) -> None:
        """Note the settings as the worker has them."""
        os.set_inheritable(descriptor, False)  # noqa: FBT003 - positional only
        self._descriptor = descriptor
        self._worker = os.getppid()
        self._before = _settings()

    @property
    def _first(self) -> bool:
        """A worker that runs keeps its settings, also if a later process finds an edited file."""
        return os.fstat(self._descriptor).st_size == 0

    def check(self) -> None:
        """Report what has changed, if anything has, and raise SettingsChanged."""
        changed = {name: value for name, value in _settings().items() if value != self._before[name]}
        if self._first and changed.keys() - {_URL}:  # the worker learns the URL anyway
            os.pwrite(self._descriptor, json.dumps(changed).encode(), 0)
            raise SettingsChanged

    def close(self) -> None:
        """Check for the last time."""
        self.check()
        if self._first:
            os.pwrite(self._descriptor, b"{}", 0)

    def stop_worker(self) -> None:
        """Make the worker stop as after SIGTERM, but exit with an error."""
        if not _was_stopped(self._descriptor):  # a second signal would end the grace period
            os.pwrite(self._descriptor, _STOPPED, 0)
            os.kill(self._worker, signal.SIGTERM)


def _was_stopped(descriptor: int) -> bool:
    return os.pread(descriptor, len(_STOPPED), 0) == _STOPPED


def _settings() -> dict[str, str]:
    found = {name: os.environ.get(name, "") for name in _VARIABLES}
    # Signing keys of white space alone are refused. They must not turn signing off.
    return {name: value if name == KEYS["signing_keys"].variable else value.strip() for name, value in found.items()}
