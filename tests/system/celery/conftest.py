"""The brokers of a site that moves from Celery."""

import uuid
from contextlib import ExitStack

import pytest
from support.celery_releases import Site
from support.redis_server import RedisServer


@pytest.fixture
def site_on(request, tmp_path, url_on):
    with ExitStack() as stack:

        def url(name):
            if name == "redis":
                return stack.enter_context(RedisServer("appendonly no")).url + "/3"
            if not name.startswith("rabbitmq"):
                return url_on(name)
            host = request.getfixturevalue("node").add_vhost(uuid.uuid4().hex)
            store = name.partition("+")[2]
            return f"{host}?results={url(store)}" if store else host

        yield lambda old, new: Site(tmp_path, url(old), url(new))
