"""In a browser: what happened to order 4711, and which of three causes of dead jobs is replayed."""

import uuid

import pytest
from playwright.sync_api import expect
from support.processes import PATIENCE
from system.dashboard.test_pages import browser, patient, site  # noqa: F401 - fixtures

pytestmark = [
    pytest.mark.long("opens a browser for each test, and needs Chromium"),
]

BROKERS = pytest.mark.parametrize("broker", ["sqlite", "postgresql", "rabbitmq"])
TASKS = """
import leveret

app = leveret.App({url!r})

@app.task(name="ship", queue={queue!r}, max_retries=0)
def ship(order: int, status: int = 200, note: str = "") -> int:
    if status == 0:
        raise TimeoutError(f"order {{order}} timed out")
    if status != 200:
        raise RuntimeError(f"order {{order}} got HTTP {{status}}")
    return 2**63 - 1
"""


@pytest.fixture
def shop(site):  # noqa: F811
    """Gives the app of a URL. The dashboard loads the same one."""
    apps = []

    def make(url):
        site.url, names = url, {"__name__": "tasks"}
        text = TASKS.format(url=url, queue=f"parcels-{uuid.uuid4().hex[:8]}")
        (site.folder / "tasks.py").write_text(text)
        exec(text, names)  # noqa: S102
        apps.append(names["app"])
        return names["app"], names["ship"]

    yield make
    for app in apps:
        app.close()


def search(page, text):
    page.get_by_role("searchbox").fill(text)
    page.keyboard.press("Enter")


@BROKERS
def test_one_search_tells_what_happened_to_an_order(site, shop, url_on, broker):  # noqa: F811
    app, ship = shop(url_on(broker) + (f"?results={url_on('sqlite')}" if broker == "rabbitmq" else ""))
    ship.send_many((order,) for order in range(4000, 5000))
    app.worker().run_until_idle(PATIENCE)
    ship.options(id="again").send(4711, 503)
    app.worker().run_until_idle(PATIENCE)
    page = site.open(site.serve("--trace-url", "https://jaeger.example.com/trace/{trace_id}") + "?view=queues")
    expect(page.get_by_role("row", name=ship.queue)).to_be_visible()
    search(page, "4711")
    expect(page.get_by_text("2 jobs found.")).to_be_visible()
    rows = page.get_by_role("table", name="Jobs").get_by_role("row").filter(has_text="order=4711")
    expect(rows).to_contain_text(["HTTP 503", "succeeded"])
    rows.last.get_by_role("link", name="ship").click()
    expect(page.locator(".facts")).to_contain_text("Worker")
    expect(page.locator("pre")).to_have_text(["9223372036854775807", "order = 4711"])

    search(page, "4712")
    page.get_by_label("Arguments").fill("again")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="again", exact=True).click()
    expect(page.locator(".facts")).to_contain_text("dead")

    traced = ship.options(headers={"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}).send(1)
    app.worker().run_until_idle(PATIENCE)
    search(page, traced.id)
    expect(page.get_by_role("link", name="a" * 32)).to_have_attribute(
        "href", f"https://jaeger.example.com/trace/{'a' * 32}"
    )


def test_matches_appear_while_the_search_goes_on(site, shop):  # noqa: F811
    app, ship = shop(site.url)
    ship.send_many([(4711, 200, "old"), (4711, 200, "new")])
    app.worker(threads=1).run_until_idle(PATIENCE)
    page = site.open(site.serve())
    whole = page.request.get(f"{page.url}data/jobs?contains=4711").json()
    held = []

    def in_two_parts(route):
        if "after=" in route.request.url:
            held.append(route)
        else:
            route.fulfill(json=whole | {"jobs": whole["jobs"][:1], "next": "more"})

    page.route("**/data/jobs?*", in_two_parts)
    with page.expect_request("**/data/jobs?*after=more"):
        search(page, "4711")
    expect(page.locator(".searched")).to_have_text("1 job so far. Searching…")
    expect(page.get_by_role("rowheader")).to_contain_text(["new"])
    held[0].fulfill(json=whole | {"jobs": whole["jobs"][1:]})
    expect(page.locator(".searched")).to_have_text("2 jobs found. Searched everything.")


def test_without_a_store_the_page_says_what_to_add(site, node):  # noqa: F811
    site.url = node.url
    page = site.open(site.serve())
    search(page, "4711")
    expect(page.locator(".searched")).to_contain_text("RabbitMQ keeps finished jobs only in a store: add ?results=")


@BROKERS
@pytest.mark.parametrize("tenth", [30, pytest.param(500, marks=pytest.mark.nightly("has 5,000 jobs die"))])
def test_dead_jobs_of_three_causes_are_three_rows_and_one_is_replayed(site, shop, url_on, broker, tenth):  # noqa: F811
    app, ship = shop(url_on(broker))
    ship.send_many((order, ([503] * 6 + [410] * 3 + [0])[order % 10]) for order in range(10 * tenth))
    app.worker().run_until_idle(4 * PATIENCE)
    page = site.open(f"{site.serve()}?view=jobs&state=dead&queue={ship.queue}")
    rows = page.get_by_role("table", name="Causes").get_by_role("row").filter(has_text="ship")
    expect(rows).to_contain_text(["RuntimeError: order # got HTTP 503", "HTTP 410", "TimeoutError: order # timed out"])
    expect(rows.get_by_role("link")).to_have_text([f"{share * tenth:,}" for share in (6, 3, 1)])
    expect(rows.first.locator("time")).to_have_count(2)

    rows.first.get_by_role("button", name="Replay").click()
    page.get_by_role("dialog").get_by_role("button", name=f"Replay {6 * tenth:,} jobs").click()
    expect(page.get_by_text(f"{6 * tenth:,} jobs replayed")).to_be_visible()
    expect(rows.get_by_role("link")).to_have_text([f"{share * tenth:,}" for share in (3, 1)])
    rows.last.get_by_role("link").click()
    expect(rows).to_have_count(1)
    expect(page.get_by_role("table", name="Jobs")).not_to_contain_text("HTTP")
