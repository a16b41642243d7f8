"""`leveret setup`."""

from typing import Any

import click

from leveret import _core
from leveret._admin.brokers import kind_of
from leveret._admin.postgresql import Database, database_of
from leveret._admin.postgresql_indexes import build_indexes
from leveret._admin.queues.listing import check_name, declare
from leveret._base.queue_names import suspects_queue
from leveret.cli import _common, _policies, _store_owner
from leveret.cli.doctor import rabbitmq_version

_OF_OTHERS = (
    "If a program without Leveret declares one of these queues, name that with --external-queue instead, or let the "
    "program declare it with passive=True. Otherwise RabbitMQ refuses the program with 406."
)


@click.command("setup", epilog="Example: leveret setup amqp://admin:password@localhost --queue mail --yes")
@click.argument("address", required=False, metavar="[URL]")
@_common.url_option
@_common.names_option("--queue", "queues", help="The queue to create; can be repeated. Default: default and native.")
@_common.names_option(
    "--external-queue",
    "external",
    help="As --queue, but on RabbitMQ a program without Leveret declares the queue itself.",
)
@click.option(
    "--longest-job",
    type=_common.Seconds(60, _policies.LONGEST_JOB),
    default=float(_policies.LONGEST_JOB),
    show_default="30 days",
    metavar="DURATION",
    help="How long a job may take before RabbitMQ lets it run again. Needs RabbitMQ 3.12 or newer.",
)
@click.option("--management", metavar="URL", help="The management plugin. Default: port 15672 of the URL's first host.")
@click.option("--reader", multiple=True, metavar="ROLE", help="Let a PostgreSQL role look at queues; can be repeated.")
@click.option("--sender", multiple=True, metavar="ROLE", help="Let it also send and cancel jobs, and read results.")
@click.option("--worker", multiple=True, metavar="ROLE", help="Let it also run workers, and change dead jobs.")
@click.option("--sql", is_flag=True, help="Print the SQL for PostgreSQL, without connecting.")
@click.option("--take-store", is_flag=True, help="Take over a SQL store that keeps the jobs of another virtual host.")
@_common.yes_option
@_common.as_json
def command(
    address: str | None,
    url: str | None,
    queues: tuple[str, ...],
    external: tuple[str, ...],
    longest_job: float,
    management: str | None,
    reader: tuple[str, ...],
    sender: tuple[str, ...],
    worker: tuple[str, ...],
    sql: bool,
    take_store: bool,
    yes: bool,
    as_json: bool,
) -> int:
    """Prepare PostgreSQL or RabbitMQ, and create QUEUEs. It can be run again.

    On PostgreSQL it creates or upgrades the schema, and gives roles their rights. It does the same for a store that
    results= names.

    On RabbitMQ it shows queues and policies, and asks before it creates them. Without the management plugin it prints
    the rabbitmqctl commands for the policies. From then on, a SQL store keeps the retries, delayed jobs and dead jobs.
    """
    chosen = _common.shared_url(address or url)
    db, is_rabbitmq = database_of(chosen), kind_of(chosen) == "rabbitmq"
    roles = {"reader": list(reader), "sender": list(sender), "worker": list(worker)}
    failing = f"cannot set up {_common.shown_url(chosen)}"
    if db is None and not is_rabbitmq:
        raise ValueError(f"{failing}: only PostgreSQL and RabbitMQ need it; use a postgresql:// or amqp:// URL")
    if db is None and (sql or any(roles.values())):
        raise ValueError(f"{failing}: --sql, --reader, --sender and --worker are for PostgreSQL; leave them out")
    names = list(dict.fromkeys((*queues, *external) or ("default", "native")))
    in_database = [] if is_rabbitmq else names
    for name in in_database:
        check_name(name)
    report: dict[str, Any] = {}
    if db and sql:
        report = {"sql": db.script(in_database, roles)}
        if not as_json:
            print(report["sql"], end="")
    elif is_rabbitmq:
        broker = _core.split_results(chosen)[0] if db else chosen
        report = _set_up_rabbitmq(broker, names, longest_job, management, external=external, yes=yes, as_json=as_json)
        if db:
            report["results"] = _set_up_postgresql(db, in_database, roles, as_json=as_json)
        report |= _set_up_store(chosen, take=take_store, as_json=as_json)
    elif db:
        report = _set_up_postgresql(db, in_database, roles, as_json=as_json)
    if as_json:
        _common.emit(report)
    return 0


