"""Which callers block an event loop, and whether they can do what they are advised to."""

import asyncio

import greenlet
import leveret
import pytest
import uvloop


@pytest.fixture
def double(url_on):
    with leveret.App(url_on("memory")) as app:

        @app.task
        def double(n: int) -> int:
            return 2 * n

        with app.worker(threads=1):
            yield double


@pytest.mark.long("starts Playwright")
def test_jobs_are_sent_and_read_within_sync_playwright(double, monkeypatch):
    from playwright.sync_api import sync_playwright  # noqa: PLC0415 - `make test` lacks it

    monkeypatch.setattr("leveret._base.blocking._warned", False)
    with sync_playwright() as playwright:
        assert double.send(1).result(60) == 2
        playwright.request.new_context().dispose()
        assert list(double.send_many([(2,), (3,)]).results(60)) == [4, 6]


def test_a_greenlet_that_a_coroutine_has_started_may_not_wait(double):
    job = double.options(delay=3600).send(1)

    async def as_sqlalchemy_does():
        greenlet.greenlet(job.result).switch(1)

    with pytest.raises(RuntimeError, match="do this in another thread"):
        asyncio.run(as_sqlalchemy_does())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_only_a_coroutine_is_told_just_to_await(double, run):
    job = double.options(delay=3600).send(1)

    async def main():
        with pytest.raises(RuntimeError, match="blocked; use: await job"):
            job.result(1)
        loop = asyncio.get_running_loop()
        failed = loop.create_future()
        loop.set_exception_handler(lambda _, about: failed.set_result(about["exception"]))
        loop.call_soon(job.result, 1)
        assert "blocked; do this in another thread" in str(await failed)

    run(main())
