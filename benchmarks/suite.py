"""The benchmark suite: compares Leveret with other task queues and with plain programs.

    python benchmarks/suite.py [PART…] [--rounds 5] [--json] [--publish]     (make bench ARGS="…")

usual       single-threaded processes that send one job at a time, with stored results, on each broker and task queue
peers       other task queues
publish     sending, compared with a pika loop
plain       RabbitMQ, compared with plain rabbitmq-c
limits      each step of a job, compared with the least that it needs
page        a worker, compared with a plain thread pool
latency     from send to start, compared with the disk's sync and plain rabbitmq-c
scaling     results, backlog, jobs in a message, processes
sends       single sends from many threads or coroutines
shards      a cluster of three servers
memory      a worker's memory during 100 million jobs
results     reading results in Python and C++
around      headers, results and `Middleware.ended`
postgresql  other task queues on PostgreSQL
guest       the load of 30 workers on PostgreSQL, idle and at five jobs a second
snapshot    the buffers that a job costs PostgreSQL while an old snapshot is open, next to PgQueuer and awa
celery      the same Celery program on Celery and on `leveret.celery`
loading     the start and the memory of a worker of a large Django site, on the same two
calls       batch tasks: their fill, a lone job's delay, and a real model compared with a plain loop and celery-batches
fleet       1 to 48 workers with jobs that sleep, round trips, and workflows with a distant server
full        a job's state, a scrape and the dashboard's pages, with 80,000 and with 800,000 jobs in the broker
keys        a job's cost next to 100,000 waiting strict jobs of another key, or 100,000 numbers of its limit

All programs of a comparison run in turn on one machine, with a private server or a new file, and durable settings. A
result counts only if each job ran once and was acknowledged. Otherwise its row says "not measured", and why.
"""

from __future__ import annotations

import argparse
import contextlib
import datetime as dt
import functools
import json
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.table import Table

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = Path(__file__).resolve().parent.parent
FALLEN = 0.8
HEADINGS = ("", "version", "median", "best", "spread", "ratio", "CPU s per million")
MARK = "<!-- measured by benchmarks/suite.py -->"
sys.path.insert(0, str(ROOT / "tests"))

import budget  # noqa: E402 - the same
import bulk  # noqa: E402 - the same
from environments import environment  # noqa: E402 - the same
from measure import Row, machine  # noqa: E402 - the same
from parts import celery as celery_part  # noqa: E402 - the same
from parts import full as full_part  # noqa: E402 - the same
from parts import guest as guest_part  # noqa: E402 - the same
from parts import keys as keys_part  # noqa: E402 - the same
from parts import limits as limits_part  # noqa: E402 - the same
from parts import loading as loading_part  # noqa: E402 - the same
from parts import memory as memory_part  # noqa: E402 - the same
from parts import postgresql as postgresql_part  # noqa: E402 - the same
from parts import publish as publish_part  # noqa: E402 - the same
from parts import sends as sends_part  # noqa: E402 - the same
from parts import shards as shards_part  # noqa: E402 - the same
from parts import snapshot as snapshot_part  # noqa: E402 - the same
from parts import usual as usual_part  # noqa: E402 - the same
from parts.around import part as around_part  # noqa: E402 - beside this file
from parts.calls import part as calls_part  # noqa: E402 - the same
from parts.fleet import part as fleet_part  # noqa: E402 - the same
from parts.latency import part as latency_part  # noqa: E402 - the same
from parts.page import part as page_part  # noqa: E402 - the same
from parts.peers import part as peers_part  # noqa: E402 - the same
from parts.plain import part as plain_part  # noqa: E402 - the same
from parts.results import part as results_part  # noqa: E402 - the same
from parts.scaling import part as scaling_part  # noqa: E402 - the same
from support.rabbitmq_node import RabbitNode  # noqa: E402 - the tests' own node

PARTS: dict[str, Callable[[RabbitNode, int, Callable[[str], None]], list[Row]]] = {
    "usual": usual_part.measure,
    "peers": peers_part.measure,
    "publish": publish_part.measure,
    "plain": plain_part.measure,
    "limits": limits_part.measure,
    "page": page_part.measure,
    "latency": latency_part.measure,
    "scaling": scaling_part.measure,
    "sends": sends_part.measure,
    "shards": shards_part.measure,
    "memory": memory_part.measure,
    "results": results_part.measure,
    "around": around_part.measure,
    "postgresql": postgresql_part.measure,
    "guest": guest_part.measure,
    "snapshot": snapshot_part.measure,
    "celery": celery_part.measure,
    "loading": loading_part.measure,
    "calls": calls_part.measure,
    "fleet": fleet_part.measure,
    "full": full_part.measure,
    "keys": keys_part.measure,
}
SUMMARIES = {
    "usual": usual_part,
    "postgresql": postgresql_part,
    "guest": guest_part,
    "snapshot": snapshot_part,
    "celery": celery_part,
    "loading": loading_part,
    "calls": calls_part,
    "fleet": fleet_part,
}
"""The parts that have a table in the manual."""


