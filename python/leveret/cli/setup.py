"""`leveret setup`."""

from __future__ import annotations

import sys

import click

from leveret._admin.brokers import kind_of
from leveret._admin.queues import declare
from leveret.cli import _common, _policies
from leveret.cli.doctor import rabbitmq_version

__all__ = ["command"]


@click.command("setup", epilog="Example: leveret setup amqp://admin:password@localhost --queue mail --yes")
@click.argument("address", required=False, metavar="[URL]")
@_common.url_option
@click.option(
    "--queue",
    "queues",
    multiple=True,
    metavar="QUEUE",
    callback=_common.names,
    help="The queue to create; can be repeated. Default: default and native.",
)
@click.option(
    "--longest-job",
    type=_common.Seconds(60, 2_000_000),
    default=86_400.0,
    show_default=True,
    metavar="DURATION",
    help="How long a job may take before RabbitMQ lets it run again. Needs RabbitMQ 3.12 or newer.",
)
@click.option("--management", metavar="URL", help="The management plugin. Default: port 15672 of the URL's first host.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@_common.as_json
def command(
    address: str | None,
    url: str | None,
    queues: tuple[str, ...],
    longest_job: float,
    management: str | None,
    yes: bool,
    as_json: bool,
) -> int:
    """Create QUEUEs and their policies on RabbitMQ.

    It shows them and asks first. Without the management plugin it prints the rabbitmqctl commands for the policies.
    """
    chosen = _common.shared_url(address or url)
    if kind_of(chosen) != "rabbitmq":
        raise ValueError(f"cannot set up {_common.shown_url(chosen)}: only RabbitMQ needs it; use an amqp:// URL")
    names = list(dict.fromkeys(queues or ("default", "native")))
    server = rabbitmq_version(chosen)
    version = _policies.version_of(server)
    wanted = _policies.policies(names, version, longest_job)
    plugin = _policies.Management(chosen, management)
    absent = plugin.here()
    found = [] if absent else plugin.found()
    states = {policy.name: "unknown" if absent else _policies.compare(policy, found) for policy in wanted}
    wanted = [_policies.winning(policy, found) for policy in wanted]
    if not as_json:
        print(f"{server}, {_common.shown_url(chosen)}")
        print(f"queues: {', '.join(names)}, each with .dead and .suspects")
        rows = [
            [policy.name, policy.pattern, str(policy.definition), policy.priority, states[policy.name]]
            for policy in wanted
        ]
        _common.print_table(["policy", "pattern", "definition", "priority", "found"], rows)
    _ask(yes=yes)
    _declare(chosen, names)
    commands = [_policies.set_command(policy, _policies.vhost_of(chosen)) for policy in wanted] if absent else []
    _make([] if absent else [policy for policy in wanted if states[policy.name] != "as it should be"], plugin)
    if as_json:
        _common.emit({"server": server, "queues": names, "policies": states, "commands": commands})
    else:
        _report(commands, absent, version)
    return 0


def _ask(*, yes: bool) -> None:
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.UsageError(
            "Cannot create these without confirmation, since standard input is not a terminal: add --yes."
        )
    click.confirm("Create them?", abort=True, err=True)


def _declare(url: str, names: list[str]) -> None:
    broker = _common.client(url)
    try:
        for name in names:
            declare(broker, name)
    finally:
        broker.close(1.0)


def _make(wanted: list[_policies.Policy], plugin: _policies.Management) -> None:
    for policy in wanted:
        plugin.make(policy)


def _report(commands: list[str], absent: str, version: tuple[int, int]) -> None:
    if commands:
        print(f"The queues are made. {absent[:1].upper()}{absent[1:]}. Create the policies on one of its machines by:")
        for line in commands:
            print(f"  {line}")
        print("If rabbitmqctl list_policies shows another policy for these queues, give these a higher priority.")
    else:
        print("The queues and policies are made.")
    if version < (3, 12):
        print(
            "This RabbitMQ has no policy for long jobs. If jobs take more than 30 minutes, set "
            "consumer_timeout = MILLISECONDS in rabbitmq.conf."
        )