def _set_up_store(url: str, *, take: bool, as_json: bool) -> dict[str, str]:
    if not _store_owner.has_sql_store(url):
        return {}
    said = _store_owner.set_up(url, take=take)
    if not as_json:
        print(_common.plain(f"{said[:1].upper()}{said[1:]}."))
    return {"store": said}


def _set_up_postgresql(db: Database, names: list[str], roles: dict[str, list[str]], *, as_json: bool) -> dict[str, Any]:
    server = db.version()
    for warning in db.publication_warnings():
        click.echo(_common.plain(f"warning: {warning}"), err=True)
    db.set_up(names, roles)
    build_indexes(db, lambda line: click.echo(_common.plain(line), err=True))
    db.close()
    if not as_json:
        print(f"{server}, {db.shown}")
        print(f"The schema {db.schema} is up to date.")
        for title, each in {"queue": names, **roles}.items():
            if each:
                print(_common.plain(f"{title}s: {', '.join(each)}"))
    return {"server": server, "schema": db.schema, "queues": names, "roles": roles}


def _set_up_rabbitmq(
    chosen: str,
    names: list[str],
    longest_job: float,
    management: str | None,
    *,
    external: tuple[str, ...],
    yes: bool,
    as_json: bool,
) -> dict[str, Any]:
    server = rabbitmq_version(chosen)
    version = _policies.version_of(server)
    plugin = _policies.Management(chosen, management)
    absent = plugin.here()
    found = [] if absent else plugin.found()
    wanted = _policies.fitted(_policies.policies(names, version, longest_job), found)
    states = {policy.name: "unknown" if absent else _policies.compare(policy, found) for policy in wanted}
    advice = _policies.advice(wanted, found)
    if not as_json:
        print(f"{server}, {_common.shown_url(chosen)}")
        print(f"queues: {', '.join(names)}, each with .dead and .suspects")
        for name in external:
            print(f"{name} itself is left to the program that declares it. Run that before the workers.")
        if len(names) > len(external):
            print(_OF_OTHERS)
        rows = [
            [policy.name, policy.pattern, str(policy.definition), policy.priority, states[policy.name]]
            for policy in wanted
        ]
        _common.print_table(["policy", "pattern", "definition", "priority", "found"], rows)
        for line in advice:
            print(_common.plain(f"The policy {line}."))
    if not yes:
        _common.confirm("create these", "Create them?")
    _declare(chosen, names, external)
    commands = [_policies.set_command(policy, _policies.vhost_of(chosen)) for policy in wanted] if absent else []
    for policy in wanted:
        if not absent and states[policy.name] != "as it should be":
            plugin.make(policy)
    if not as_json:
        _report(commands, absent, version)
    return {"server": server, "queues": names, "policies": states, "advice": advice, "commands": commands}


def _declare(url: str, names: list[str], external: tuple[str, ...]) -> None:
    broker = _common.client(url)
    try:
        for name in names:
            if name in external:
                broker.declare(suspects_queue(name))
            else:
                declare(broker, name)
    finally:
        broker.close(1.0)


def _report(commands: list[str], absent: str, version: tuple[int, int]) -> None:
    if commands:
        print(f"The queues are made. {absent[:1].upper()}{absent[1:]}. Create the policies on one of its machines by:")
        for line in commands:
            print(f"  {line}")
        print(
            "If rabbitmqctl list_policies shows another policy for these queues, that one applies: add the keys to it."
        )
    else:
        print("The queues and policies are made.")
    if version >= _policies.WITH_TIMEOUTS_IN_QUEUES:
        print("If the time for long jobs has changed, restart the workers. Until then they keep the former one.")
    if version < (3, 12):
        print(
            "This RabbitMQ has no policy for long jobs. If jobs take more than 30 minutes, set "
            "consumer_timeout = MILLISECONDS in rabbitmq.conf."
        )