def cells(row: Row) -> list[str]:
    """Return a row as a table has it."""
    if row.not_measured:
        return [row.name, row.version, f"not measured: {row.not_measured}", "", "", "", ""]
    return [
        row.name,
        row.version,
        f"{row.median:,.0f}",
        f"{row.best:,.0f}",
        f"{(max(row.rates) - min(row.rates)) / (row.median or 1):.0%}",
        "" if row.ratio is None or row.name == row.reference else f"{row.ratio:,.2f} x {row.reference}",
        "" if row.cpu_s_per_million is None else f"{row.cpu_s_per_million:,.1f}",
    ]


def show(rows: list[Row], console: Console) -> None:
    """Print a table for each comparison."""
    for comparison in dict.fromkeys((row.part, row.comparison) for row in rows):
        unit = next(row.unit for row in rows if (row.part, row.comparison) == comparison)
        table = Table(title=f"{comparison[0]}: {comparison[1]}, {unit}", title_justify="left")
        targets: list[str] = []
        for heading in HEADINGS:
            table.add_column(heading, justify="left" if heading in HEADINGS[:2] else "right")
        for row in rows:
            if (row.part, row.comparison) == comparison:
                table.add_row(*cells(row))
                targets += row.targets
        console.print(table, *targets, sep="\n")


def read(path: Path) -> dict[str, Any]:
    """Return the result of an earlier run."""
    try:
        result: dict[str, Any] = json.loads(path.read_text())
    except (OSError, ValueError) as why:
        raise SystemExit(f"cannot read the earlier results in {path}: {why}; name another file") from None
    return result


def with_earlier(result: dict[str, Any], earlier: dict[str, Any]) -> dict[str, Any]:
    """Add the parts of an earlier result that were not measured again. `kept` says when and where they were."""
    again = {row["part"] for row in result["rows"]}
    rows = [row for row in earlier["rows"] if row["part"] not in again and row["part"] in PARTS]
    run = {key: earlier[key] for key in ("date", "machine", "rounds")}
    kept = {row["part"]: earlier.get("kept", {}).get(row["part"], run) for row in rows}
    rows = [row for row in rows + result["rows"] if row["part"] != "fleet"]
    # This part can be measured in pieces.
    fleet = {fleet_part.place(Row.from_json(r)): r for r in earlier["rows"] + result["rows"] if r["part"] == "fleet"}
    rows += [fleet[place] for place in sorted(fleet)]
    return result | {"kept": kept, "rows": sorted(rows, key=lambda row: [*PARTS].index(row["part"]))}


def when_and_where(run: dict[str, Any], part: str) -> str:
    """Return the sentence above the tables of a run."""
    where = "{processor}, {cores} cores, {system}, Python {python}".format_map(run["machine"])
    rounds = "once" if part == "fleet" else f"{run['rounds']} rounds in turn"
    return f"Measured on {run['date']}, {rounds}: {where}.\n"


def put(page: Path, mark: str, text: str) -> None:
    """Replace what is between two marks of a page. A page without the mark gets the text at its end."""
    before, _, rest = page.read_text().partition(mark)
    page.write_text(f"{before}{mark}\n\n{text}\n{mark}{rest.partition(mark)[2]}")


def write_page(page: Path, result: dict[str, Any], rows: list[Row], summary: Path | None = None) -> None:
    """Put a run's tables between the marks of a page, and their summaries between the marks of `summary`."""
    parts: list[str] = []
    last = ""
    for part, comparison in dict.fromkeys((row.part, row.comparison) for row in rows):
        if (run := when_and_where(result.get("kept", {}).get(part, result), part)) != last:
            parts.append(run)
            last = run
        members = [row for row in rows if (row.part, row.comparison) == (part, comparison)]
        lines = [f"| {' | '.join(HEADINGS)} |", "| --- | --- |" + " ---: |" * (len(HEADINGS) - 2)]
        lines += [f"| {' | '.join(cells(row))} |" for row in members]
        notes = [f"{row.name}: {row.note}." for row in members if row.note]
        parts.append(
            "\n".join([f"### {comparison}, {members[0].unit}\n", *lines, "", *([" ".join(notes), ""] if notes else [])])
        )
    put(page, MARK, "\n".join(parts))
    if budget.MARK in page.read_text():
        put(page, budget.MARK, budget.table(rows))
    for part, module in SUMMARIES.items():
        if summary and part not in result.get("kept", {}) and any(row.part == part for row in rows):
            put(summary, module.MARK, module.table(rows))


