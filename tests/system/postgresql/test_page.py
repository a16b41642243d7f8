"""The code of the manual's page on PostgreSQL, which needs a server."""

from __future__ import annotations

import os
import re
import subprocess

from support.pages import BIN, blocks
from support.paths import ROOT
from support.postgresql_schema import query

PAGE = (ROOT / "docs/production/postgresql.md").read_text()


def test_the_code_of_the_page_does_what_it_says(postgres):
    url = postgres.add_database("manual")
    postgres.sql("CREATE ROLE support; CREATE ROLE web; CREATE ROLE jobs")
    commands, *statements, output = blocks(PAGE)
    script = re.sub(r"postgresql://\S+", url, commands.text.replace("$ ", ""))
    subprocess.run(["bash", "-ec", script], env={"PATH": f"{BIN}:{os.defpath}"}, check=True)
    printed = [postgres.sql(block.text, role="app", database="manual") for block in statements]
    assert printed[-1] == output.text.strip()

    rows = {line.split("|")[1].strip(" `"): line.split("|")[-2] for line in PAGE.splitlines() if line.startswith("| `")}
    for view in ("jobs", "dead_jobs", "queues", "workers"):
        columns = "SELECT attname FROM pg_attribute WHERE attrelid = %s::regclass ORDER BY attnum"
        assert re.findall(r"`(\w+)`", rows[view]) == [name for (name,) in query(url, columns, f"leveret.{view}")]
    ((parameters,),) = query(url, "SELECT proargnames FROM pg_proc WHERE proname = 'send'")
    assert set(parameters) <= set(re.findall(r"\w+", " ".join(rows)))
