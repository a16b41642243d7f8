"""`leveret setup` on PostgreSQL."""

from __future__ import annotations

import json

import leveret as library
import pytest
from support.postgresql_server import new_schema
from support.processes import leveret


def parts(postgres, schema, role):
    """Return whether a role may read, send and work."""
    name = role.replace("'", "''")
    return postgres.sql(
        f"SELECT string_agg(has_function_privilege('{name}', oid, 'EXECUTE')::text, ' ' ORDER BY proname) FROM pg_proc "  # noqa: S608
        f"WHERE pronamespace = '{schema}'::regnamespace AND proname IN ('v1_hello', 'v1_publish', 'v1_round')"
    )


def test_setup_gives_each_role_its_part(postgres):
    schema = new_schema()
    roles = {"reader": [f"{schema} O'Neil\\\"; --"], "sender": [f"{schema}_web"], "worker": [f"{schema}_jobs"]}
    urls = {part: f"{postgres.add_role(role, 'canary-8')}?schema={schema}" for part, [role] in roles.items()}
    words = [word for part, [role] in roles.items() for word in (f"--{part}", role)]
    said = json.loads(leveret("setup", f"{postgres.url}?schema={schema}", "--queue", "mail", *words, "--json").stdout)
    assert said.pop("server").startswith("PostgreSQL 1")
    assert said == {"schema": schema, "queues": ["mail"], "roles": roles}
    found = [parts(postgres, schema, role) for [role] in roles.values()]
    assert found == ["true false false", "true true false", "true true true"]
    with library.App(urls["sender"]) as app:
        app.send_task("greet", queue="mail")
    with library.App(urls["reader"]) as app:
        assert [(queue.name, queue.ready) for queue in app.queues()] == [("mail", 1)]


def test_setup_replaces_functions_and_keeps_jobs_and_rights(postgres):
    schema = new_schema()
    url = f"{postgres.url}?schema={schema}"
    postgres.add_role(schema, "canary-8")
    with library.App(url) as app:
        job = app.send_task("greet", queue="mail")
        postgres.sql(f"SELECT {schema}.allow('{schema}', 'sender')")
        postgres.sql(f"CREATE OR REPLACE FUNCTION {schema}.now_ms() RETURNS bigint LANGUAGE sql AS 'SELECT 0'")
        assert f"The schema {schema} is up to date." in leveret("setup", "--url", url).stdout
        assert postgres.sql(f"SELECT {schema}.now_ms() > 0") == "t"
        assert job.state() == "queued"
    assert parts(postgres, schema, schema) == "true true false"


def test_the_printed_sql_needs_no_server_and_runs_in_psql(postgres):
    schema = new_schema()
    postgres.add_role(schema, "canary-8")
    nowhere = f"postgres://owner:canary-8@/shop?schema={schema}&host=/nonexistent"
    script = leveret("setup", nowhere, "--sql", "--worker", schema).stdout
    assert script.startswith("BEGIN;\n")
    assert script.endswith("COMMIT;\n")
    assert "canary" not in script
    postgres.sql(script, role="app")
    with library.App(f"{postgres.url_of(schema)}?schema={schema}") as app:
        assert [queue.name for queue in app.queues()] == ["default", "native"]


def test_a_setup_that_fails_says_what_to_do_and_changes_nothing(postgres):
    schema = new_schema()
    said = leveret("setup", f"{postgres.url}?schema={schema}", "--sender", "nobody_has_it", expect=1).stderr
    assert 'role "nobody_has_it" does not exist; correct its name, or create it' in said
    said = leveret("setup", f"{postgres.add_role(schema, 'canary-8')}?schema={schema}", expect=1).stderr
    assert "permission denied for database app; run leveret setup as" in said
    assert "canary" not in said
    assert postgres.sql(f"SELECT to_regnamespace('{schema}') IS NULL") == "t"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["postgresql:///shop?host=/nonexistent", "--queue", "a'b", "--sql"], "a'b"),
        (["amqp://127.0.0.1:1", "--sql"], "are for PostgreSQL"),
    ],
)
def test_wrong_options_are_refused(words, said):
    assert said in leveret("setup", *words, expect=2).stderr
