"""The options of sends and the settings of tasks are declared once, and every way to give them takes them."""

from __future__ import annotations

import leveret
import pytest
from leveret import DefaultSettings, NativeSettings, SendOptions, TaskSettings
from leveret._options.idempotency import Once
from leveret._options.options import CHECKS
from leveret._options.settings import Policy, Settings


def plain(x: int = 0) -> int:
    return x


def test_each_option_has_a_check_and_each_check_a_field():
    assert {*SendOptions.__annotations__, *TaskSettings.__annotations__} == {*CHECKS, "middleware", "schedule"}
    assert {field for field, _ in CHECKS.values()} <= {*Settings._fields, *Policy._fields, *Once._fields}


def test_each_way_takes_its_options_and_refuses_all_others(app):
    task = app.task(plain)
    ways = [
        (SendOptions, lambda given: task.options(**given)),
        (SendOptions, lambda given: app.send_task("other", **given)),
        (DefaultSettings, lambda given: leveret.App("memory://", defaults=given)),
        (TaskSettings, lambda given: leveret.App("memory://").task(**given)(plain)),
        (NativeSettings, lambda given: leveret.App("memory://").native(**given)(plain)),
    ]
    for options, give in ways:
        give(dict.fromkeys(options.__annotations__))
        for name in {*CHECKS, "middleware", "schedule"} - options.__annotations__.keys():
            with pytest.raises(TypeError, match=f"no (option|setting) {name};"):
                give({name: None})


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("dealy", 'did you mean "delay"?'), ("countdown", "use options(delay=...)"), ("time_limit", "use hard_limit")],
)
def test_the_error_for_an_unknown_option_says_what_to_write(app, name, remedy):
    task = app.task(plain)
    for send in (task.options, lambda **given: app.send_task("plain", **given)):
        with pytest.raises(TypeError) as caught:
            send(**{name: 1})
        assert str(caught.value) == f'cannot send "plain" with these options: there is no option {name}; {remedy}'


def test_send_task_takes_the_ordering_key_of_an_ordered_task(app):
    task = app.task(ordered=True)(plain)
    assert app.send_task("plain", key="ann").queue == task.options(key="ann").send().queue != task.queue
