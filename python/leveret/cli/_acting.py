"""`leveret jobs stack`, `run-now`, `cancel-all` and `erase`."""

import time

import click

from leveret._admin.actions import erasing, waiting_jobs
from leveret._admin.jobs.search import Filter, unseen
from leveret._admin.jobs.stacks import find_stack
from leveret._admin.wording import counted
from leveret._jobs.states import FINISHED, UNFINISHED
from leveret.cli import _common, _search
from leveret.cli._progress import interruption, long_action


@click.command("stack", epilog="Example: leveret jobs stack 01936c7a-0000-7000-8000-000000000000/1")
@_common.job_argument
@_common.url_option
@_common.as_json
def stack(job: str, url: str | None, as_json: bool) -> None:
    """Show where the Python handler of the running job with the id JOB is now.

    The job goes on. The values of variables are not shown.
    """
    found = find_stack(_common.existing_broker(url), job)
    facts = {"url": _common.shown_url(url), "job": job, "worker": found.worker, "stack": found.stack}
    text = _common.plain_lines(f"Stack on worker {found.worker} (most recent call last):\n{found.stack}")
    _common.print_result(facts, text, as_json=as_json)


@click.command("run-now", epilog="Example: leveret jobs run-now 01936c7a-0000-7000-8000-000000000000/1")
@_common.job_argument
@click.option("--with-others", is_flag=True, help="Also run the jobs that share the job's message and its delay.")
@_common.url_option
@_common.as_json
def run_now(job: str, with_others: bool, url: str | None, as_json: bool) -> None:
    """End the delay of the job JOB, the wait for its next attempt, or its sleep.

    A job that waits in `receive` runs too, and waits again unless a deployment has removed that call. RabbitMQ needs a
    SQL store.
    """
    queued = waiting_jobs.run_now(_common.existing_broker(url, grace=5.0), job, with_others=with_others)
    line = f"{job}: queued{f', with {_jobs(queued - 1)} more' if queued > 1 else ''}"
    _common.report(url, {"job": job, "queued": queued}, line, as_json=as_json)


@click.command("cancel-all", epilog="Example: leveret jobs cancel-all mails --task newsletter --newer 1h")
@_common.queue_options
@_common.url_option
@_common.state_option(UNFINISHED)
@_search.filter_options
@_search.waits_for_option
@click.option("--in-store", is_flag=True, help="On RabbitMQ: only the jobs in its SQL store. New jobs are not there.")
@_common.yes_option
@_common.as_json
def cancel_all(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    states: tuple[str, ...],
    meant: Filter,
    waits_for: str | None,
    in_store: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Cancel all unfinished jobs of QUEUEs that match the filters, as `cancel` does.

    It counts them and asks first. Jobs that are sent after that stay. RabbitMQ needs --state parked or --in-store.
    """
    _search.refuse_blanks()
    meant = meant._replace(queues=[*names, *queues], states=states, in_store=in_store).waiting_for(waits_for)
    if meant.all and not meant.queues and not states:
        raise click.UsageError("Missing QUEUE: name one, or add a filter such as --task or --state.")
    broker = _common.existing_broker(url, grace=5.0)
    until = round(time.time() * 1000)
    with long_action(url, {"cancelled": 0, "asked": 0, "left": 0}, as_json=as_json) as action:
        if not yes:
            found = action.find(lambda: waiting_jobs.count_matching(broker, meant, until, action))
            count = _jobs(found.waiting + found.running)
            if found.waiting + found.running:
                running = f", of which {found.running:,} run" if found.running else ""
                _common.confirm(f"cancel {count}", f"Cancel {count} at {broker.where()}{running}?")
        done = waiting_jobs.cancel_matching(broker, meant, until, action)
        if as_json:
            counts = {"cancelled": done.waiting, "asked": done.running, "left": done.left}
            _common.emit({"url": _common.shown_url(url), **counts, **interruption(action)})
        else:
            print(f"cancelled {_jobs(done.waiting)}")
            if done.running:
                print(
                    f"workers are asked to stop {_jobs(done.running)} that they run, or that must undo their work first"
                )
            if done.left:
                print(f"left {_jobs(done.left)} with ids of other programs: cancel each with leveret jobs cancel JOB")
    _search.check_decided(done.undecided)


@click.command("erase", epilog="Example: leveret jobs erase --contains ann@example.com")
@click.argument("jobs", nargs=-1, metavar="[JOB]...", callback=_common.job_ids)
@_common.names_option(
    "--queue",
    "queues",
    help="Only jobs of this queue; can be repeated. With JOBs: where RabbitMQ has them, if they are dead.",
)
@_common.url_option
@_common.state_option(FINISHED)
@_search.filter_options
@_common.yes_option
@_common.as_json
def erase(
    jobs: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    states: tuple[str, ...],
    meant: Filter,
    yes: bool,
    as_json: bool,
) -> None:
    """Erase the arguments, results, errors and steps of finished JOBs, or of all that match the filters.

    This cannot be undone. It counts the jobs and asks first. Unfinished jobs stay: cancel them first. Children are jobs
    of their own. Filters find only what `list` finds.
    """
    _search.refuse_blanks()
    if jobs and (states or not meant.all):
        raise click.UsageError("JOBs cannot be combined with filters.")
    if meant.all and not (jobs or queues or states):
        raise click.UsageError("Missing JOBs: name some, or add a filter such as --contains or --task.")
    meant = meant._replace(ids=jobs, queues=queues, states=states)
    broker = _common.existing_broker(url, grace=5.0)
    with long_action(url, {"erased": 0, "unfinished": [], "unknown": [], "notes": []}, as_json=as_json) as action:
        chosen = action.find(lambda: erasing.choose(broker, meant, action))
        if chosen.ids and not yes:
            count = _jobs(len(chosen.ids))
            _common.confirm(f"erase {count}", f"Erase {count} at {broker.where()} for good?")
        done = erasing.erase(broker, chosen, action)
        notes = [] if jobs else unseen(broker, meant._replace(states=states or FINISHED))
        if chosen.unsearched:
            notes = [*notes, _common.plain(f"warning: {chosen.unsearched}")]
        if as_json:
            left = {"unfinished": done.unfinished, "unknown": done.unknown, "notes": notes}
            _common.emit({"url": _common.shown_url(url), "erased": done.jobs, **left, **interruption(action)})
        else:
            print(f"erased {_jobs(done.jobs)}", *notes, sep="\n")
            if done.unfinished and not jobs:
                print(
                    f"left {_jobs(len(done.unfinished))} that had not finished: cancel them by leveret jobs cancel-all"
                )
    if jobs:
        done.check(broker.where())
    _search.check_decided(chosen.undecided)


def _jobs(number: int) -> str:
    return counted(number, "job")


COMMANDS = (stack, run_now, cancel_all, erase)
