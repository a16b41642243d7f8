"""Plots of a run: `plots.py RESULTS.json FOLDER` writes SVGs. Needs matplotlib.

Each part's figures are drawn as bars. Line charts show the rate by jobs per message, by backlog and by senders, the
gain from a second process, the distribution of latencies, and memory by jobs done. Missing measurements are left out.
"""

import io
import itertools
import json
import sys
from pathlib import Path
from typing import Any

import matplotlib as mpl

mpl.use("svg")
mpl.rcParams |= {"svg.hashsalt": "leveret", "svg.fonttype": "none", "font.family": "sans-serif", "font.size": 9}

import matplotlib.pyplot as plt  # noqa: E402 - after choosing the backend

OURS, OTHERS = "#1b6ca8", "#b0b7bf"
BROKERS = {"SQLite": "#1b6ca8", "RabbitMQ": "#d9822b"}
FLEETS = {
    "leveret, PostgreSQL": ("o-", OURS),
    "leveret, RabbitMQ": ("o-", BROKERS["RabbitMQ"]),
    "dramatiq": ("s--", OTHERS),
    "pgqueuer": ("^:", OTHERS),
    "dbos": ("D-.", OTHERS),
}
SCALES = {
    "drained, jobs a message": ("scaling-message", "jobs a message"),
    "drained from a backlog": ("scaling-backlog", "jobs that wait when the worker starts"),
    "durable sends at once": ("sends", "senders, of whom each waits for its send before its next"),
}
"""Comparisons that are drawn as line charts: the picture's name, and the axis label."""
COMPUTED, BARE = "jobs that compute, C++", "bare loop"
"""The comparison of one and two processes in part `scaling`, and the row that measures the machine itself."""


def save(figure: Any, path: Path) -> None:
    """Write a figure reproducibly, without matplotlib's trailing spaces."""
    text = io.StringIO()
    figure.savefig(text, format="svg", metadata={"Date": None})
    plt.close(figure)
    path.write_text("".join(f"{line.rstrip()}\n" for line in text.getvalue().splitlines()))


def titled(panel: Any, title: str) -> None:
    """Give a panel a left-aligned title, and remove unneeded border lines."""
    panel.set_title(title, loc="left")
    panel.spines[["top", "right"]].set_visible(False)


