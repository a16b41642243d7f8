"""Progress does not pile up in a worker while its server does not answer."""

from __future__ import annotations

import threading
import time

import leveret
import pytest
from support.postgresql_site import make_app, new_site
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess

LOG_PROGRESS = """
CREATE TABLE written (body text);
CREATE FUNCTION log_progress() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO written VALUES (encode(NEW.body, 'escape'));
  RETURN NULL;
END $$;
CREATE TRIGGER log BEFORE INSERT ON report FOR EACH ROW WHEN (NEW.kind = 'progress') EXECUTE FUNCTION log_progress()
"""


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        made.sql(LOG_PROGRESS)
        yield made


def test_only_the_latest_progress_of_a_job_waits(site):
    with ProxyProcess(site.server.port) as proxy, make_app(site.url(proxy.port)) as app:

        @app.task(name="count")
        def count():
            proxy.tell("blackhole both")
            for n in range(1, 11):
                leveret.current_job().set_progress(n / 10, f"part {n}")
                time.sleep(0.11)  # a worker passes progress on ten times a second
            proxy.tell("pass")

        count.send()
        with app.worker():
            until(lambda: site.count("written WHERE strpos(body, 'part 10') > 0"), "the latest is stored")
    assert site.count("written") <= 3


@pytest.mark.nightly("10,000 reports")
def test_the_progress_of_at_most_10000_jobs_waits(site):
    jobs, has_ended = 12_000, threading.Event()
    with make_app(site.url()) as app:

        @app.task(name="count")
        def count(n):
            leveret.current_job().set_progress(1)
            if n == jobs - 1:
                has_ended.set()

        holder = site.connect()
        holder.execute("LOCK written")
        sent = count.send_many((n,) for n in range(jobs))
        with app.worker():
            assert has_ended.wait(PATIENCE)
            assert len(list(sent.results(PATIENCE))) == jobs
            holder.rollback()
            until(lambda: site.count("written") >= 9_000, "what has waited is stored")
    assert site.count("written") < jobs
