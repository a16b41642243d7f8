"""What jobs in strict order cost the server, by counts of pages and steps. `pytest -s` prints them."""
# ruff: noqa: F811, T201 - fixtures of another module, and the counts are of interest

import pytest
from system.postgresql.test_counts import server, site, statements  # noqa: F401 - fixtures

pytestmark = pytest.mark.long("large tables")

SCHEDULE = """
INSERT INTO delayed (due, msg, jobs, bytes, queue)
SELECT now_ms() + 86400000, nextval('numbers'), 1, 1, 'default' FROM generate_series(1, 100000)
"""
LOOK = "v1_look(0, 0, database_id(), server_id(), '', {}, false, false)"
ARRIVALS = "delayed WHERE gate IS NOT NULL AND NOT parked"


def strict(site, queue="default"):
    """Return a task on a new connection, for which the server has no plans yet."""
    return site.new_app().task(name="book", ordered="strict", key="key", queue=queue)(lambda key: key)


def pages_of_a_send(site, task, keys):
    task.send("first")  # planning reads the catalogs
    task.send("first")
    before = statements(site)["v1_publish"][1]
    for key in keys:
        task.send(key)
    return (statements(site)["v1_publish"][1] - before) / len(keys)


def begin_dump(site):
    site.connect().execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT FROM queue")


@pytest.mark.parametrize("analyzed", ["nothing", "parked jobs", "arrivals"])
def test_a_send_costs_the_same_next_to_scheduled_jobs_with_any_statistics(site, analyzed):
    if analyzed != "nothing":
        with site.connect() as db:
            sender = strict(site).options(transaction=db if analyzed == "arrivals" else False)
            sender.send_many((-1 - number // 2,) for number in range(2000))
    site.sql("VACUUM ANALYZE body, delayed, gate, permit, ready")
    early = strict(site)
    few = pages_of_a_send(site, early, range(20))
    site.sql(SCHEDULE)
    many = [pages_of_a_send(site, early, range(20, 40)), pages_of_a_send(site, strict(site), range(40, 60))]
    print(f"pages of a send with statistics of {analyzed}: {few}, and {many} next to 100,000 scheduled jobs")
    assert max(many) <= 1.5 * few


def test_a_send_to_a_long_key_costs_the_same_during_a_dump(site):
    task = strict(site)
    task.send_many([("a",)] * 500)
    few = pages_of_a_send(site, task, "a" * 100)
    begin_dump(site)
    task.send_many([("a",)] * 2000)
    pages_of_a_send(site, task, "a" * 1000)
    many = pages_of_a_send(site, task, "a" * 100)
    print(f"pages of a send: {few}, and {many} after 3,000 jobs during a dump")
    assert many <= 1.5 * few


def test_the_job_of_a_transaction_joins_a_long_key_at_the_same_cost_during_a_dump(site):
    task, db = strict(site), site.connect()

    def pages_to_join(jobs):
        [(place,)] = site.sql("SELECT now_ms()")
        task.options(transaction=db).send_many([("a",)] * jobs)
        db.commit()
        pages = 0
        while site.count(ARRIVALS):
            [([answer],)] = site.sql(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT {LOOK.format(place)}")
            pages += answer["Plan"]["Shared Hit Blocks"] + answer["Plan"]["Shared Read Blocks"]
        return pages

    few = min(map(pages_to_join, (400, 1, 1, 1)))
    begin_dump(site)
    many = min(map(pages_to_join, (4000, 1, 1, 1)))
    print(f"pages to join: {few}, and {many} after 4,000 jobs during a dump")
    assert many <= 1.5 * few


@pytest.mark.parametrize(("keys", "queue"), [(1, "ledger"), (2100, "talk")], ids=["another key", "another queue"])
def test_a_job_between_two_bulks_joins_in_the_first_step(site, keys, queue):
    db = site.connect()
    bulk, chat = (strict(site, name).options(transaction=db) for name in ("ledger", queue))
    bulk.send_many((number % keys,) for number in range(2100))
    db.commit()
    job = chat.send("chat")
    bulk.send_many((number % keys,) for number in range(600))
    db.commit()
    site.sql(f"SELECT {LOOK.format(0)}")
    assert site.count(f"permit WHERE job = '{job.id}'") == 1
    for _ in range(10):
        site.sql(f"SELECT {LOOK.format(0)}")
    assert (site.count(ARRIVALS), site.count("permit")) == (0, keys + 1)


def test_arrivals_keep_their_order_if_the_clock_is_set_back(site):
    with site.connect() as db:
        first, _ = strict(site).options(transaction=db).send_many([("a",)] * 2)
    site.sql("UPDATE delayed SET due = due + 3600000 WHERE msg = (SELECT min(msg) FROM delayed)")
    site.sql(f"SELECT {LOOK.format(0)}")
    assert site.sql("SELECT job FROM permit") == [(first.id.encode(),)]
