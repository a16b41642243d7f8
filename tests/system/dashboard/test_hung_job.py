"""In a browser: a job hangs on the only thread, and jobs that wait are cancelled or run now."""

import uuid

import leveret
import pytest
from playwright.sync_api import expect
from support.processes import Worker, until
from system.dashboard.test_pages import browser, patient, site  # noqa: F401 - fixtures

pytestmark = [
    pytest.mark.long("opens a browser for each test, and needs Chromium"),
]

TASKS = """
import time
import leveret

app = leveret.App()

def call_the_carrier(token):
    time.sleep(1000)

@app.task(name="ship", queue="{queue}")
def ship(token: str) -> None:
    call_the_carrier(token)

@app.task(name="bill", queue="{queue}")
def bill() -> str:
    return "billed"
"""


@pytest.mark.parametrize("broker", ["sqlite", "postgresql", "rabbitmq"])
def test_a_job_that_hangs_on_the_only_thread_is_found_shown_and_terminated(site, url_on, broker):  # noqa: F811
    site.url, queue = url_on(broker), f"parcels-{uuid.uuid4().hex[:8]}"
    (site.folder / "tasks.py").write_text(TASKS.format(queue=queue))
    words = ("--url", site.url, "--processes", "1", "--threads", "1")
    with leveret.App(site.url) as app, Worker("tasks:app", *words, cwd=site.folder):
        hung = app.send_task("ship", ("s3cret",), queue=queue)
        behind = app.send_task("bill", queue=queue)
        address = site.serve()
        if broker == "rabbitmq":  # a waiting job has no page there
            page = site.open(f"{address}?view=workers")
            page.get_by_role("link", name="ship").click()
        else:
            page = site.open(f"{address}?view=job&id={behind.url_id}")
            expect(page.locator(".why")).to_contain_text("The only thread")
            page.locator(".why").get_by_role("link").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("ship")
        expect(page.locator(".why")).to_contain_text("It has been running since")

        page.get_by_role("button", name="Show the stack").click()
        stack = page.locator("pre", has_text="in call_the_carrier")
        expect(stack).to_contain_text("time.sleep(1000)")
        expect(stack).not_to_contain_text("s3cret")
        if broker == "rabbitmq":
            asked = f"{address}data/job?id={behind.url_id}"
            until(lambda: "The only thread of the queue" in page.request.get(asked).text(), "the next job is told")

        page.get_by_role("button", name="Terminate").click()
        page.get_by_role("dialog").get_by_role("button", name="Terminate").click()
        expect(page.get_by_role("status")).to_contain_text("asked to terminate it")
        until(lambda: (hung.state(), behind.state()) == ("cancelled", "succeeded"), "both end")
        if broker == "rabbitmq":  # without a store, the job has no page after its end
            page.close()
            site.errors[:] = [error for error in site.errors if "404" not in error]
        else:
            expect(page.locator("pre", has_text="JobCancelled")).to_contain_text("in call_the_carrier")


def test_a_delayed_job_is_run_now_and_all_that_match_are_cancelled(site):  # noqa: F811
    with leveret.App(site.url) as app:
        delayed = app.send_task("report", delay=3600, queue="default")
        mails = [app.send_task("welcome", (name,), queue="mails") for name in ("Ann", "Bob")]
        address = site.serve()
        page = site.open(f"{address}?view=job&id={delayed.url_id}")
        page.get_by_role("button", name="Run now").click()
        page.get_by_role("dialog").get_by_role("button", name="Run 1 job now").click()
        expect(page.get_by_role("status")).to_contain_text("1 job queued")

        page.goto(f"{address}?view=jobs&task=welcome")
        page.get_by_role("button", name="Cancel all that match").click()
        confirm = page.get_by_role("dialog").get_by_role("button", name="Cancel 2 jobs")
        expect(confirm).to_be_visible()
        later = app.send_task("welcome", ("Cy",), queue="mails")
        confirm.click()
        expect(page.get_by_role("status")).to_contain_text("2 jobs cancelled")
        assert [job.state() for job in (*mails, later, delayed)] == ["cancelled", "cancelled", "queued", "queued"]
