"""The button that stops a change of many jobs, in Chromium."""
# ruff: noqa: F811 - fixtures of another module

import threading
from contextlib import closing
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server

import leveret
import leveret.dashboard
import pytest
from leveret._base.long_action import LongAction
from playwright.sync_api import expect
from support.processes import PATIENCE, until
from system.dashboard.test_pages import browser, patient, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.long("opens a browser for each test, and needs Chromium")


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


@pytest.mark.parametrize(
    ("state", "verb", "past"), [("dead", "Replay", "replayed"), ("scheduled", "Cancel", "cancelled")]
)
def test_the_notice_says_that_the_action_has_stopped_early(site, monkeypatch, state, verb, past):
    pages = LongAction.pages

    def held_after_the_first(action, *args):
        for page in pages(action, *args):
            yield page
            until(lambda: action.stopped, "Stop is pressed")

    monkeypatch.setattr(LongAction, "pages", held_after_the_first)
    with leveret.App(site.url) as app, closing(leveret.dashboard.site(app, history=site.folder / "h.db")) as dashboard:

        @app.task(name="refuse")
        def refuse() -> None:
            raise leveret.Reject("no")

        refuse.options(delay=None if state == "dead" else 3600).send_many([()] * 40)
        if state == "dead":
            app.worker().run_until_idle(PATIENCE)
        with make_server("127.0.0.1", 0, dashboard, Server) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                shown = state.replace("scheduled", "delayed")
                page = site.open(f"http://127.0.0.1:{server.server_port}/?view=jobs&state={shown}")
                dialog = page.get_by_role("dialog")
                page.get_by_role("button", name=f"{verb} all").first.click()
                dialog.get_by_role("button", name=f"{verb} 40 jobs").click()
                expect(dialog.get_by_role("status")).to_contain_text("16 of 40")
                dialog.get_by_role("button", name="Stop").click()
                notice = page.get_by_text(f"16 jobs {past}.").inner_text()
                page.close()
            finally:
                server.shutdown()
        assert "stopped early" in notice
        assert len([*app.jobs(state=state)]) == 24
