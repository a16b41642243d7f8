"""The keys that `set_limit` and `leveret limits` accept."""

import json
from enum import Enum
from typing import Literal
from uuid import UUID

import leveret
import pytest
from leveret.cli import main
from leveret.testing import Engine


class Plan(Enum):
    FREE = "free"


def asking(app, annotation):
    def ask(tenant="nobody"): ...

    ask.__annotations__ = {"tenant": annotation}
    return app.task(name="ask", limit=leveret.at_most(1, per=3600, key="tenant"))(ask)


@pytest.mark.parametrize(
    ("annotation", "key"),
    [
        *((int, key) for key in ("acme", "017", "1,2", 1.5)),
        (UUID, "17"),
        (bool, "True"),
        (int | None, "None"),
        (Plan, "FREE"),
        (Literal["eu", "us"], "asia"),
        (str, ["ann", "bob"]),
        (tuple[int, int], "(1, 2)"),
    ],
)
def test_a_key_that_no_job_can_have_is_refused(annotation, key):
    asking(app := leveret.App(), annotation)
    with Engine(app):
        with pytest.raises(ValueError, match='cannot set the limit "ask": no job can have the key'):
            app.set_limit("ask", 3, key=key)
        assert list(app.limits()) == []


@pytest.mark.parametrize(
    ("annotation", "key", "sent"),
    [
        *((int, key, (17,)) for key in ("17", " 17", 17.0)),
        (str, 17, ("17",)),
        (str, "1.0", ("1.0",)),
        (float, "1.50", (1.5,)),
        (int, "nobody", ()),
        (int | None, "null", (None,)),
        (Plan, Plan.FREE, (Plan.FREE,)),
        (tuple[str, int], '["a", 2]', (("a", 2),)),
    ],
)
def test_each_spelling_of_a_key_reaches_its_jobs(annotation, key, sent):
    ask = asking(app := leveret.App(), annotation)
    with Engine(app) as engine:
        app.set_limit("ask", 3, key=key)
        ask.send_many([sent] * 5)
        assert engine.run_until_idle().succeeded == 3


@pytest.fixture
def limits(url, capsys):
    def run(*words, expect=0):
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended:
            main(["limits", *words, "--url", url])
        assert ended.value.code == expect
        return capsys.readouterr()

    return run


def numbers(app):
    return {each.key: each.most for each in app.limits()}


def test_each_of_several_keys_counts(app, limits):
    asking(app, str).send_many([("ann",), ("bob",), ("eve",)] * 4)
    app.worker().run_until_idle(60)
    both = ("--key", "ann", "--key", "bob")
    assert {each["key"] for each in json.loads(limits(*both, "--json").out)["limits"]} == {"ann", "bob"}
    assert limits("release", "--name", "ask", "--name", "other", *both, "--yes").out == "freed 2 permits\n"
    assert limits("set", "ask", "2", *both) == ("ask for ann is set to 2\nask for bob is set to 2\n", "")
    assert "leave out --key" in limits("set", "ask", "5", "--key", "eve", "--key", "(all others)", expect=2).err
    assert numbers(app) == {"ann": 2, "bob": 2, "eve": 1}
    assert json.loads(limits("reset", "ask", *both, "--json").out)["keys"] == ["ann", "bob"]
    assert set(numbers(app).values()) == {1}


@pytest.mark.parametrize("key", ['say "a"', "corp\\ann", "two\nlines", "x" * 300], ids=lambda key: key[:3])
def test_a_key_may_be_given_as_the_table_shows_it(app, limits, key):
    asking(app, str)
    app.set_limit("ask", 2, key=key)
    (shown,) = numbers(app)
    limits("set", "ask", "3", "--key", shown)
    assert numbers(app) == {shown: 3}
    limits("reset", "ask", "--key", shown)
    assert numbers(app) == {}


def test_without_the_app_an_unknown_key_gets_a_warning_and_can_be_reset(app, limits):
    asking(app, int)
    app.set_limit("ask", 2, key=17)
    assert "no job has the key acme now" in limits("set", "ask", "3", "--key", "acme").err
    app.reset_limit("ask", key="acme")
    assert numbers(app) == {"17": 2}
