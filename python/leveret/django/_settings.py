"""The setting LEVERET: its keys, and the broker that it names."""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import quote, urlencode

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from leveret._base import config

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

QUEUE_READER = "leveret.django.queue."
"""The start of the names of tasks that exist only so that workers read their queues."""
OF_CONNECTION = ("batch_bytes", "keep_finished", "linger", "publish_deadline", "results")
OF_APP = ("full_names", "include", "keep_dead", "name")
"""These and those of the connection go to `App` as they are."""
_KEYS = (
    *OF_CONNECTION,
    *OF_APP,
    *("checks", "dashboard", "database", "defaults", "lifespan", "middleware", "schedules", "schema", "url"),
)
_OF_DASHBOARD = ("hide", "history", "read_only")
_NOT_OF_LIBPQ = {
    *("assume_role", "isolation_level", "pool", "server_side_binding"),
    *("autocommit", "connection_factory", "context", "cursor_factory", "prepare_threshold", "row_factory"),
    "client_encoding",
}
"""OPTIONS of a database that are meant for Django or for psycopg."""


def checked(given: object) -> dict[str, Any]:
    """Return the setting. Raises ImproperlyConfigured if it has unknown keys, or keys that contradict each other."""
    found = _with_keys(given, _KEYS, "LEVERET")
    found["dashboard"] = _with_keys(found.get("dashboard", {}), _OF_DASHBOARD, 'LEVERET["dashboard"]')
    if "database" in found and "url" in found:
        raise ImproperlyConfigured('cannot use LEVERET: "database" and "url" both name a broker; leave one out')
    if "schema" in found and "database" not in found:
        raise ImproperlyConfigured('cannot use LEVERET: "schema" needs "database"; in a URL, write ?schema=NAME')
    for key in ("include", "middleware"):
        if not isinstance(found.get(key, ()), (list, tuple)):
            raise ImproperlyConfigured(f'cannot use LEVERET["{key}"]: it must be a list; put it in brackets')
    return found


def _with_keys(given: object, keys: Collection[str], name: str) -> dict[str, Any]:
    """Return a dict without its values that are None."""
    if not isinstance(given, dict):
        raise ImproperlyConfigured(f"cannot use {name}: it must be a dict, not {type(given).__name__}")
    found = cast("dict[str, Any]", given)
    for key in found:
        if key not in keys:
            raise ImproperlyConfigured(
                f'cannot use {name}: it has no key "{key}"{config.nearest(str(key).lower(), keys)}'
            )
    return {key: value for key, value in found.items() if value is not None}


def broker_url(given: Mapping[str, Any]) -> str | None:
    """Return the broker's URL for the setting. None if `App` finds it."""
    if "database" in given:
        return database_url(given["database"], given.get("schema"))
    if "url" in given:
        return str(given["url"])
    folder = getattr(settings, "BASE_DIR", None)
    if folder is None or config.lookup("url").value is not None:
        return None
    # The web server and the workers may run in different directories.
    return f"sqlite:///{quote(str(Path(folder).absolute() / 'leveret.db'))}"


@cache
def _backends_parameters(alias: str, _name: str, _process: int) -> dict[str, Any]:
    """Ask once for each database and process, because a fork loses the thread that renews the password."""
    from leveret.django._passwords import password_file

    ask = connections[alias].get_connection_params
    fixed = connections[alias].settings_dict["PASSWORD"]
    found = {key: value for key, value in ask().items() if key not in _NOT_OF_LIBPQ}
    if "database" in found:
        found["dbname"] = found.pop("database")
    if found.get("password") and found["password"] != fixed:
        login = repr([found.get(key) for key in ("user", "host", "port", "dbname", "service")])
        found["passfile"] = password_file(login, found.pop("password"), lambda: ask()["password"])
    return found


def database_url(alias: str, schema: str | None, *, ask_backend: bool = False) -> str:
    """Return the URL of one of the site's databases. Raises ImproperlyConfigured unless it is PostgreSQL.

    With `ask_backend`, a backend that is not Django's may supply the login, for which it may use the network.
    """
    if alias not in connections.settings:
        remedy = config.nearest(str(alias), connections.settings)
        raise ImproperlyConfigured(f'cannot use LEVERET["database"]: DATABASES has no "{alias}"{remedy}')
    connection = connections[alias]
    if connection.vendor != "postgresql":
        raise ImproperlyConfigured(
            f'cannot use the database "{alias}" as the broker: it is {connection.display_name}, not PostgreSQL; '
            'in LEVERET, replace "database" by "url"'
        )
    database = connection.settings_dict
    parameters = {key: value for key, value in database["OPTIONS"].items() if key not in _NOT_OF_LIBPQ}
    parameters |= {key: database[key.upper()] for key in ("user", "password", "host", "port") if database[key.upper()]}
    if ask_backend and not type(connection).get_connection_params.__module__.startswith("django."):
        parameters = dict(_backends_parameters(alias, database["NAME"], os.getpid()))
    parameters["role"] = database["OPTIONS"].get("assume_role") or None
    parameters["schema"] = schema
    parameters = {key: value for key, value in parameters.items() if value is not None}

    def taken(key: str, default: str = "") -> str:
        return quote(str(parameters.pop(key, default) or ""), safe="")

    login = f"{taken('user')}:{taken('password')}".removesuffix(":")
    server = ""
    if "host" in parameters and "," not in f"{parameters['host']}{parameters.get('port', '')}":
        server = f"{taken('host')}:{taken('port')}".removesuffix(":")
    name = taken("dbname", database["NAME"])
    query = urlencode(parameters, quote_via=quote)
    return f"postgresql://{login}{'@' if login else ''}{server}/{name}{'?' if query else ''}{query}"
