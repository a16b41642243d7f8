"""In a browser: a workflow is replayed with its child, found by its wait, and answered."""

import pytest
from playwright.sync_api import expect
from system.dashboard.test_pages import HTML, TASKS, browser, patient, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.long("opens a browser for each test, and needs Chromium")

FLOW = """
@app.task
def ingest(name: str) -> str:
    job = leveret.current_job()
    job.step("read", len, name)
    job.sleep("cool down", 0.5)
    job.start("mails", [report.args(), welcome.args("Ann")]).results()
    return job.receive(name, type=str)
"""


@pytest.mark.parametrize("width", [390, pytest.param(1280, marks=pytest.mark.nightly("the same on a wide screen"))])
def test_a_workflow_is_led_to_its_end(site, width):  # noqa: F811
    def look(name):
        assert page.evaluate("document.documentElement.scrollWidth") == width
        assert page.locator("main img, main b").count() == 0
        page.screenshot(path=site.folder / f"{name}.png", full_page=True)

    (site.folder / "tasks.py").write_text(TASKS + FLOW)
    job = site.send("ingest", HTML)
    site.worker()
    address = site.serve()
    page = site.open(f"{address}?view=jobs&state=dead", width)
    page.get_by_role("table", name="Jobs").get_by_role("link", name="welcome").click()
    page.locator(".facts").get_by_role("link", name=job).click()
    expect(page.get_by_role("heading", level=1)).to_have_text("ingest")
    (site.folder / "mail-server").touch()
    page.get_by_role("button", name="Replay").click()
    expect(page.get_by_label("dead children: 1 of welcome")).to_be_checked()
    look("replay")
    page.get_by_role("button", name="Replay 2 jobs").click()
    expect(page.get_by_text("2 jobs replayed")).to_be_visible()

    page.goto(f"{address}?view=jobs&state=parked")
    page.get_by_role("link", name=f"answer: {HTML}").click()
    expect(page.get_by_label("Waits for")).to_have_value(f"answer:{HTML}")
    for version, found in (("2", "0 jobs found."), ("1", "1 job found.")):
        page.get_by_label("Version").fill(version)
        page.keyboard.press("Enter")
        expect(page.get_by_text(found)).to_be_visible()
    look("list")
    page.get_by_role("link", name="ingest").click()
    expect(page.locator(".took")).to_have_count(6)
    expect(page.locator(".took").last).to_contain_text("so far")
    boxes = [bar.bounding_box() for bar in page.locator(".span svg").all()]
    assert len({(round(box["x"]), round(box["width"])) for box in boxes}) == 1, "all bars have one scale"
    look("timeline")
    page.get_by_role("button", name="Answer…").click()
    expect(page.get_by_text("The job waits for string")).to_be_visible()
    page.get_by_label("Answer, as JSON").fill('"approved"')
    look("answer")
    page.get_by_role("button", name="Send the answer").click()
    expect(page.locator("pre", has_text='"approved"')).to_be_visible()
