"""A server is silent while it stores a large value. That does not count as a lost connection."""

from __future__ import annotations

import pytest
from support.postgresql_site import make_app, new_site
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess

LARGE = "x" * (20 << 20)
"""Its statement gets 20 s more than the usual 15 s."""

# A sequence also counts the statements that are rolled back.
SLOW_DOWN = """
CREATE SEQUENCE slow_writes;
CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  PERFORM nextval('slow_writes'), pg_sleep(17);
  RETURN NEW;
END $$;
CREATE TRIGGER slow BEFORE INSERT ON {table} FOR EACH ROW WHEN (length(NEW.data) > 1000000) EXECUTE FUNCTION slow()
"""


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        yield made


@pytest.mark.long("waits longer than a server may usually be silent")
@pytest.mark.parametrize("table", ["body", "result"])
def test_a_slow_server_stores_a_large_job_and_its_result_at_the_first_try(site, table):
    site.sql(SLOW_DOWN.format(table=table))
    app = site.new_app(publish_deadline=PATIENCE)
    runs = []

    @app.task(name="echo")
    def echo(text):
        runs.append(len(text))
        return text

    with app.worker():
        is_equal = echo.send(LARGE).result(timeout=PATIENCE) == LARGE
    assert (is_equal, runs) == (True, [len(LARGE)])
    assert site.sql("SELECT last_value, is_called FROM slow_writes") == [(1, True)]


@pytest.mark.long("waits as long as a server may be silent")
def test_the_statement_after_a_large_one_gets_the_usual_time(site, caplog):
    with ProxyProcess(site.server.port) as proxy, make_app(site.url(proxy.port)) as app:
        grow = app.task(name="grow")(lambda: LARGE)
        with app.worker():
            assert len(grow.send().result(timeout=PATIENCE)) == len(LARGE)
            proxy.tell("blackhole both")
            until(lambda: "did not answer for" in caplog.text, "the worker gives up its connection")
            proxy.tell("pass")
    assert "did not answer for 15 s" in caplog.text
