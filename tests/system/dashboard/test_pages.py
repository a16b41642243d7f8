"""The page of `leveret dashboard` in Debian's Chromium, as its readers use it, with a real server and a real worker."""

from __future__ import annotations

import contextlib
import gzip
import json
import os
import re
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest
from leveret._admin.queues.workers import WorkerReport
from leveret.dashboard.history import BOUNDS, History, now_ms
from playwright.sync_api import expect, sync_playwright
from support.paths import ROOT
from support.processes import LEVERET, PATIENCE, Worker, leveret, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from playwright.sync_api import Browser, ConsoleMessage, Page
    from support.rabbitmq_node import RabbitNode


pytestmark = pytest.mark.long("opens a browser for each test, and needs Chromium")

PAGE = ROOT / "python/leveret/dashboard/page"
VIEWS = ("", "?view=jobs", "?view=jobs&state=dead", "?view=queues", "?view=schedules", "?view=workers")
HTML = "<img src=x onerror=document.title='run'><b>bold</b>"

TASKS = """
import pathlib
import leveret
from leveret import every

app = leveret.App()

@app.task(queue="mails", max_retries=0)
def welcome(name: str) -> str:
    if not pathlib.Path("mail-server").exists():
        raise ConnectionError(f"the mail server is away, {name} must wait")
    return f"welcomed {name}"

@app.task(queue="images", max_retries=0, name="<script>alert(1)</script>")
def resize(path: str) -> None:
    raise ValueError(path)

@app.task(schedule=every(hours=24))
def report() -> None: ...
"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Debian's Chromium. As root it has no sandbox; it sees only our own pages."""
    with sync_playwright() as playwright:
        words = ["--no-sandbox"] if os.getuid() == 0 else []
        running = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=words)
        yield running
        running.close()


