"""Runs SQL as a user of Leveret's schema on PostgreSQL does, and has a small application for it."""

from __future__ import annotations

from typing import Any

import leveret
import psycopg


def connect(url: str, *, autocommit: bool = False) -> psycopg.Connection[Any]:
    """Return a connection to the database of a broker's URL."""
    return psycopg.connect(url.partition("?")[0], autocommit=autocommit, client_encoding="utf8")


def schema_of(url: str) -> str:
    """Return the schema of a broker's URL, which has no other parameter."""
    return url.partition("?schema=")[2] or "leveret"


def in_schema(url: str, statement: str) -> str:
    """Return a statement that was written for the schema `leveret`, for the schema of the URL."""
    return statement.replace("leveret.", f'"{schema_of(url)}".')


def query(url: str, statement: str, *values: object) -> list[tuple[Any, ...]]:
    """Commit a statement that was written for the schema `leveret`, and return its rows."""
    with connect(url, autocommit=True) as connection:
        cursor = connection.execute(in_schema(url, statement), values or None)
        return cursor.fetchall() if cursor.description else []


def send(url: str, arguments: str, *values: object) -> str:
    """Call `leveret.send`, and return the job's id."""
    return query(url, f"SELECT leveret.send({arguments})", *values)[0][0]


def shop(url: str, **settings: Any) -> leveret.App:
    """Return an application with the tasks `echo`, `about` and `fail`."""
    app = leveret.App(url, **settings)

    @app.task(name="echo")
    def echo(*args, **kwargs):
        return [list(args), kwargs]

    @app.task(name="about")
    def about():
        job = leveret.current_job()
        return {"id": job.id, "headers": dict(job.headers)}

    @app.task(name="fail", backoff=0.001, max_retries=0)
    def fail(*_args):
        raise OSError("the disk is full")

    return app


def do_the_main_job(app: leveret.App) -> None:
    """Send single, batched, keyed and failing jobs through an application of `shop`, and check their ends."""
    echo = app.tasks["echo"]
    with app.worker():
        assert echo.send("é€😀\0").result(timeout=120) == [["é€😀\0"], {}]
        many = echo.options(delay=0.01).send_many((n,) for n in range(50))
        assert list(many.results(timeout=120)) == [[[n], {}] for n in range(50)]
        keyed = echo.options(idempotency_key="é€😀")
        assert keyed.send(1).id == keyed.send(2).id
        assert app.job(keyed.send(3).id).result(timeout=120) == [[1], {}]
        (end,) = app.results([app.tasks["fail"].send("€")], timeout=120)
        assert end.state == "dead"