def bars(part: str, rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the figures of a part's comparisons, each in a panel of bars on a logarithmic scale."""
    comparisons = list(dict.fromkeys(row["comparison"] for row in rows))
    counts = [sum(row["comparison"] == comparison for row in rows) for comparison in comparisons]
    figure, panels = plt.subplots(
        len(comparisons),
        figsize=(8, 0.6 * len(comparisons) + 0.32 * len(rows)),
        gridspec_kw={"height_ratios": counts},
        squeeze=False,
        layout="constrained",
    )
    for panel, comparison in zip(panels[:, 0], comparisons, strict=True):
        members = [row for row in rows if row["comparison"] == comparison][::-1]
        names = [row["name"] for row in members]
        rates = [row["median"] for row in members]
        ours = [row["part"] in {"scaling", "shards"} or row["name"].startswith("leveret") for row in members]
        drawn = panel.barh(names, rates, color=[OURS if our else OTHERS for our in ours])
        panel.bar_label(drawn, labels=[f"{rate:,.0f}" for rate in rates], padding=3)
        panel.set(xscale="log", xlim=(min(rates) / 3, max(rates) * 8))
        panel.xaxis.set_minor_formatter("")
        titled(panel, f"{comparison}, {members[0]['unit']}")
    panels[-1, 0].set_xlabel("median of the rounds (logarithmic)")
    save(figure, folder / f"{part}.svg")


def scale(about: str, rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw a comparison's rates by the varied value: a line per broker, and vertical bars for the range of rounds."""
    name, axis = SCALES[about]
    figure, panel = plt.subplots(figsize=(8, 3.2), layout="constrained")
    for broker, color in BROKERS.items():
        members = sorted((row for row in rows if row["comparison"].endswith(broker)), key=lambda row: row["x"])
        if members:
            places, rates = [row["x"] for row in members], [row["median"] for row in members]
            panel.plot(places, rates, "o-", color=color, label=broker)
            panel.vlines(places, [min(r["rates"]) for r in members], [max(r["rates"]) for r in members], color=color)
    places = sorted({row["x"] for row in rows})
    panel.set(xscale="log", yscale="log", xlabel=f"{axis} (logarithmic)", ylabel="jobs/s (logarithmic)")
    panel.set_xticks(places, [f"{place:,.0f}" for place in places])
    panel.minorticks_off()
    panel.grid(alpha=0.3)
    panel.legend(frameon=False)
    titled(panel, f"{about}: jobs/s, median of the rounds")
    save(figure, folder / f"{name}.svg")


def processes(rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the speedup of two processes over one by job length, with the machine's own speedup as a line."""
    doubled = [row for row in rows if "ratio" in row and row["name"] != row["reference"]]
    members = sorted((row for row in doubled if "x" in row), key=lambda row: row["x"])
    if not members:
        return
    figure, panel = plt.subplots(figsize=(8, 2.6), layout="constrained")
    places = [row["x"] for row in members]
    panel.plot(places, [row["ratio"] for row in members], "o-", color=OURS, label="leveret")
    for row in doubled:
        if row["name"].startswith(BARE):
            panel.axhline(row["ratio"], color=OTHERS, linestyle="--", label="bare loops: what the cores give")
    panel.set(xscale="log", ylim=(0.9, 2.1), xlabel="steps a job (logarithmic)", ylabel="x one process")
    panel.set_xticks(places, [f"{place:,.0f}" for place in places])
    panel.minorticks_off()
    panel.grid(alpha=0.3)
    panel.legend(frameon=False, loc="lower right")
    titled(panel, f"{members[0]['comparison']}: two processes beside one, median of the rounds")
    save(figure, folder / "scaling-processes.svg")


def distributions(rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the share of jobs that had begun after so many microseconds, a panel for each broker."""
    comparisons = list(dict.fromkeys(row["comparison"] for row in rows))
    figure, panels = plt.subplots(
        len(comparisons), figsize=(8, 2.6 * len(comparisons)), squeeze=False, sharex=True, layout="constrained"
    )
    for panel, comparison in zip(panels[:, 0], comparisons, strict=True):
        for row in rows:
            if row["comparison"] == comparison:
                who = row["name"].removesuffix(", p50")
                shares, times = [float(share) for share in row["percentiles"]], list(row["percentiles"].values())
                panel.plot(times, shares, color=OURS if who == "leveret" else OTHERS, label=who)
        panel.set(xscale="log", ylim=(0, 100), ylabel="% of all")
        panel.grid(alpha=0.3)
        panel.legend(frameon=False, loc="lower right")
        titled(panel, comparison)
    panels[-1, 0].xaxis.set_major_formatter(lambda place, _: f"{place:,.0f}")
    panels[-1, 0].set_xlabel("µs or less (logarithmic)")
    save(figure, folder / "latency.svg")


def memory(row: dict[str, Any], folder: Path) -> None:
    """Draw a worker's memory by the number of jobs done."""
    figure, panel = plt.subplots(figsize=(8, 2.6), layout="constrained")
    jobs, held = zip(*row["points"], strict=True)
    panel.plot(jobs, held, "o-", color=OURS)
    panel.set(xlim=(0, max(jobs) * 1.02), ylim=(0, max(held) * 1.3), xlabel="jobs done", ylabel="MB")
    panel.xaxis.set_major_formatter(lambda place, _: f"{place:,.0f}")
    panel.grid(alpha=0.3)
    titled(panel, row["comparison"])
    save(figure, folder / "memory.svg")


def snapshot(rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the buffers for each job by the number of jobs since the snapshot was taken."""
    figure, panel = plt.subplots(figsize=(8, 3.2), layout="constrained")
    others = itertools.cycle(["#d9822b", "#8e5ea2", "#5f6b76"])
    for row, style in zip(rows, itertools.cycle(["o-", "s--", "D-.", "^:"])):
        color = OURS if row["name"].startswith("leveret") else next(others)
        label = row["name"].replace(", PostgreSQL", "") + (", cut" if row.get("cut") else "")
        panel.plot(*zip(*row["points"], strict=True), style, color=color, label=label, markersize=4)
    panel.set(yscale="log", xlim=(0, None), xlabel="jobs since the snapshot", ylabel="buffers a job (logarithmic)")
    panel.set_ylim(bottom=10)
    panel.yaxis.get_major_locator().set_params(subs=(1, 3))
    for axis in (panel.xaxis, panel.yaxis):
        axis.set_major_formatter(lambda place, _: f"{place:,.0f}")
    panel.minorticks_off()
    panel.grid(alpha=0.3)
    figure.legend(frameon=False, loc="outside right center")
    titled(panel, "PostgreSQL, while an old snapshot is open")
    save(figure, folder / "snapshot.svg")


def fleet(rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the percent of the ideal by the number of workers, a panel for each kind of work."""
    kinds = dict.fromkeys(row["comparison"] for row in rows)
    height = len(kinds) // 2 + 1  # the legend needs a panel too
    figure, panels = plt.subplots(height, 2, figsize=(8, 2 * height), layout="constrained")
    unused = list(panels.flat)
    sizes = sorted({row["x"] for row in rows})
    lines = {}
    for kind in kinds:
        panel = unused.pop(0)
        for start, (style, color) in FLEETS.items():
            if members := [row for row in rows if row["comparison"] == kind and row["name"].startswith(start)]:
                drawn = panel.plot([r["x"] for r in members], [r["median"] for r in members], style, color=color)
                lines[members[0]["name"].partition(";")[0]] = drawn[0]
        panel.set(xscale="log", ylim=(0, 105), xlabel="workers (logarithmic)", ylabel="% of the ideal")
        panel.set_xticks(sizes, [str(size) for size in sizes])
        panel.minorticks_off()
        panel.grid(alpha=0.3)
        titled(panel, kind)
    for panel in unused:
        panel.axis("off")
    unused[0].legend(lines.values(), lines, frameon=False, loc="center", title="One machine, with jobs that sleep")
    save(figure, folder / "fleet.svg")


def draw(part: str, rows: list[dict[str, Any]], folder: Path) -> None:
    """Draw the plots of one part."""
    if part == "fleet":
        fleet([row for row in rows if row["unit"] == "% of the ideal"], folder)
        return
    if part == "latency":
        if distributed := [row for row in rows if "percentiles" in row]:
            distributions(distributed, folder)
        return
    if part == "memory":
        for row in rows:
            if "points" in row:
                memory(row, folder)
        return
    for about in SCALES:
        if placed := [row for row in rows if "x" in row and row["comparison"].startswith(about)]:
            scale(about, placed, folder)
    processes([row for row in rows if row["comparison"].startswith(COMPUTED)], folder)
    if plain := [row for row in rows if "x" not in row and not row["comparison"].startswith(COMPUTED)]:
        bars(part, plain, folder)


def main() -> None:
    """Draw all parts."""
    rows = [row for row in json.loads(Path(sys.argv[1]).read_text())["rows"] if "median" in row]
    folder = Path(sys.argv[2])
    folder.mkdir(parents=True, exist_ok=True)
    for row in rows:
        row.setdefault("unit", "jobs/s")  # older runs have no unit
    rows = [row for row in rows if row["part"] != "usual" or row["comparison"] == "4 sending processes"]
    only_tables = {"celery", "full", "guest", "keys", "loading", "postgresql"}
    for part in {row["part"] for row in rows} - only_tables:
        members = [row for row in rows if row["part"] == part]
        if part == "snapshot":
            snapshot(members, folder)
        else:
            draw(part, members, folder)


if __name__ == "__main__":
    main()
