"""The connection of a site's app. Under Django's test runner it never reaches the real broker."""

from __future__ import annotations

import sys
from functools import cache, wraps
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.backends.base.creation import BaseDatabaseCreation

from leveret._base.blocking import holding
from leveret._jobs.connection import notice_fork
from leveret._tasks.publishing import SendingConnection
from leveret.django._settings import OF_CONNECTION, broker_url, database_url

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from leveret._core import Client

_IN_MEMORY = "memory://leveret-django-tests"


class SiteConnection(SendingConnection):
    """In tests it leads to the test database if the site's database is the broker, and otherwise into memory."""

    find_url: Callable[[], str] | None = None
    """Returns the broker's URL, for a layer above that has settings of its own."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        """Take the checked setting LEVERET. Call it before a test runner replaces the databases."""
        self._url_of_setting = broker_url(given)
        super().__init__(self._url_of_setting, **{key: given.get(key) for key in OF_CONNECTION})
        self._alias: str | None = given.get("database")
        self._schema: str | None = given.get("schema")
        self._real_name = self._database_name()
        self._testing = False
        self._dropping = False
        self._followed: str | None = None

    @property
    def is_testing(self) -> bool:
        """Whether a test runner has started. It stays true, because threads may outlive the tests."""
        if not self._testing:
            # Django's runner and pytest-django both call setup_test_environment, which leaves no public mark.
            state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
            self._testing = hasattr(state, "saved_data")
        return self._testing

    def _database_name(self) -> object:
        return None if self._alias is None else connections.settings[self._alias]["NAME"]

    def _url_of_tests(self) -> str | None:
        """Return the broker that replaces the real one now, if any."""
        if self.is_redirected or not self.is_testing:
            return None
        # Tests that need no database run with the real one in the settings.
        if self._alias is None or self._dropping or self._database_name() == self._real_name:
            return _IN_MEMORY
        _let_go_before_drops(self)
        return database_url(self._alias, self._schema, ask_backend=True)

    def _follow_tests(self) -> None:
        """Close the connection if tests have replaced its broker. The next use opens another."""
        url = self._url_of_tests()
        if url == self._followed or self.is_redirected:
            return
        notice_fork()
        with holding(self._lock):
            if url == self._followed:
                return
            closed = self._closed
            client = self._taken()
            self._closed, self._followed = closed, url
        if client is not None:
            client.close(0)

    def broker_url(self) -> str:
        """Return the broker's URL with its password."""
        if url := self._url_of_tests():
            return url
        url = super().broker_url() if self.find_url is None or self.is_redirected else self.find_url()
        if self._alias is None or self._url_of_setting is None or not url.startswith(self._url_of_setting):
            return url
        asked = database_url(self._alias, self._schema, ask_backend=True)
        rest = url.removeprefix(self._url_of_setting)  # a store for results
        if rest and not rest[1:].startswith("results="):
            return url
        separator = "&" if "?" in asked else "?"
        return asked + separator + rest[1:] if rest else asked

    def send_to(self, url: str) -> None:
        """Send to another broker from now on."""
        self.find_url = None
        super().send_to(url)

    def client(self) -> Client:
        """Return the connection, and connect first if necessary."""
        self._follow_tests()
        return super().client()

    @property
    def connected(self) -> Client | None:
        """The connection, or None if `client` would have to wait."""
        self._follow_tests()
        return super().connected

    def letting_go(self, method: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that runs with no connection to the test database."""

        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            self._dropping = True
            try:
                self._follow_tests()
                return method(*args, **kwargs)
            finally:
                self._dropping = False

        return call


@cache
def _let_go_before_drops(connection: SiteConnection) -> None:
    """PostgreSQL neither copies nor drops a database that has connections, and Django sends no signal before."""
    for name in ("clone_test_db", "destroy_test_db"):
        setattr(BaseDatabaseCreation, name, connection.letting_go(getattr(BaseDatabaseCreation, name)))