class Site:
    """A project with its broker, and dashboards of it."""

    def __init__(self, folder: Path, browser: Browser) -> None:
        """Write the tasks, and create the database."""
        self.folder = folder
        self.url = f"sqlite:///{folder}/jobs.db"
        self._browser = browser
        self._open = contextlib.ExitStack()
        self.errors: list[str] = []
        (folder / "tasks.py").write_text(TASKS)

    def send(self, task: str, *arguments: str) -> str:
        """Send a job, and return its id."""
        sent = leveret("send", task, json.dumps(arguments), "--url", self.url, "--json", cwd=self.folder)
        return str(json.loads(sent.stdout)["id"])

    def worker(self) -> Worker:
        """Start a worker of all queues, until the end of the test."""
        words = ("--url", self.url, "--queue", "mails", "--queue", "images", "--queue", "default")
        return self._open.enter_context(Worker("tasks:app", *words, cwd=self.folder))

    def state(self, job: str) -> str:
        """Return what the command line says of a job."""
        return str(json.loads(leveret("jobs", "show", job, "--url", self.url, "--json").stdout)["job"]["state"])

    def serve(self, *words: str) -> str:
        """Start `leveret dashboard`, and return its address."""
        command = [
            LEVERET,
            "dashboard",
            "tasks:app",
            "--url",
            self.url,
            "--history",
            self.folder / "history.db",
            *words,
        ]
        if "--port" not in words:
            command += ["--port", "0"]
        process = subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True)
        self._open.callback(stop, process)
        assert process.stdout is not None
        found = re.search(r"http://\S+/", process.stdout.readline())
        assert found, "the dashboard did not say where it is"
        self.process = process
        return found[0]

    def open(self, address: str, width: int = 1280) -> Page:
        """Open a page in a browser of its own, with no cookies. What its console says is kept."""
        context = self._browser.new_context(viewport={"width": width, "height": 800})
        self._open.callback(context.close)
        context.set_default_timeout(PATIENCE * 1000)
        page = context.new_page()
        page.on("console", self._said)
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.goto(address)
        return page

    def _said(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self.errors.append(message.text)

    def close(self) -> None:
        """End all that was started."""
        self._open.close()


def stop(process: subprocess.Popen[str]) -> None:
    """End a dashboard."""
    process.terminate()
    process.wait(PATIENCE)
    assert process.stdout is not None
    process.stdout.close()


@pytest.fixture
def site(tmp_path: Path, browser: Browser) -> Iterator[Site]:
    """A project, whose pages must not have had an error in the end."""
    made = Site(tmp_path, browser)
    try:
        yield made
        assert made.errors == []
    finally:
        made.close()


@pytest.fixture(autouse=True)
def patient() -> None:
    """Let a busy machine take its time."""
    expect.set_options(timeout=PATIENCE * 1000)


def test_a_failed_job_is_read_and_replayed_and_succeeds(site: Site) -> None:
    job = site.send("welcome", "Ann")
    page = site.open(site.serve())
    site.worker()
    page.get_by_role("navigation", name="Pages").get_by_role("link", name="Dead").click()
    page.get_by_role("link", name="welcome").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("welcome")
    expect(page.get_by_text("ConnectionError: the mail server is away, Ann must wait").first).to_be_visible()
    expect(page.locator("pre", has_text="in welcome")).to_be_visible()

    (site.folder / "mail-server").touch()
    page.get_by_role("button", name="Replay").click()
    page.get_by_role("dialog").get_by_role("button", name="Replay 1 job").click()
    expect(page.get_by_text("1 job replayed")).to_be_visible()
    expect(page.locator(".facts")).to_contain_text("succeeded")
    expect(page.locator("pre", has_text="welcomed Ann")).to_be_visible()
    assert site.state(job) == "succeeded"


def test_a_waiting_job_says_why_it_waits(site: Site) -> None:
    job = site.send("welcome", "Ann")
    page = site.open(site.serve())
    page.keyboard.press("/")
    page.keyboard.type(job)
    page.keyboard.press("Enter")
    expect(page.locator(".why")).to_contain_text("worker")
    expect(page.locator("pre", has_text="Ann")).to_be_visible()
    page.get_by_role("button", name="Cancel the job").click()
    expect(page.get_by_role("status")).to_contain_text("cancelled")
    assert site.state(job) == "cancelled"


def test_a_queue_is_paused_and_resumed(site: Site) -> None:
    (site.folder / "mail-server").touch()
    worker = site.worker()
    page = site.open(site.serve() + "?view=queues")
    page.get_by_role("button", name="Pause mails").click()
    page.get_by_role("dialog").get_by_role("button", name="Pause").click()
    expect(page.get_by_role("row", name="mails")).to_contain_text("paused")
    worker.wait_log("is paused")
    job = site.send("welcome", "Ann")
    expect(page.get_by_role("row", name="mails").get_by_role("cell").nth(1)).to_have_text("1")
    assert site.state(job) == "queued"

    page.get_by_role("button", name="Resume mails").click()
    expect(page.get_by_role("button", name="Pause mails")).to_be_visible()
    until(lambda: site.state(job) == "succeeded", "the job runs again")


def test_filters_stay_in_the_address_after_a_reload_and_an_action(site: Site) -> None:
    for name in ("Ann", "Bob"):
        site.send("welcome", name)
    site.send("<script>alert(1)</script>", "a.png")
    site.worker()
    page = site.open(site.serve() + "?view=jobs&state=dead")
    rows = page.get_by_role("table", name="Jobs").get_by_role("rowheader")
    expect(rows).to_have_count(3)
    page.get_by_label("Task").fill("welcome")
    page.keyboard.press("Enter")
    expect(rows).to_have_count(2)
    page.get_by_label("Error", exact=True).fill("Bob must wait")
    page.keyboard.press("Enter")
    expect(rows).to_have_count(1)
    page.reload()
    expect(rows).to_have_count(1)
    expect(page.get_by_label("Task")).to_have_value("welcome")

    page.get_by_role("button", name="Drop all that match").click()
    page.get_by_role("dialog").get_by_role("button", name="Drop 1 job").click()
    expect(page.get_by_text("1 job dropped")).to_be_visible()
    expect(rows).to_have_count(0)
    assert "task=welcome" in page.url
    assert "error=Bob" in page.url
    page.get_by_role("link", name="Clear").click()
    expect(rows).to_have_count(2)


def test_on_rabbitmq_the_page_says_what_the_broker_cannot_show(site: Site, node: RabbitNode) -> None:
    site.url = node.url
    site.worker()
    site.send("welcome", "Ann")
    page = site.open(site.serve() + "?view=jobs&state=queued")
    expect(page.get_by_text("RabbitMQ can show only dead jobs")).to_be_visible()
    page.get_by_role("navigation", name="State").get_by_role("link", name="Dead").click()
    expect(page.get_by_role("link", name="welcome")).to_be_visible()
    (site.folder / "mail-server").touch()
    page.get_by_role("button", name="Replay all that match").click()
    page.get_by_role("dialog").get_by_role("button", name="Replay 1 job").click()
    expect(page.get_by_text("1 job replayed")).to_be_visible()
    expect(page.get_by_text("No such jobs")).to_be_visible()


def test_chosen_jobs_alone_are_dropped(site: Site) -> None:
    for name in ("Ann", "Bob", "Eve"):
        site.send("welcome", name)
    site.worker()
    page = site.open(site.serve() + "?view=jobs&state=dead")
    rows = page.get_by_role("table", name="Jobs").get_by_role("row")
    expect(rows).to_have_count(4)
    for name in ("Ann", "Eve"):
        rows.filter(has_text=f"{name} must wait").get_by_role("checkbox").check()
    page.get_by_role("button", name="Drop chosen").click()
    page.get_by_role("dialog").get_by_role("button", name="Drop 2 jobs").click()
    expect(rows).to_have_count(2)
    expect(rows.last).to_contain_text("Bob must wait")


def test_a_dead_job_is_marked_as_done_and_jobs_are_erased(site: Site) -> None:
    ann, *_ = (site.send("welcome", name) for name in ("Ann", "Bob", "Eve"))
    site.worker()
    address = site.serve()
    page = site.open(address + "?view=jobs&state=dead")
    rows, dialog = page.get_by_role("table", name="Jobs").get_by_role("row"), page.get_by_role("dialog")
    expect(rows).to_have_count(4)
    rows.filter(has_text="Bob must wait").get_by_role("checkbox").check()
    page.get_by_role("button", name="Erase chosen").click()
    dialog.get_by_role("button", name="Erase 1 job").click()
    expect(rows).to_have_count(3)

    page = site.open(f"{address}?view=job&id={ann}")
    page.get_by_role("button", name="Mark as done").click()
    page.get_by_label("Result").fill('"sent by hand"')
    page.get_by_role("dialog").get_by_role("button", name="Mark 1 job as done").click()
    expect(page.locator(".facts .state")).to_have_text("succeeded")
    expect(page.locator("pre").filter(has_text="sent by hand")).to_be_visible()
    page.get_by_role("button", name="Erase").click()
    page.get_by_role("dialog").get_by_role("button", name="Erase 1 job").click()
    expect(page.get_by_text("The job is erased.")).to_be_visible()
    assert "cannot find the job" in leveret("jobs", "show", ann, "--url", site.url, expect=2).stderr
    site.errors = [error for error in site.errors if "404" not in error]  # the page has asked for the erased job


def test_nobody_sees_anything_before_the_login(site: Site) -> None:
    site.send("welcome", "Ann")
    (site.folder / "password").write_text("right")
    address = site.serve("--user", "eve", "--password-file", str(site.folder / "password"))
    page = site.open(address + "?view=jobs")
    expect(page.get_by_role("heading", level=1)).to_have_text("Log in")
    page.get_by_label("User").fill("eve")
    page.get_by_label("Password").fill("wrong")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("alert")).to_contain_text("wrong")
    assert "welcome" not in page.content()

    page.get_by_label("Password").fill("right")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("link", name="welcome")).to_be_visible()
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Log in")
    # Browsers say each refusal in the console. There is nothing else.
    site.errors = [error for error in site.errors if "401" not in error]


