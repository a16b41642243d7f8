"""Passwords that a database backend supplies, such as IAM tokens.

They expire, and a worker's main process connects without Django. So they go through a file that libpq reads at each
login, and each process with Django keeps it up to date.
"""

from __future__ import annotations

import hashlib
import logging
import os
import stat
import tempfile
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING

from django.core.exceptions import ImproperlyConfigured

if TYPE_CHECKING:
    from collections.abc import Callable

_RENEW_EVERY = 60.0
_log = logging.getLogger("leveret")


def password_file(login: str, password: str, ask: Callable[[], str]) -> str:
    """Return the path of a file with the password, and start a thread that renews it. `login` names user and server."""
    folder = Path(tempfile.gettempdir(), f"leveret-passwords-{os.geteuid()}")
    file = folder / hashlib.sha256(login.encode()).hexdigest()

    def renew() -> None:
        while True:
            time.sleep(_RENEW_EVERY)
            try:
                _write(file, ask())
            except Exception as error:  # noqa: BLE001 - the backend's own
                _log.warning("cannot renew the broker's password: %s; trying again in %g s", error, _RENEW_EVERY)

    _write(file, password)
    threading.Thread(target=renew, name="leveret-password", daemon=True).start()
    return str(file)


def _write(file: Path, password: str) -> None:
    file.parent.mkdir(0o700, exist_ok=True)
    found = file.parent.lstat()
    if found.st_uid != os.geteuid() or found.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise ImproperlyConfigured(
            f"cannot keep the database's password in {file.parent}: other users have access; remove it, or set TMPDIR"
        )
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=file.parent, delete=False) as new:
        new.write("*:*:*:*:" + password.replace("\\", "\\\\").replace(":", "\\:") + "\n")
    Path(new.name).replace(file)