def fallen(rows: list[dict[str, object]], before: list[dict[str, object]]) -> list[str]:
    """Name the ratios that are less than FALLEN of what they were in another run."""
    was = {(row["part"], row["comparison"], row["name"]): row.get("ratio") for row in before}
    found = []
    for row in rows:
        name = (row["part"], row["comparison"], row["name"])
        now, then = row.get("ratio"), was.get(name)
        if not isinstance(now, float) or not isinstance(then, float):
            continue
        if (then < FALLEN * now) if row.get("less_is_better") else (now < FALLEN * then):
            found.append(f"{': '.join(map(str, name))}: {now} x {row['reference']}, was {then}")
    return found


def draw(results: Path, folder: Path) -> None:
    """Draw the plots of a run."""
    python = environment("plots", ["matplotlib"])
    subprocess.run([python, str(ROOT / "benchmarks/plots.py"), str(results), str(folder)], check=True)


def arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; without: all")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.add_argument("--output", type=Path, help="write the JSON object to a file too; its other parts stay")
    parser.add_argument("--plots", type=Path, metavar="FOLDER", help="with --output: draw it as SVG")
    parser.add_argument("--page", type=Path, metavar="FILE", help="with --output: put its tables into a page")
    parser.add_argument("--summary", type=Path, metavar="FILE", help="with --page: put summaries into a second page")
    parser.add_argument("--compare", type=Path, metavar="FILE", help="exit code 1 if a ratio is below 0.8 of its")
    parser.add_argument("--publish", action="store_true", help="write the project's results, pages, plots and README")
    parser.add_argument("--best", action="store_true", help="part usual: only Leveret and the fastest durable others")
    fleet_part.add_options(parser)
    chosen = parser.parse_args()
    if chosen.best and chosen.publish:
        parser.error("--best leaves out rows that the manual needs: use it without --publish")
    if chosen.publish:
        chosen.output, chosen.page = ROOT / "benchmarks/results.json", ROOT / "benchmarks/README.md"
        chosen.summary, chosen.plots = ROOT / "docs/production/performance.md", ROOT / "docs/images"
    if unknown := [part for part in chosen.parts if part not in PARTS]:
        parser.error(f"no part is called {', '.join(unknown)}; there are {', '.join(PARTS)}")
    return chosen


def store(result: dict[str, Any], chosen: argparse.Namespace) -> None:
    """Write a result to the file and the pages that were asked for."""
    chosen.output.write_text(json.dumps(result, indent=1) + "\n")
    rows = [Row.from_json(row) for row in result["rows"]]  # rounded, so that all pages agree
    if chosen.page:
        write_page(chosen.page, result, rows, chosen.summary)
    if chosen.publish:
        put(ROOT / "README.md", usual_part.MARK, usual_part.headline(rows))
        put(chosen.summary, bulk.SENDS_MARK, bulk.sends_table(rows))
        for page in (ROOT / "README.md", chosen.summary):
            put(page, bulk.MARK, bulk.table(rows))


def main() -> int:
    """Measure and print."""
    chosen = arguments()
    before = read(chosen.compare)["rows"] if chosen.compare else []
    earlier = read(chosen.output) if chosen.output and chosen.output.exists() else None
    said = Console(stderr=True)
    today = dt.datetime.now(dt.UTC).date().isoformat()
    result: dict[str, Any] = {"date": today, "machine": machine(), "rounds": chosen.rounds}
    rows: list[Row] = []
    parts = chosen.parts or [*PARTS]
    node = RabbitNode()
    without_node = {
        "postgresql",
        "guest",
        "snapshot",
        "full",
        "keys",
        *([] if "rabbitmq" in chosen.brokers else ["fleet"]),
    }
    needs_node = set(parts) - without_node
    fleet = fleet_part.Choice(**{name: getattr(chosen, name) for name in vars(fleet_part.ALL)})
    measures = PARTS | {
        "usual": functools.partial(usual_part.measure, only_best=chosen.best),
        "fleet": functools.partial(fleet_part.measure, choice=fleet),
    }
    with node if needs_node else contextlib.nullcontext(), said.status("") as status:
        for number, part in enumerate(parts, 1):
            began = time.monotonic()
            rows += measures[part](node, chosen.rounds, status.update)
            result["rows"] = [row.as_json() for row in rows]
            if chosen.output:  # after each part, so that an interrupted run keeps what it has measured
                store(with_earlier(result, earlier) if earlier else result, chosen)
            said.print(f"{part}: measured in {time.monotonic() - began:.0f} s, part {number} of {len(parts)}")
    if chosen.output and chosen.plots:
        draw(chosen.output, chosen.plots)
    if chosen.json:
        print(json.dumps(result))
    else:
        show(rows, Console())
    worse = fallen([row.as_json() for row in rows], before)
    for line in worse:
        said.print(f"fallen: {line}")
    return 1 if worse or any(row.not_measured for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