@pytest.mark.parametrize("answer", [{"status": 302, "headers": {"Location": "/login"}}, {"status": 401, "body": "?"}])
def test_a_login_at_the_site_in_front_that_has_ended_is_no_server_that_is_away(
    site: Site, answer: dict[str, Any]
) -> None:
    page = site.open(site.serve() + "?view=queues")
    expect(page.get_by_text("No queues yet")).to_be_visible()
    page.route("**/data/*", lambda route: route.fulfill(**answer))
    expect(page.get_by_text("Your login has ended")).to_be_visible()
    expect(page.get_by_text("server does not answer")).to_have_count(0)
    page.unroute("**/data/*")
    page.get_by_role("button", name="Log in again").click()
    expect(page.get_by_text("No queues yet")).to_be_visible()
    expect(page.get_by_text("Your login has ended")).to_have_count(0)
    site.errors = [error for error in site.errors if "401" not in error]


def test_a_read_only_page_has_no_buttons_that_change_something(site: Site) -> None:
    job = site.send("welcome", "Ann")
    site.worker()
    until(lambda: site.state(job) == "dead", "the job has failed")
    address = site.serve("--read-only")
    for view in (*VIEWS, f"?view=job&id={job}"):
        page = site.open(address + view)
        expect(page.get_by_text("read-only")).to_be_visible()
        expect(page.locator("table, dl").first).to_be_visible()
        names = [button.inner_text() for button in page.get_by_role("button").all()]
        assert [name for name in names if name != "Filter"] == []
        expect(page.get_by_role("checkbox")).to_have_count(0)


