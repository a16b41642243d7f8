"""Roles with the fewest rights: each can do all its work, and no more."""

# ruff: noqa: S608 - the names in these statements are the tests' own

from __future__ import annotations

import json
import secrets

import leveret
import psycopg
import pytest
from leveret._tasks.publishing import connection_of
from support.postgresql_schema import connect, do_the_main_job, query, schema_of, send, shop
from support.processes import PATIENCE, until
from support.processes import leveret as command

pytestmark = pytest.mark.more

PASSWORD = "s3cr3t-w0rd"  # noqa: S105 - of a private server
VIEWS = ("jobs", "dead_jobs", "queues", "workers")


def new_role(postgres, url):
    """Return the name of a role without rights, and its URL for the schema of `url`."""
    role = f"Role-{secrets.token_hex(4)}"
    return role, f"{postgres.add_role(role, PASSWORD)}?schema={schema_of(url)}"


@pytest.fixture
def urls(postgres):
    """The URLs of one schema by what their roles may do."""
    found = {"owner": postgres.new_url()}
    with shop(found["owner"]) as app:
        app.tasks["echo"].send().cancel()
    for part in ("reader", "sender", "worker"):
        role, found[part] = new_role(postgres, found["owner"])
        query(found["owner"], "SELECT leveret.allow(%s, %s)", role, part)
    return found


def test_a_sender_and_a_worker_do_their_work(postgres, urls):
    ended = []

    class Notes(leveret.Middleware):
        def ended(self, job):
            ended.append(job.state)

    logged = len(postgres.log())
    with shop(urls["sender"], middleware=[Notes()]) as app, shop(urls["worker"], middleware=[Notes()]) as workers:
        for each in (app, workers):
            each.task(name="in_order", ordered=True)(lambda: leveret.current_job().set_progress(0.5))
        workers.schedule("often", leveret.every(seconds=1), workers.tasks["about"].args())
        echo = app.tasks["echo"]
        app.pause("default")
        jobs = [
            echo.options(priority="high", idempotency_key="k", max_crashes=1).send(),
            echo.options(id="order-17", delay=0.01).send(),
            app.tasks["in_order"].options(key=1).send(),
            app.job(send(urls["sender"], "'echo', priority => 'low'")),
            *echo.options(shards=2).send_many([(1,), (2,)]),
        ]
        with connect(urls["sender"]) as connection:
            jobs.append(echo.options(transaction=connection).send())
        assert echo.send().cancel()
        app.resume("default")
        with workers.worker():
            assert {end.state for end in app.results(jobs, timeout=PATIENCE)} == {"succeeded"}
            until(lambda: "cancelled" in ended, "the notice has run")
            until(lambda: query(urls["owner"], "SELECT role FROM leveret.leader") != [], "the worker leads")
            assert len(app.workers()) == 1
    with shop(urls["worker"]) as app:
        do_the_main_job(app)
    assert "permission denied" not in postgres.log()[logged:]


@pytest.mark.long("starts 15 commands")
def test_commands_work_with_the_role_that_they_need(urls):
    with shop(urls["worker"]) as app:
        with app.worker():
            dead = [end.job.id for end in app.results([app.tasks["fail"].send() for _ in "ab"], timeout=PATIENCE)]
        waiting = app.tasks["echo"].send().id

    def run(part, *words, expect=0):
        done = command(*words, "--url", urls[part], expect=expect)
        assert PASSWORD not in done.stdout + done.stderr
        return done

    assert json.loads(run("reader", "queues", "default", "--json").stdout)["queues"][0]["dead"] == 2
    assert waiting in run("reader", "jobs", "list", "--json").stdout
    assert "the disk is full" in run("reader", "jobs", "show", dead[0], "--json").stdout
    assert dead[1] in run("reader", "dead", "list", "--json").stdout
    run("reader", "jobs", "why", waiting)
    run("reader", "inspect", "workers")
    run("reader", "schedules", "list")
    run("sender", "send", "echo", "--queue", "new")
    run("sender", "jobs", "cancel", waiting)
    for words in (
        ["dead", "replay", dead[0], "--queue", "default", "--yes"],
        ["dead", "drop", dead[1], "--queue", "default", "--yes"],
        ["purge", "new", "--yes"],
    ):
        assert ".allow(" in run("sender", *words, expect=1).stderr
        run("worker", *words)
    assert query(urls["reader"], "SELECT id FROM leveret.jobs") == [(dead[0],)]
    assert query(urls["reader"], "SELECT id FROM leveret.dead_jobs") == []


