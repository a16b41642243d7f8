"""The dashboard for the site's staff, under WSGI and ASGI: `path("jobs/", include("leveret.django.urls"))`."""

from __future__ import annotations

import atexit
import io
import threading
from functools import cache
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.http import HttpResponse
from django.urls import NoReverseMatch, path, reverse
from django.views.decorators.csrf import csrf_exempt

from leveret._base.blocking import holding
from leveret.dashboard.history import open_history
from leveret.dashboard.security import Hosts
from leveret.dashboard.wsgi import Site
from leveret.django._site import site_app

if TYPE_CHECKING:
    from wsgiref.types import WSGIEnvironment

    from django.http import HttpRequest

__all__ = ["app_name", "urlpatterns"]

_USER = "leveret.user"
_making = threading.Lock()


class _AllowedHosts(Hosts):
    def check(self, environ: WSGIEnvironment) -> None:
        """Accept the name, which Django has compared with ALLOWED_HOSTS."""


@cache
def _site() -> Site:
    app = site_app()
    app.load()  # its tasks know the names of arguments
    given = app.settings["dashboard"]
    if isinstance(given.get("hide"), str):
        raise ImproperlyConfigured('cannot use LEVERET["dashboard"]: "hide" must be a list; put it in brackets')
    site = Site(
        app,
        open_history(given.get("history"), app.url),
        user=lambda environ: environ[_USER],
        hosts=_AllowedHosts(()),
        read_only=given.get("read_only", False),
        hide=given.get("hide", ()),
    )
    atexit.register(site.close)
    return site


def _to_login(request: HttpRequest) -> HttpResponse:
    """Redirect to the admin's login, or to LOGIN_URL if the site has no admin."""
    from django.contrib.auth.views import redirect_to_login  # it needs models

    try:
        login = reverse("admin:login")
    except NoReverseMatch:
        login = None
    return redirect_to_login(request.get_full_path(), login)


@csrf_exempt  # the dashboard checks the origin of actions itself
def _dashboard(request: HttpRequest, name: str = "") -> HttpResponse:
    user: Any = request.user
    if not user.is_authenticated:
        return _to_login(request)
    if not (user.is_active and getattr(user, "is_staff", False)):
        raise PermissionDenied("cannot show the dashboard: it is only for staff; log in as a member of staff")
    environ: dict[str, Any] = {
        **request.META,
        "CONTENT_LENGTH": str(len(request.body)),
        "HTTP_HOST": request.get_host(),
        "PATH_INFO": f"/{name}",
        "wsgi.input": io.BytesIO(request.body),
        _USER: user.get_username(),
    }
    with holding(_making):
        site = _site()
    response = HttpResponse()

    def begin(status: str, headers: list[tuple[str, str]], *_error: object) -> Any:
        response.status_code = int(status[:3])
        for header, value in headers:
            response[header] = value

    response.content = b"".join(site(environ, begin))
    return response


app_name = "leveret"
"""`{% url "leveret:dashboard" %}` is the address of the page."""
urlpatterns = [path("", _dashboard, name="dashboard"), path("<path:name>", _dashboard)]
