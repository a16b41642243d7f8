"""Cleaning and glancing while a dump or a forgotten transaction keeps deleted rows in the indexes."""
# ruff: noqa: S608 - the queries are the tests' own text

import pytest
from support.postgresql_server import PostgresServer
from support.postgresql_site import QUEUE, new_site

pytestmark = pytest.mark.more

DUMP = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1"
WRITER = "SELECT pg_current_xact_id()"
CLEAN = "SELECT v1_clean(1e9::bigint, true)"
GLANCE = f"SELECT has_ready FROM v1_glance('{QUEUE}')"
STATS = f"SELECT ready = 1 FROM v1_stats('{QUEUE}', 10)"
EXPIRING = [
    ("receipt", "", "0, n, ''"),
    ("receipt", "", "t, n, ''"),
    ("result", "(expires, first_line, last_line, id, reply, data)", "t, 1, 1, id, '', id"),
    ("once", "", "id, id, t"),
    ("report", "", "'progress', id, t, t, ''"),
    ("gate", "(name, expires)", "id, t"),
    ("staged", "(expires, of_group, number)", "t, '', n"),
]
READY = f"INSERT INTO ready (queue, seq, msg, jobs, bytes) SELECT '{QUEUE}', n, n, 1, 1 FROM"


@pytest.fixture(scope="module")
def server():
    with PostgresServer("autovacuum = off") as running:
        yield running


@pytest.fixture
def site(server, tmp_path):
    with new_site(server, tmp_path) as made:
        made.sql(f"DELETE FROM once; SELECT announce('{QUEUE}')")
        yield made


def clean(site):
    """Clean twice, as if the pauses between cleanings had passed."""
    for _ in range(2):
        site.sql("UPDATE cleaning SET time = now_ms() - 4000, queues_at = 0")
        while site.sql(CLEAN)[0][0]:
            pass
    site.sql(CLEAN)


def entries_read(site, query):
    total = "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relkind = 'i' AND relnamespace = "
    total += f"'{site.schema}'::regnamespace"
    with site.connect() as db:
        db.execute(query)
        return db.execute(total).fetchone()[0]


@pytest.mark.parametrize("holder", [DUMP, WRITER], ids=["a dump", "a writer"])
def test_deleted_rows_are_not_read_again(site, holder):
    site.connect().execute(holder)
    clean(site)
    rows = "(SELECT nextval('numbers') AS n, i::text::bytea AS id, now_ms() AS t FROM generate_series(1, 1200) i) r"
    for table, columns, values in EXPIRING:
        site.sql(f"INSERT INTO {table} {columns} SELECT {values} FROM {rows}")
    site.sql(f"{READY} {rows}; DELETE FROM ready")
    clean(site)
    assert [table for table, _, _ in EXPIRING if site.count(table)] == []
    site.sql("UPDATE cleaning SET time = now_ms() - 4000, queues_at = 0")
    assert entries_read(site, CLEAN) < 200
    assert entries_read(site, GLANCE) < 200
    assert entries_read(site, STATS) < 200


def test_a_glance_sees_old_new_and_late_messages(site):
    def answers():
        before = site.sql(GLANCE) + site.sql(STATS)
        clean(site)
        return {each for (each,) in before + site.sql(GLANCE) + site.sql(STATS)}

    late = site.connect()
    late.execute(f"{READY} abs(1) n")
    for seq in (20, 30, 10):
        site.sql(f"{READY} abs({seq}) n")
        assert answers() == {True}
        site.sql("DELETE FROM ready")
        assert answers() == {False}
    site.connect().execute(DUMP)
    late.commit()
    assert answers() == {True}


def test_the_queue_of_a_late_commit_is_declared(site):
    site.connect().execute(DUMP)
    late = site.connect()
    message = "(0, 'late.priority.high', 'id', '', 0, 1, 0, 'window', 0, '', '', '', '')::v1_message"
    late.execute(f"SELECT v1_publish_in_transaction('', ARRAY[{message}]::text, '{{}}')")
    site.sql("INSERT INTO receipt VALUES (0, nextval('numbers'), '')")
    clean(site)
    late.commit()
    clean(site)
    assert site.count("fact WHERE name = 'priority/late.priority.high'") == 1


@pytest.mark.parametrize(
    "change",
    ["", "UPDATE cleaning SET swept_at = swept_at - 3600000", "UPDATE cleaning SET swept_on = 1"],
    ids=["the snapshot ends", "an hour passes", "a failover"],
)
def test_a_row_that_was_passed_over_goes_with_the_next_sweep(site, change):
    dump = site.connect()
    dump.execute(DUMP)
    clean(site)
    site.sql("INSERT INTO once VALUES ('key', '', 0)")
    clean(site)
    assert site.count("once") == 1
    site.sql(change) if change else dump.commit()
    clean(site)
    assert site.count("once") == 0


def test_cleaning_works_without_the_right_to_see_snapshots(site):
    clean(site)
    site.sql("INSERT INTO once VALUES ('key', '', 0)")
    site.server.sql("REVOKE SELECT ON pg_stat_activity FROM PUBLIC")
    try:
        clean(site)
    finally:
        site.server.sql("GRANT SELECT ON pg_stat_activity TO PUBLIC")
    assert site.count("once") == 0
