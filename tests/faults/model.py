"""The model test: lives through a site's days, and holds what happened to each job against the rules of rules.py.

    python tests/faults/model.py [SETUP…] [--days 10] [--seed N] [--parallel 8] [--deploy] [--with ACTION]

A seed makes a day: jobs with random combinations of features, and what operators do. Odd seeds also have faults. The
days have the seeds from --seed on, by default from a random one. Which events coincide depends on the machine, so a
failure may need several tries: --repeat. The exit code is 1 if a rule was broken.

With --deploy, a second release of the application is rolled out during each day, and sometimes rolled back.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from support.compiled import compiled
from support.rabbitmq_node import RabbitNode

from faults.actions import ACTIONS
from faults.asking import NATIVE
from faults.changes import plan_deployment
from faults.day import ALL_RULES, plan_of, report
from faults.deploy_day import DeployDay
from faults.deploy_rules import check_deployment
from faults.plan import SETUPS
from faults.real_day import OWN_NODE, RealDay, broker_of
from faults.rules import judge

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from faults.changes import Deployment
    from faults.plan import Plan

REAL_SETUPS = [name for name, has in SETUPS.items() if "processes" in has]
OUTCOME = "outcome.json"
LONGEST_DAY = 600
SLACK = 1.0


class Outcome(NamedTuple):
    """What came of a day."""

    setup: str
    seed: int
    jobs: int = 0
    faults: Sequence[str] = ()
    rules: Sequence[int] = ()
    """Those that were broken."""
    excused: dict[str, int] | None = None
    failure: str = ""
    """For people. Empty if the day was good."""
    seconds: float = 0


def plan_for(setup: str, seed: int) -> Plan:
    """Return the day of a seed."""
    return plan_of(random.Random(f"{setup} {seed}"), setup, faults=seed % 2 == 1)


def deployment_for(setup: str, seed: int) -> Deployment:
    """Return what --deploy adds to the day of a seed."""
    return plan_deployment(random.Random(f"deploy {setup} {seed}"), plan_for(setup, seed))


def _live(setup: str, seed: int, inside: Sequence[str], slack: float, *, deploy: bool) -> None:
    """Live through a day in this process, and write the outcome into its folder."""
    plan, folder, virtual_host = plan_for(setup, seed), Path(inside[0]), inside[1]
    broker = broker_of(plan, folder, virtual_host)
    try:
        broker.start()
        given = plan, folder, broker, slack
        day = DeployDay(*given, deployment_for(setup, seed)) if deploy else RealDay(*given)
        day.live()
        integrity = broker.integrity()
    finally:
        broker.stop()
    story = day.story()
    verdict = judge(story)
    verdict.breaches.extend(check_deployment(story))
    failure = report(story, verdict) + ("" if integrity == "ok" else f"\nthe broker's data is damaged: {integrity}")
    faults, rules = [fault.name for fault in story.faults], sorted({breach.rule for breach in verdict.breaches})
    outcome = Outcome(setup, seed, len(story.lives), faults, rules, verdict.excused, failure)
    (folder / OUTCOME).write_text(json.dumps(outcome))


def _one(setup: str, seed: int, node: RabbitNode | None, slack: float, *, deploy: bool) -> Outcome:
    folder, began, plan = Path(tempfile.mkdtemp(prefix="leveret-day-")), time.monotonic(), plan_for(setup, seed)
    url = node.add_vhost(folder.name) if node and "rabbitmq" in plan.has and OWN_NODE not in plan.actions else ""
    day = [setup, "--seed", str(seed), *(["--deploy"] if deploy else [])]
    command = [sys.executable, __file__, *day, f"--slack={slack}", "--in", folder, url]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}  # compiling would take a third of a day's time
    with (
        (folder / "day.log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process,
    ):
        with suppress(subprocess.TimeoutExpired):
            process.wait(LONGEST_DAY)
        process.send_signal(signal.SIGINT)
    if node and url:
        node.ctl("eval", f'rabbit_vhost:delete(<<"{folder.name}">>, <<"tests">>)')
    if (folder / OUTCOME).exists():
        outcome = Outcome(*json.loads((folder / OUTCOME).read_text()))
    else:
        outcome = Outcome(setup, seed, failure=f"the day did not end:\n{(folder / 'day.log').read_text()[-3000:]}")
    if outcome.failure:
        about = f"{plan.workers} workers with {plan.threads} threads, {plan.network}, store: {plan.store or 'none'}"
        for number, changes in enumerate(deployment_for(setup, seed).changes if deploy else ()):
            about += f"\ntask{number}: {', '.join(changes)}"
        again = f"again: python tests/faults/model.py {' '.join(day)} --days 1; ledger and logs: {folder}"
        outcome = outcome._replace(failure=f"{setup}, seed {seed}: {about}\n{outcome.failure}\n{again}")
    else:
        shutil.rmtree(folder)
    return outcome._replace(seconds=time.monotonic() - began)


def live_days(
    days: Sequence[tuple[str, int]], parallel: int, slack: float = SLACK, *, deploy: bool = False
) -> Iterator[Outcome]:
    """Live through days side by side, given as set-ups and seeds. Yield their outcomes in the same order."""
    compiled(NATIVE)
    compiled(NATIVE, exe=True)
    with ExitStack() as stack:
        node = stack.enter_context(RabbitNode()) if any("rabbitmq" in SETUPS[setup] for setup, _ in days) else None
        pool = ThreadPoolExecutor(parallel)
        stack.callback(pool.shutdown, cancel_futures=True)
        yield from pool.map(lambda day: _one(*day, node, slack, deploy=deploy), days)


def parse() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("setups", nargs="*", metavar="SETUP", help=f"of {', '.join(REAL_SETUPS)}; without: all")
    parser.add_argument("--days", type=int, default=10, help="for each set-up")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1_000_000))
    parser.add_argument("--deploy", action="store_true", help="roll out a second release during each day")
    parser.add_argument("--step", type=int, default=1, help="between seeds: with 2, all days or none have faults")
    parser.add_argument(
        "--until-rule", type=int, choices=ALL_RULES, help="stop after the first day that breaks this rule"
    )
    parser.add_argument("--with", dest="action", choices=ACTIONS, metavar="ACTION", help="only days with this action")
    parser.add_argument("--repeat", type=int, default=1, help="how often each day is lived through")
    parser.add_argument("--parallel", type=int, help="days side by side; by default 4 for each core, with --deploy 2")
    parser.add_argument("--slack", type=float, default=SLACK, help="seconds by which a busy machine may be late")
    parser.add_argument("--in", dest="inside", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    arguments.setups = arguments.setups or REAL_SETUPS
    # With more, the shared RabbitMQ node takes over 5 s for what Leveret expects of it within that time.
    arguments.parallel = arguments.parallel or (2 if arguments.deploy else 4) * len(os.sched_getaffinity(0))
    if unknown := {*arguments.setups} - {*REAL_SETUPS}:
        parser.error(f"there is no set-up {unknown.pop()}: use {', '.join(REAL_SETUPS)}")
    return arguments


def seeds_for(setup: str, arguments: argparse.Namespace) -> Iterator[int]:
    """Return the seeds that were asked for. A set-up that lacks the action of --with has none."""
    seeds = range(arguments.seed, arguments.seed + 200 * arguments.days * arguments.step, arguments.step)
    fitting = (seed for seed in seeds if not arguments.action or arguments.action in plan_for(setup, seed).actions)
    return islice(fitting, arguments.days)


def main() -> int:
    """Live through the days that were asked for."""
    arguments = parse()
    if arguments.inside:
        _live(arguments.setups[0], arguments.seed, arguments.inside, arguments.slack, deploy=arguments.deploy)
        return 0
    days = [(setup, seed) for setup in arguments.setups for seed in seeds_for(setup, arguments)]
    if not days:
        sys.exit("there is no such day: choose other set-ups, or another --with, --step or --days")
    days = sorted(days, key=lambda day: day[1]) * arguments.repeat
    first, outcomes = arguments.seed, []
    for outcome in live_days(days, arguments.parallel, arguments.slack, deploy=arguments.deploy):
        outcomes.append(outcome)
        verdict = f"FAILED, rules {list(outcome.rules)}" if outcome.failure else "good"
        faults = ", ".join(dict.fromkeys(outcome.faults)) or "no fault"
        print(f"{outcome.setup} {outcome.seed}: {verdict}; {outcome.jobs} jobs, {outcome.seconds:.0f} s, {faults}")
        print(outcome.failure, end="\n\n" if outcome.failure else "", flush=True)
        if arguments.until_rule in outcome.rules:
            break
    for name, count in sum((Counter(each.excused) for each in outcomes), Counter()).items():
        print(f"known exception, for {count:,} jobs or counts: {name}")
    for setup in arguments.setups:
        days_of = [each for each in outcomes if each.setup == setup]
        jobs, faults = sum(each.jobs for each in days_of), sum(len(each.faults) for each in days_of)
        failed = [each.seed for each in days_of if each.failure]
        print(f"{setup}: {len(days_of)} days from seed {first}, {jobs:,} jobs, {faults} faults; failed: {failed}")
    return 1 if any(each.failure for each in outcomes) else 0


if __name__ == "__main__":
    sys.exit(main())
