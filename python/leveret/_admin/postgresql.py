"""What `leveret setup` and `leveret doctor` ask a PostgreSQL server directly, without a client and its schema."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._admin.brokers import kind_of
from leveret._base.errors import Error, PublishRefused, Unsupported

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

PARTS = {"reader": "v1_hello", "sender": "v1_publish", "worker": "v1_round"}
"""What a role can be allowed to be, each with a function that the parts before it may not call."""

_OLDEST = 14
_TIMEOUT = 5.0
_SETUP_TIMEOUT = 3600.0
"""Seconds. The script may wait for that of another program, and mending may rewrite large tables."""
_BUILD_TIMEOUT = 86_400.0
"""Seconds. The build of an index waits for a running dump."""

MISSING = ("3F000", "42P01", "42703", "42704", "42883")
"""The SQLSTATEs for a schema, table, column, other object and function that does not exist."""

_REMEDIES = {
    **dict.fromkeys(
        MISSING, "a table of Leveret is missing: restore it, or choose another schema with ?schema= in the URL"
    ),
    **dict.fromkeys(("42704", "22023"), "correct its name, or create it: CREATE ROLE name LOGIN PASSWORD '…'"),
    "42501": "run leveret setup as the owner of the schema and its tables, which leveret doctor names, or as a role "
    "that may create the schema; leveret setup --sql prints the SQL for an administrator",
    "55P03": "an open transaction or a dump uses Leveret's tables or views: end it, or try again",
}
"""By SQLSTATE, because the server's texts depend on its language."""


class Database:
    """A schema in a database. Its calls share one connection, so it is for one thread."""

    def __init__(self, url: str) -> None:
        """Make it. Raises ValueError for an invalid URL."""
        self.url = url
        self.shown = _core.display_url(url)
        self.schema = _core.postgresql_schema(url)
        self._connection = _core.AdminConnection(url)

    def close(self) -> None:
        """Close the connection. The next call makes another."""
        self._connection.close()

    def rows(self, query: str, *arguments: str) -> list[dict[str, Any]]:
        """Return the rows of a query, in which $1 and so on are the arguments."""
        whole = f"SELECT json_agg(found) FROM ({query}) found"  # noqa: S608 - the query is Leveret's own
        [[text]] = self._connection.run(whole, arguments, _TIMEOUT)
        rows: list[dict[str, Any]] = json.loads(text or "[]")
        return rows

    def row(self, query: str, *arguments: str) -> dict[str, Any]:
        """Return the only row of a query."""
        return self.rows(query, *arguments)[0]

    def has_pooler(self) -> bool:
        """Tell whether the URL leads to a pooler such as PgBouncer."""
        return self._connection.has_pooler(_TIMEOUT)

    def publication_warnings(self) -> list[str]:
        """Return a warning for each publication that has the schema's tables, or would get them."""
        try:
            return [row["warning"] for row in self.rows(_core.postgresql_publications_query(self.schema))]
        except PublishRefused:  # hosted servers may hide that catalog
            return []

    def version(self) -> str:
        """Return the server's name and version. Raises Unsupported if it is too old."""
        found = self.row("SELECT current_setting('server_version_num')::int / 10000 AS major, version()")
        name = " ".join(found["version"].split()[:2])
        if found["major"] < _OLDEST:
            raise Unsupported(f"cannot use {self.shown}: the server is {name}; upgrade it to {_OLDEST} or newer")
        return name

    def script(self, queues: Iterable[str], roles: Mapping[str, Iterable[str]], *, mends: bool = True) -> str:
        """Return the statement that creates, upgrades or mends the schema, creates queues, and gives roles rights."""
        calls = ["mend(true)" if mends else "v1_hello()"]  # without any call, it would be the script of a program
        calls += [f"declare_forever({literal(queue)})" for queue in queues]
        calls += [f"allow({literal(role)}, {literal(part)})" for part, names in roles.items() for role in names]
        return _core.postgresql_setup_script(self.url, "".join(f"PERFORM {call};\n" for call in calls))

    def set_up(self, queues: Iterable[str], roles: Mapping[str, Iterable[str]]) -> None:
        """Run `script`: first without mending, which reads large tables and must not hold the locks of a migration."""
        self._run_script(self.script([], roles, mends=False))
        self._run_script(self.script(queues, {}))

    def run_outside_transaction(self, statement: str) -> None:
        """Run a long statement such as CREATE INDEX CONCURRENTLY, and close the connection."""
        self._connection.run_outside_transaction(statement, _BUILD_TIMEOUT)

    def refusal(self, error: Error) -> tuple[str, str]:
        """Return the SQLSTATE and the text with which the server has refused a statement; both empty otherwise."""
        state, _, text = str(error).partition(f"cannot run SQL on {self.shown}: ")[2].partition(": ")
        return state, text

    def _run_script(self, script: str) -> None:
        script = f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; {script}"
        try:
            self._connection.run(script, [], _SETUP_TIMEOUT)
        except Error as error:
            state, cause = self.refusal(error)
            if not state:
                raise
            remedy = f"; {_REMEDIES[state]}" if state in _REMEDIES else ""
            raise type(error)(f"cannot set up {self.shown}: {cause}{remedy}") from None


def database_of(url: str) -> Database | None:
    """Return the database that is a URL's broker or its store for results; None if neither is PostgreSQL."""
    return next((Database(each) for each in _core.split_results(url) if kind_of(each) == "postgresql"), None)


def literal(text: str) -> str:
    """Return a text in SQL's quotes, whatever the server's standard_conforming_strings is.

    It has no `$`, which could end the script's quotes, and no `:`, with which Alembic's parameters begin.
    """
    escaped = text.replace("\\", "\\\\").replace("'", "''").replace("$", "\\x24").replace(":", "\\x3a")
    return f"E'{escaped}'" if "\\" in escaped else f"'{escaped}'"
