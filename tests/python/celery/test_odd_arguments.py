"""Values that Celery sends although JSON cannot have them."""

from __future__ import annotations

from leveret.celery import chord
from support.odd_values import ODD, Wrapped
from support.sent_values import exactly
from werkzeug.datastructures import MultiDict


def test_they_pass_through_tasks_chains_and_chords(app, start):
    @app.task
    def echo(value):
        return value

    sent, plain = [ODD, Wrapped({"n": 1}), MultiDict({"a": "1"})], [ODD, {"n": 1}, {"a": "1"}]
    engine = start()
    results = [echo.delay(value=sent), (echo.s(sent) | echo.s())(), chord(map(echo.s, sent))(echo.s())]
    engine.run_until_idle()
    assert exactly([each.get(timeout=30) for each in results]) == exactly([plain] * 3)


def test_retries_without_an_end_and_an_expiry_that_never_comes(app, start):
    @app.task(bind=True)
    def again(self):
        if self.request.retries < 5:
            raise self.retry(countdown=1, max_retries=float("inf"))

    engine = start()
    result = again.apply_async(expires="9999-01-01T00:00:00+00:00")
    engine.advance(60)
    assert result.state == "SUCCESS"
