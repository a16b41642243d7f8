"""Reads and changes Leveret's own tables on SQLite and PostgreSQL, to do what time or an intruder would do."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any

import psycopg

from support.processes import PATIENCE


def run_sql(url: str, statement: str, *values: object) -> list[tuple[Any, ...]]:
    """Commit one statement, which has a `?` for each value, and return its rows."""
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=PATIENCE)) as file, file:
            return file.execute(statement, values).fetchall()
    server, _, schema = url.partition("?schema=")
    with psycopg.connect(server, options=f"-c search_path={schema or 'leveret'}") as connection:
        cursor = connection.execute(statement.replace("%", "%%").replace("?", "%s"), values)
        return cursor.fetchall() if cursor.description else []
