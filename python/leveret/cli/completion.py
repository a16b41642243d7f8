"""`leveret completion`."""

import click
from click.shell_completion import get_completion_class

from leveret.cli import _common

_SHELLS = ("bash", "zsh")


@click.command("completion", epilog="Example: leveret completion bash >> ~/.bashrc")
@click.argument("shell", type=click.Choice(_SHELLS))
@_common.as_json
@click.pass_context
def command(ctx: click.Context, shell: str, as_json: bool) -> None:
    """Print the script by which SHELL completes commands and options with the Tab key."""
    kind = get_completion_class(shell)
    assert kind is not None  # noqa: S101 - click has both
    source = kind(ctx.find_root().command, {}, "leveret", "_LEVERET_COMPLETE").source()
    _common.print_result({"shell": shell, "script": source}, source, as_json=as_json)