def test_texts_of_users_stay_text(site: Site) -> None:
    job = site.send("<script>alert(1)</script>", HTML)
    site.worker()
    address = site.serve()
    page = site.open(address + "?view=jobs&state=dead")
    expect(page.get_by_role("link", name="<script>alert(1)</script>")).to_be_visible()
    expect(page.get_by_text(f"ValueError: {HTML}").first).to_be_visible()
    page.get_by_role("link", name="<script>alert(1)</script>").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("<script>alert(1)</script>")
    expect(page.get_by_text(f"ValueError: {HTML}").first).to_be_visible()
    page.goto(address)
    expect(page.get_by_role("table", name="Failures").get_by_text(HTML)).to_be_visible()
    assert page.locator("main img, main b").count() == 0
    assert page.title() == "Overview · Leveret"
    assert site.state(job) == "dead"


def test_no_view_scrolls_sideways_on_a_phone(site: Site) -> None:
    # Jobs that waited for hours have the longest texts.
    waits = {"wait": [*[0] * (len(BOUNDS) - 1), 9, 0], "wait_seconds": 20_000.0}
    measures = {"tasks": {}, "queues": {"images": waits}, "failures": []}
    history = History(site.folder / "history.db")
    history.add([WorkerReport("w", now_ms(), started=now_ms() - 1, measures=measures)], 0, now_ms())
    history.close()
    job = site.send("<script>alert(1)</script>", "a-long-name-without-a-place-to-break" * 20)
    site.worker()
    until(lambda: site.state(job) == "dead", "the job has failed")
    address = site.serve()
    for view in (*VIEWS, f"?view=job&id={job}"):
        page = site.open(address + view, width=390)
        expect(page.locator("table, dl").first).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth") == 390, view
        if view.endswith(("schedules", "workers")):
            expect(page.get_by_role("rowheader").first).to_be_visible()
            heights = [cell.bounding_box() for cell in page.get_by_role("cell").all()]
            assert max(box["height"] for box in heights if box) < 48, f"a cell of {view} takes over two lines"


def test_the_keyboard_is_enough_and_a_dialog_gives_the_focus_back(site: Site) -> None:
    site.worker()
    page = site.open(site.serve() + "?view=queues")
    button = page.get_by_role("button", name="Pause mails")
    button.focus()
    page.keyboard.press("Enter")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_be_visible()
    for _ in range(6):
        page.keyboard.press("Tab")
        assert page.evaluate("document.activeElement === document.body || !!document.activeElement.closest('dialog')")
    page.keyboard.press("Escape")
    expect(dialog).to_have_count(0)
    expect(button).to_be_focused()
    page.keyboard.press("/")
    expect(page.get_by_role("searchbox")).to_be_focused()


