"""The dashboard beside other programs: their cookies, a proxy in front, and a site's logging."""

import logging

import leveret.dashboard
import pytest
from leveret.dashboard.login import Login
from support.dashboard_requests import ask


@pytest.fixture
def new_site(tmp_path):
    sites = []

    def make(**settings):
        app = leveret.App(f"sqlite:///{tmp_path}/jobs.db")
        sites.append(leveret.dashboard.site(app, history=tmp_path / "history.db", **settings))
        return sites[-1]

    yield make
    for site in sites:
        site.close()


@pytest.mark.parametrize(
    "other", ['consent={"stats":true,"ads":false}', "seen=Sat Dec 26 2026", "flag", "a[b]=ü", 'open="', "session=old"]
)
def test_a_login_holds_beside_other_cookies(new_site, other):
    site = new_site(user=Login("ann", "secret", "session"))
    session = ask(site, "/act/login", {"user": "ann", "password": "secret"}).headers["Set-Cookie"].partition(";")[0]
    for cookies in (f"{other}; {session}", f"{session};{other}"):
        assert ask(site, "/data/about", HTTP_COOKIE=cookies).json["user"] == "ann"
    assert ask(site, "/data/about", HTTP_COOKIE=other).status == 401
    ask(site, "/act/logout", {}, HTTP_COOKIE=f"{other}; {session}")
    assert ask(site, "/data/about", HTTP_COOKIE=session).status == 401


@pytest.mark.parametrize(
    ("sign", "named"),
    [
        ({"SERVER_PROTOCOL": "HTTP/1.0"}, "HTTP/1.0"),
        ({"HTTP_ORIGIN": "https://jobs.example.com"}, "at jobs.example.com"),
        ({"HTTP_REFERER": "http://10.0.0.5:8080/jobs/?view=queues"}, "at 10.0.0.5:8080"),
    ],
)
def test_a_proxy_without_headers_is_warned_of_once_and_not_refused(new_site, caplog, sign, named):
    site = new_site()
    direct = {"SERVER_PROTOCOL": "HTTP/1.1", "HTTP_REFERER": "http://127.0.0.1:8580/?view=queues"}
    assert ask(site, "/", HTTP_REFERER="https://wiki.example.com/links").status == 200
    assert ask(site, "/data/about", **direct).json["warning"] is None
    warning = ask(site, "/data/about", **sign).json["warning"]
    assert named in warning
    assert "can see and change all jobs" in warning
    assert ask(site, "/data/queues", **sign).status == 200
    assert ask(site, "/data/about", **direct).json["warning"] == warning
    assert caplog.messages == [warning]


def test_a_dashboard_with_users_does_not_warn_of_a_proxy(new_site):
    site = new_site(user=lambda _environ: "ann")
    assert ask(site, "/data/about", SERVER_PROTOCOL="HTTP/1.0").json["warning"] is None


def test_default_logging_shows_changes(new_site, caplog):
    caplog.set_level(logging.WARNING)
    site = new_site(user=lambda _environ: "ann")
    assert ask(site, "/act/pause", {"queue": "quiet"}).status == 200
    assert caplog.messages == ["ann paused the queue quiet"]
