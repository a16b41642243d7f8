"""Tasks whose decorators supply or take arguments."""

from __future__ import annotations

import functools
from types import SimpleNamespace

import leveret
import pytest
from leveret._admin.jobs.calls import parameters_of


def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, database="main", **kwargs):
        return function(database, *args, **kwargs)

    return wrapper


@with_session
def welcome(session, user, password):
    return [session, user, password]


def test_an_untyped_task_is_sent_as_it_is_called(app):
    task = app.task(typed=False, unique_until="end")(welcome)
    jobs = [task.send(7, "a"), task.send(7, password=1, database="other")]
    assert task.send(7, "a").duplicate
    app.worker().run_until_idle(60)
    assert [job.result(60) for job in jobs] == [["main", 7, "a"], ["other", 7, 1]]


def test_a_decorator_may_supply_all_arguments_of_a_periodic_task(app):
    app.task(name="tidy", typed=False, schedule=leveret.every(seconds=60))(with_session(lambda session: session))


def test_a_typed_task_is_checked_against_the_function_behind_its_decorator(app):
    with pytest.raises(TypeError, match="password"):
        app.task(welcome).send(7, "a")


def test_no_argument_is_taken_for_its_neighbour(app):
    task = app.task(typed=False, idempotency_key="user")(welcome)
    with pytest.raises(TypeError, match="pass 'user' by name"):
        task.send(7, "a")
    assert [task.send(user=user, password=1).duplicate for user in (7, 8, 7)] == [False, False, True]
    listed = SimpleNamespace(task=task.name, reason=None, line=b'{"args":[7,"a"]}')
    assert parameters_of(app.tasks, listed) == [None, None]
