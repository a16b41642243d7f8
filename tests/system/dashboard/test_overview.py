"""Incidents that the overview must explain with true numbers, in a real browser."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import threading
import uuid
from typing import TYPE_CHECKING

import leveret as package
import pytest
from leveret.dashboard import serve
from playwright.sync_api import expect
from support.processes import PATIENCE, Worker, leveret
from support.proxy import ProxyProcess

from tests.system.dashboard.test_pages import browser, patient, site  # noqa: F401 - fixtures

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

pytestmark = [
    pytest.mark.long("opens a browser, and waits for workers' reports"),
    pytest.mark.each_broker_in_ci,
]

TASKS = """
import leveret
app = leveret.App()

@app.task(queue="hooks", max_retries=0, ignore_result=True)
def hook(order: int, status: int) -> None:
    raise RuntimeError(f"order {order}: the partner answered HTTP {status}")

@app.task(queue="exports", ignore_result=True)
def export(order: int) -> None: ...
"""
SEND = """
from tasks import export, hook
hook.send_many((n, 503 if n < 180 else 410) for n in range(200))
export.send_many((n,) for n in range(2000))
export.send(2000)
"""


@pytest.fixture
def shop(site):  # noqa: F811
    (site.folder / "tasks.py").write_text(TASKS)
    return site


def worker_of(shop) -> Worker:
    words = ["--queue", "hooks", "--processes", "1", "--threads", "1", "--log-level", "error"]
    return Worker("tasks:app", "--url", shop.url, *words, cwd=shop.folder)


def cell(page: Page, table: str, row: str, column: str) -> Locator:
    found = page.get_by_role("table", name=table)
    expect(found.get_by_role("columnheader", name=column, exact=True)).to_be_visible()
    place = found.get_by_role("columnheader").all_text_contents().index(column)
    return found.get_by_role("row").filter(has_text=row).locator("th, td").nth(place)


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "rabbitmq"])
def test_a_task_fails_of_two_causes_and_a_queue_has_no_worker(shop, kind, url_on, request) -> None:
    shop.url = request.getfixturevalue("node").add_vhost(uuid.uuid4().hex) if kind == "rabbitmq" else url_on(kind)
    with worker_of(shop):
        page = shop.open(shop.serve())
        expect(page.locator(".health")).to_contain_text("All is well")
        subprocess.run(
            [sys.executable, "-c", SEND], cwd=shop.folder, env=os.environ | {"LEVERET_URL": shop.url}, check=True
        )
        (exports,) = json.loads(leveret("queues", "exports", "--url", shop.url, "--json").stdout)["queues"]
        waiting = f"at least {exports['ready']}" if kind == "rabbitmq" else "2,001"
        expect(page.locator(".health")).to_contain_text(f"of the queue exports, where {waiting} jobs are queued")
        expect(cell(page, "Queues", "exports", "Queued")).to_have_text(waiting)
        expect(cell(page, "Queues", "hooks", "Dead")).to_have_text("200")
        expect(cell(page, "Failures", "HTTP 503", "Failed")).to_have_text("180")
        expect(cell(page, "Failures", "HTTP 410", "Failed")).to_have_text("20")
        expect(cell(page, "Failures", "HTTP 410", "First seen").locator("time")).to_be_visible()
        cell(page, "Failures", "HTTP 410", "Last").get_by_role("link").click()
        expect(page.locator("pre", has_text="in hook")).to_be_visible()


def test_a_job_hangs_on_the_only_thread(shop, node, monkeypatch) -> None:
    monkeypatch.setattr("leveret.dashboard.health._LONG_WAIT", 0.5)
    release = threading.Event()
    with package.App(node.add_vhost(uuid.uuid4().hex)) as app:

        @app.task(name="export")
        def export() -> None:
            release.wait(PATIENCE)

        job = export.send()
        with app.worker(threads=1), serve(app, port=0, history=shop.folder / "history.db") as dashboard:
            try:
                page = shop.open(dashboard.address)
                expect(page.locator(".health.warning")).to_contain_text("A job of export has run for")
                link = page.get_by_role("link", name="Open the job that runs longest")
                expect(link).to_have_attribute("href", re.compile(job.id.partition("/")[0]))
                page.close()
            finally:
                release.set()


def test_the_broker_is_away_and_then_back(shop, node) -> None:
    vhost = uuid.uuid4().hex
    direct = node.add_vhost(vhost)
    with ProxyProcess(node.port) as of_page, ProxyProcess(node.port) as of_worker:
        shop.url = direct.replace(f":{node.port}", f":{of_worker.port}")
        with worker_of(shop):
            shop.url = direct.replace(f":{node.port}", f":{of_page.port}")
            page = shop.open(shop.serve())
            health = page.locator(".health")
            expect(cell(page, "Queues", "hooks", "Out/s")).to_have_text("0")
            for proxy in (of_page, of_worker):
                proxy.tell("refuse")
                proxy.tell("reset")
            expect(health).to_contain_text("The broker cannot be asked")
            expect(page.get_by_text("These numbers are old")).to_be_visible()
            expect(cell(page, "Queues", "hooks", "Out/s")).to_have_text("–")  # noqa: RUF001
            of_page.tell("accept")
            expect(health).to_contain_text("The broker was away. Workers connect again")
            expect(health).not_to_contain_text("No worker")
            expect(page.get_by_text("These numbers are old")).to_be_hidden()
            of_worker.tell("accept")
            expect(health).to_contain_text("All is well")