def test_the_page_says_that_its_server_is_away_and_goes_on_when_it_is_back(site: Site) -> None:
    site.send("welcome", "Ann")
    address = site.serve()
    page = site.open(address + "?view=jobs")
    expect(page.get_by_role("link", name="welcome")).to_be_visible()
    stop(site.process)
    expect(page.get_by_text("server does not answer")).to_be_visible()
    expect(page.get_by_role("link", name="welcome")).to_be_visible()
    site.send("welcome", "Bob")
    site.serve("--port", address.rstrip("/").rpartition(":")[2])
    expect(page.get_by_role("link", name="welcome")).to_have_count(2)
    expect(page.get_by_text("server does not answer")).to_have_count(0)
    site.errors = [error for error in site.errors if "net::ERR_" not in error]


def test_a_hidden_tab_asks_for_nothing(site: Site) -> None:
    site.send("welcome", "Ann")
    page = site.open("about:blank")
    page.clock.install()
    page.goto(site.serve() + "?view=workers")
    expect(page.locator("table, .empty").first).to_be_visible()
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    hide: Callable[[str], str] = (
        "Object.defineProperty(document, 'hidden', {{value: {}, configurable: true}});"
        "document.dispatchEvent(new Event('visibilitychange'))"
    ).format
    page.evaluate(hide("true"))
    page.clock.run_for(2500)  # what was under way has ended
    asked.clear()
    page.clock.run_for(60_000)
    assert asked == []
    with page.expect_request("**/data/workers"):
        page.evaluate(hide("false"))


def test_the_committed_page_is_what_its_sources_make(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / "scripts/make_page", "--to", tmp_path], check=True)
    made = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert made == {path.name: path.read_bytes() for path in PAGE.iterdir()}, "run scripts/make_page"
    assert sum(len(gzip.compress(data)) for data in made.values()) <= 60 * 1024
    assert b"Jason Miller" in made["licenses.txt"]
    lock = json.loads((ROOT / "dashboard/package-lock.json").read_text())
    places = {package.get("resolved", "") for package in lock["packages"].values()}
    assert [place for place in places if not place.startswith("https://registry.npmjs.org/") and place] == []


FLOW = """
@app.task(limit=leveret.at_most(1, per=3600, key="user"))
def ask(user: str) -> None: ...

@app.task
def part(n: int) -> None:
    job = leveret.current_job()
    job.step("read", lambda: n)
    if n % 2:
        job.receive("checked")

@app.task
def book(title: str) -> None:
    job = leveret.current_job()
    for n in range(55):
        job.step(f"{title} {n}", lambda: title)
    job.start("parts", map(part.args, range(30))).results()
"""


def test_a_parent_shows_its_steps_and_the_tree_of_its_children_and_limits_have_a_view(site: Site) -> None:
    (site.folder / "tasks.py").write_text(TASKS + FLOW)
    job = site.send("book", HTML)
    for _ in range(3):
        site.send("ask", HTML)
    site.worker()
    page = site.open(f"{site.serve()}?view=job&id={job}", width=390)
    expect(page.locator(".why")).to_contain_text('It waits for 15 of its 30 children "parts"')
    expect(page.locator("p.progress")).to_contain_text("50 %")
    expect(page.get_by_text(f"{HTML} 54", exact=True)).to_be_visible()
    expect(page.get_by_text("7 to 56 of 56")).to_be_visible()
    children = page.get_by_role("list", name="Children")
    page.get_by_role("button", name="Next children").click()
    expect(children.locator(".state")).to_have_text(["parked", "succeeded", "parked", "succeeded", "parked"])
    children.locator(".state").first.click()
    expect(children.get_by_role("list", name="Steps")).to_contain_text("25")
    assert page.locator("main img, main b").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    children.get_by_role("link", name="part").first.click()
    expect(page.locator(".why")).to_contain_text('It waits to be told "checked"')
    page.locator(".facts").get_by_role("link", name=job).click()
    page.get_by_role("button", name="First steps").click()
    expect(page.get_by_text(f"{HTML} 0", exact=True)).to_be_visible()

    pages = page.get_by_role("navigation", name="Pages")
    pages.get_by_role("link", name="Limits").click()
    expect(page.get_by_role("table").get_by_role("cell")).to_contain_text(["1 in 1 h", HTML, "0", "2"])
    assert page.locator("main img, main b").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    pages.get_by_role("link", name="Queues").click()
    page.get_by_role("link", name="18", exact=True).click()
    expect(page.get_by_text("18 jobs found.")).to_be_visible()
