"""What a send to a broker refuses, an eager call warns of."""

from __future__ import annotations

import pytest
from leveret import Unsupported
from leveret.celery import Task, chain, chord, group, signals


class Order:
    """As a Django model, it has no JSON."""


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


@pytest.fixture
def echo(app):
    app.conf.task_always_eager = True
    return app.task(name="echo", ignore_result=True)(lambda *_args, **_kwargs: 1)


REFUSED = {
    "priority": lambda echo: echo.apply_async(priority=5),
    "argument": lambda echo: echo.delay(Order()),
    "keyword": lambda echo: echo.delay(order=Order()),
    "nesting": lambda echo: echo.delay(nested(200)),
    "header": lambda echo: echo.apply_async(headers={"order": Order()}),
    "header's number": lambda echo: echo.apply_async(headers={"number": 2**70}),
    "queue": lambda echo: echo.apply_async(queue="a,b"),
    "eta": lambda echo: echo.apply_async(eta="tomorrow"),
    "own option": lambda echo: echo.apply_async(leveret={"colour": 1}),
    "signature": lambda echo: echo.s().set(priority=5).delay(),
    "link": lambda echo: echo.apply_async(link=echo.s(Order())),
    "first of a chain": lambda echo: (echo.s().set(priority=5) | echo.s()).delay(),
    "later in a chain": lambda echo: (echo.s() | echo.s().set(exchange="all")).delay(),
    "option of a chain": lambda echo: (echo.s() | echo.s()).apply_async(serializer="pickle"),
    "group": lambda echo: group(echo.s(), echo.s(Order())).delay(),
    "chord": lambda echo: chord([echo.s(), echo.s()], echo.s().set(priority=5)).delay(),
}


@pytest.mark.parametrize("send", REFUSED.values(), ids=REFUSED.keys())
def test_an_eager_call_runs_and_warns_at_its_own_line_of_what_a_real_send_refuses(app, echo, send):
    with pytest.warns(RuntimeWarning, match="works only with task_always_eager") as warned:
        assert send(echo).successful()
    assert [(each.filename, each.lineno) for each in warned] == [(__file__, send.__code__.co_firstlineno)]
    app.conf.task_always_eager = False
    with pytest.raises((TypeError, ValueError, Unsupported)):
        send(echo)


def test_what_can_be_sent_gives_no_warning_sends_no_signal_and_needs_no_broker(app, echo, heard):
    app.conf.update(broker_url=None, leveret_priorities={5: "low"})
    found = heard("before_task_publish", "after_task_publish")
    assert echo.apply_async([{None: 1}], priority=5, countdown=5, link=echo.s()).get() == 1
    assert chain(echo.s(), group(echo.s(), echo.s()), echo.s()).delay().get() == 1
    assert signals.before_task_publish.has_listeners("echo")
    assert found == []


def test_a_tasks_own_apply_async_may_make_its_arguments_and_options_fit(app, echo):
    class Converting(Task):
        def apply_async(self, args=None, kwargs=None, **options):
            del options["tenant"]
            return super().apply_async([type(each).__name__ for each in args], kwargs, **options)

    first = app.task(name="first", base=Converting)(lambda _: 1)
    assert first.apply_async([Order()], tenant=1).get() == 1
    assert (first.s(Order()).set(tenant=1) | echo.s()).delay().get() == 1


def test_retries_replacements_and_results_are_checked_too(app, echo):
    @app.task(bind=True)
    def again(self):
        return self.request.retries or self.retry(priority=5)

    @app.task(bind=True)
    def other(self):
        return self.replace(echo.s(Order()))

    model = app.task(name="model")(lambda: Order())  # noqa: PLW0108 - a task needs a function
    for task, text in ((again, "priority=5"), (other, "Order"), (model, 'cannot store the result of "model"')):
        with pytest.warns(RuntimeWarning, match=text):
            assert task.delay().successful()


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"broker_url": "redis://localhost"}, "redis as the broker"),
        ({"result_backend": "django-db"}, "django-db"),
        ({"broker_url": "amqp://broker.invalid"}, "RabbitMQ without a database"),
        ({"task_default_priority": 3}, "priority=3"),
        ({"task_default_rate_limit": "often"}, "invalid rate_limit"),
    ],
)
def test_settings_that_only_a_real_send_reads_are_checked(app, echo, settings, text):
    app.conf.update(settings)
    with pytest.warns(RuntimeWarning, match=text):
        assert (echo.s() | echo.s()).delay().get() == 1


def test_a_send_with_the_id_of_the_running_job_warns(app, echo):
    outer = app.task(name="outer")(lambda job: echo.apply_async(task_id=job).id)
    assert outer.apply_async(["two"], task_id="one").get() == "two"
    with pytest.warns(RuntimeWarning, match='an unfinished job has the id "one"'):
        outer.apply_async(["one"], task_id="one")


def test_a_retry_in_another_queue_warns_if_the_broker_cannot_keep_a_job_that_waits(app):
    app.conf.update(task_always_eager=True, broker_url="amqp://broker.invalid")

    @app.task(bind=True)
    def again(self, queue):
        return self.request.retries or self.retry(queue=queue, countdown=5)

    assert again.delay("celery").get() == again.apply_async(["slow"], queue="slow").get() == 1
    with pytest.warns(RuntimeWarning, match="RabbitMQ without a database"):
        assert again.delay("slow").get() == 1
