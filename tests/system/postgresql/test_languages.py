"""Errors are known by their codes. Functions raise them in German, because few machines have that locale."""

import leveret
import pytest
from leveret._admin.postgresql import Database
from leveret.cli.doctor import examine
from support.postgresql_schema import query

pytestmark = pytest.mark.more


def raising(function, state):
    return (
        f"CREATE FUNCTION leveret.{function} LANGUAGE plpgsql AS "
        f"$$ BEGIN RAISE 'geht nicht' USING ERRCODE = '{state}'; END $$;"
    )


@pytest.mark.parametrize(
    ("state", "remedy"),
    [("42501", "run leveret setup as"), ("42P01", "a table of Leveret"), ("42704", "correct its name")],
)
def test_setup_names_the_remedy(postgres, state, remedy):
    url = postgres.new_url()
    Database(url).set_up([], {})
    trigger = "CREATE TRIGGER fail BEFORE INSERT ON leveret.queue EXECUTE FUNCTION leveret.fail()"
    query(url, raising("fail() RETURNS trigger", state) + trigger)
    with pytest.raises(leveret.Error, match=f"geht nicht; {remedy}"):
        Database(url).set_up(["mail"], {})


def test_the_doctor_knows_a_missing_part(postgres):
    url = postgres.new_url()
    Database(url).set_up([], {})
    query(url, "DROP FUNCTION leveret.v1_damage;" + raising("v1_damage() RETURNS text", "42P01"))
    assert any("a part was dropped (geht nicht)" in each["detail"] for each in examine(url).found)
