"""What hosted servers mind: DDL, publications and the number of logins."""

from __future__ import annotations

import json

import pytest
from leveret._admin.postgresql import Database
from leveret.cli import doctor
from support.postgresql_schema import query, shop
from support.postgresql_server import PostgresServer, new_schema
from support.processes import leveret, until

pytestmark = pytest.mark.more

COUNT_DDL = """
CREATE SEQUENCE ddl; SELECT nextval('ddl');
CREATE FUNCTION count_ddl() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
  AS $$ BEGIN PERFORM nextval('public.ddl'); END $$;
CREATE EVENT TRIGGER count_ddl ON ddl_command_start EXECUTE FUNCTION count_ddl()"""
DAMAGES = [
    "CREATE OR REPLACE FUNCTION leveret.now_ms() RETURNS bigint LANGUAGE sql AS 'SELECT 0'",
    "DROP FUNCTION leveret.v1_glance",
    "ALTER FUNCTION leveret.v1_round SECURITY INVOKER",
    "ALTER FUNCTION leveret.v1_round RESET lock_timeout",
    "GRANT EXECUTE ON FUNCTION leveret.v1_round TO PUBLIC",
    "REVOKE EXECUTE ON FUNCTION leveret.v1_round FROM pg_monitor",
    "REVOKE USAGE ON SCHEMA leveret FROM pg_monitor",
    "DROP VIEW leveret.queues",
    "DROP TRIGGER announce_priority ON leveret.receipt",
    "DROP INDEX leveret.result_id_idx",
]


@pytest.fixture(scope="module")
def server():
    with PostgresServer("log_connections = on") as running:
        yield running


def test_setup_runs_ddl_only_to_repair(server):
    def runs_ddl():
        before = server.sql("SELECT last_value FROM ddl")
        Database(server.url).set_up(["default"], {"worker": ["pg_monitor"]})
        return server.sql("SELECT last_value FROM ddl") != before

    def definitions():
        return sorted(line for line in server.dump("leveret").splitlines() if "restrict " not in line)  # a random key

    server.sql(COUNT_DDL)
    assert runs_ddl()
    assert not runs_ddl()
    whole = definitions()
    for damage in DAMAGES:
        query(server.url, damage)
        assert runs_ddl(), damage
    assert definitions() == whole
    assert not runs_ddl()


def test_doctor_logs_in_twice(server):
    url = f"{server.new_url()}&application_name=counted"
    Database(url).set_up([], {})
    before = server.log().count("application_name=counted")
    assert doctor.examine(url).found[-1]["check"] == "waiting jobs"
    assert server.log().count("application_name=counted") - before == 2


def test_doctor_setup_and_a_worker_name_a_publication_of_all_tables(server, caplog):
    name = new_schema()
    url = server.add_database(name)
    publish = "CREATE TABLE orders (); CREATE PUBLICATION own FOR TABLE orders; CREATE PUBLICATION whole FOR ALL TABLES"
    server.sql(publish, database=name)
    [found] = [each for each in doctor.examine(url).found if each["check"] == "publications"]
    assert found["status"] == "warning"
    done = leveret("setup", url, "--json")
    assert json.loads(done.stdout)["schema"] == "leveret"
    with shop(url) as app, app.worker():
        until(lambda: "publication" in caplog.text, "the worker warns")
    for text in (found["detail"], done.stderr, caplog.text):
        assert "publication whole includes" in text
        assert "publication own" not in text
