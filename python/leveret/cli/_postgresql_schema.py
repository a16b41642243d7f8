"""What `leveret doctor` checks of Leveret's schema in PostgreSQL. Only damage and indexes need rights."""

import re
import shlex
from functools import cached_property
from typing import Any

from leveret._admin.postgresql import MISSING, PARTS, Database, literal
from leveret._admin.postgresql_indexes import missing_indexes
from leveret._base.errors import Error

_SCHEMA = """
SELECT current_user AS role, quote_ident(current_user) AS quoted_role, quote_ident(current_database()) AS database,
  pg_get_userbyid(coalesce(ours.relowner, nspowner)) AS owner, has_schema_privilege(n.oid, 'USAGE') AS may_use,
  coalesce(has_schema_privilege(n.oid, 'CREATE'), has_database_privilege(current_database(), 'CREATE')) AS may_create,
  ours.oid IS NOT NULL AS is_ours,
  EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid UNION ALL SELECT FROM pg_proc WHERE pronamespace = n.oid)
    AS has_objects
FROM (SELECT) one LEFT JOIN pg_namespace n ON nspname = $1
  LEFT JOIN pg_class ours ON ours.relnamespace = n.oid AND ours.relname = 'last_notify'"""

_FUNCTIONS = """
SELECT proname AS name, prosrc AS body, has_function_privilege(p.oid, 'EXECUTE') AS may_call
FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = $1"""

_MAY = {
    "reader": "may look at queues, but not send jobs or run workers",
    "sender": "may send jobs and read results, but not run workers",
    "worker": "may send jobs and run workers",
}


class Schema:
    """What the catalogs say of the schema. They are read once, when they are first needed."""

    def __init__(self, db: Database) -> None:
        """Make it. This does not ask the server."""
        self._db = db

    @cached_property
    def _found(self) -> dict[str, Any]:
        return self._db.row(_SCHEMA, self._db.schema)

    @cached_property
    def _functions(self) -> list[dict[str, Any]]:
        return self._db.rows(_FUNCTIONS, self._db.schema)

    @property
    def exists(self) -> bool:
        """Whether Leveret's tables are there."""
        return bool(self._found["is_ours"])

    def status(self) -> tuple[str, str]:
        """Tell whether the schema has the functions of this release, or can be created."""
        db, found = self._db, self._found
        if not self.exists:
            if found["has_objects"]:
                return "failed", (
                    f"{db.schema} has objects of another program: choose another one with ?schema= in the URL, or "
                    "run leveret setup to share it"
                )
            if found["may_create"]:
                return (
                    "ok",
                    f"{db.schema} is not set up yet: the first program that connects does that, or leveret setup",
                )
            return "failed", (
                f"{db.schema} is not set up yet, and the role {found['role']} may not do that: run leveret setup "
                f"--worker {shlex.quote(found['role'])} as the database's owner, or GRANT CREATE ON DATABASE "
                f"{found['database']} TO {found['quoted_role']}"
            )
        script = db.script([], {})
        wanted = set(re.findall(r"^CREATE OR REPLACE FUNCTION (\w+)", script, re.MULTILINE))
        functions = self._functions
        remedy = f"run leveret setup of the newest release that you use, as the role {found['owner']}"
        # Programs call only these.
        if missing := {name for name in wanted if name.startswith("v1_")} - {each["name"] for each in functions}:
            return (
                "failed",
                f"{db.schema} lacks {len(missing)} of this release's functions, such as {min(missing)}: {remedy}",
            )
        if wanted - {each["name"] for each in functions if each["body"] in script}:
            return "warning", f"{db.schema} has the functions of another release: {remedy}"
        return "ok", f"{db.schema} is up to date, and belongs to the role {found['owner']}"

    def damage_status(self) -> tuple[str, str]:
        """Tell what a copy or a move of the database has left wrong."""
        db = self._db
        try:
            found = [row["fault"] for row in db.rows(f'SELECT "{db.schema}".v1_damage() AS fault')]
        except Error as error:
            state, text = db.refusal(error)
            if state not in MISSING or "v1_damage" in text:
                raise
            found = [f"it was renamed, or a part was dropped ({text})"]
        if not found:
            return "ok", "no copy or move has damaged the schema"
        return "failed", (
            f"a copy or a move has damaged {db.schema}: {'; '.join(found)}; run leveret setup as the role "
            f"{self._found['owner']}"
        )

    def index_status(self) -> tuple[str, str]:
        """Tell which indexes large tables lack, and how to build them."""
        if not any(each["name"] == "missing_indexes" and each["may_call"] for each in self._functions):
            return "ok", "not checked before leveret setup of this release"
        if not (missing := missing_indexes(self._db)):
            return "ok", "all are there"
        return "warning", (
            f"{self._db.schema} lacks {', '.join(each.name for each in missing)}, so some queries are slow: run "
            f"leveret setup as the role {self._found['owner']}, or each of these commands outside a transaction: "
            + " ".join(f"{command};" for each in missing for command in each.commands)
        )

    def rights_status(self) -> tuple[str, str]:
        """Tell what the URL's role may do."""
        db, found = self._db, self._found
        callable_ = {each["name"] for each in self._functions if each["may_call"] and found["may_use"]}
        parts = [part for part, function in PARTS.items() if function in callable_]
        role = found["role"]
        remedy = (
            f"the role {found['owner']} can allow that: leveret setup --worker {shlex.quote(role)}, or --sender or "
            f"--reader; in SQL: SELECT \"{db.schema}\".allow({literal(role)}, 'worker')"
        )
        if not parts:
            return "failed", f"the role {role} may not use the schema {db.schema}; {remedy}"
        return "ok", f"the role {role} {_MAY[parts[-1]]}" + ("" if "worker" in parts else f"; {remedy}")
