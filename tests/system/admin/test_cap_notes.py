"""Operators who miss a finished job learn that the cap on results may have dropped it."""
# ruff: noqa: F811 - a fixture of another module

from contextlib import closing

import leveret.dashboard
import pytest
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.result_cap import read_cap, set_cap
from support.dashboard_requests import ask
from support.processes import PATIENCE, until
from system.jobs.test_retention import MIB, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.more


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_the_overview_and_a_missing_job_name_the_cap_once_it_has_dropped_results(site, tmp_path):
    def overview():
        with closing(leveret.dashboard.site(site.app, history=tmp_path / "h.db")) as page:
            return ask(page, "/data/overview").json["health"]["text"]

    set_cap(site.client, MIB)
    with site.app.worker():
        until(site.app.workers, "the worker reports")
        assert "--cap" not in overview() + why(site.client, "first")
        for name in ("first", *"abcdefgh"):
            site.export.options(id=name).send(name, MIB // 4).result(PATIENCE)
        site.waits_for(lambda: read_cap(site.client).last_drop and not site.app.find_job("first"), "the drop")
        assert "leveret retention --cap" in overview()
    assert "leveret retention --cap" in why(site.client, "first")
    with pytest.raises(leveret.NotFound, match="leveret retention --cap"):
        find_job(site.client, "first")