def test_a_reader_sees_everything_and_changes_nothing(urls):
    job = send(urls["sender"], "'echo'")
    assert [len(query(urls["reader"], f"SELECT * FROM leveret.{view}")) for view in VIEWS] == [1, 0, 1, 0]
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        send(urls["reader"], "'echo'")
    with shop(urls["reader"]) as app:
        assert app.job(job).state() == "queued"
        for change in (app.tasks["echo"].send, app.job(job).cancel, lambda: app.pause("default")):
            with pytest.raises(leveret.Error, match=r"permission denied.*\.allow\(") as caught:
                change()
            assert PASSWORD not in str(caught.value)
    with shop(urls["worker"]) as workers, workers.worker(), shop(urls["reader"]) as app:
        assert app.job(job).result(timeout=PATIENCE) == [[], {}]


def test_a_worker_with_the_role_of_a_sender_says_what_it_lacks_and_starts_when_it_gets_that(urls, caplog):
    with shop(urls["sender"]) as app, app.worker():
        job = app.tasks["echo"].send()
        until(lambda: "cannot take jobs" in caplog.text, "the worker has logged the cause")
        assert ".allow(" in caplog.text
        assert job.state() == "queued"
        ((role,),) = query(urls["sender"], "SELECT current_user")
        query(urls["owner"], "SELECT leveret.allow(%s, 'worker')", role)
        assert job.result(timeout=PATIENCE) == [[], {}]


def test_no_role_reaches_tables_or_inner_functions(postgres, urls):
    in_schema = f"= '{schema_of(urls['owner'])}'::regnamespace"
    functions = f"SELECT proname FROM pg_proc WHERE pronamespace {in_schema} AND "
    tables = f"""SELECT relname FROM pg_class WHERE relnamespace {in_schema}
        AND has_table_privilege(oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER')"""
    assert {name for (name,) in query(urls["worker"], tables)} == set(VIEWS)
    # A new function for programs needs a place in `allow`.
    kept_back = (
        functions + "prosecdef AND prorettype <> 'trigger'::regtype AND NOT has_function_privilege(oid, 'EXECUTE')"
    )
    assert query(urls["worker"], kept_back) == []
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        query(urls["worker"], "SELECT leveret.allow(current_user, 'worker')")
    with pytest.raises(psycopg.errors.RaiseException, match="choose reader, sender or worker"):
        query(urls["owner"], "SELECT leveret.allow('app', 'admin')")

    _, stranger = new_role(postgres, urls["owner"])
    assert query(stranger, functions + "has_function_privilege(oid, 'EXECUTE')") == []
    with shop(stranger) as app, pytest.raises(leveret.Error, match=r"permission denied.*\.allow\("):
        app.tasks["echo"].send()


def test_a_role_that_may_not_create_schemas_uses_an_empty_one_that_was_made_for_it(postgres):
    role, url = new_role(postgres, postgres.new_url())
    with shop(url) as app, pytest.raises(leveret.Error, match=r"permission denied.*run leveret setup") as caught:
        app.tasks["echo"].send()
    assert PASSWORD not in str(caught.value)
    postgres.sql(f'CREATE SCHEMA {schema_of(url)} AUTHORIZATION "{role}"')
    with shop(url) as app:
        do_the_main_job(app)


def test_the_schema_of_an_earlier_release_works_until_its_owner_upgrades_it_by_using_it(urls):
    added = "leveret.v1_job_stats, leveret.v1_find_message, leveret.v1_end_waiting, leveret.v1_erase"
    query(urls["owner"], f"DROP FUNCTION {added}")
    with shop(urls["worker"]) as app:
        client = connection_of(app).client()
        jobs = app.tasks["echo"].send_many([(1,), (2,), (3,)])
        dead = app.tasks["fail"].options(max_retries=0).send()
        assert (jobs[0].cancel(), jobs[1].state()) == (True, "queued")
        assert (client.stats("default")[0]["ready_jobs"], client.stats("default")[0]["held_jobs"]) == (4, None)
        app.worker().run_until_idle(PATIENCE)
        with pytest.raises(leveret.Unsupported, match="run leveret setup"):
            client.erase([dead.id])
        assert client.drop_dead("default", [dead.id], all=False) == 1
        app.tasks["echo"].send()
        assert client.purge("default") == 1
    with shop(urls["owner"]) as app:
        assert connection_of(app).client().stats("default")[0]["held_jobs"] == 0
    with shop(urls["worker"]) as app:
        assert connection_of(app).client().erase([jobs[1].id]) == ["erased"]
    with shop(urls["sender"]) as app, pytest.raises(leveret.Unsupported, match=r"\.allow\("):
        connection_of(app).client().erase([jobs[2].id])
