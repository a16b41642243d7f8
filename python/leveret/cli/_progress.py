"""The progress of a command that changes many jobs, and what the command says after Ctrl-C."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from leveret._base.long_action import LongAction
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping


@contextmanager
def long_action(url: str | None, nothing: Mapping[str, object], *, as_json: bool) -> Generator[LongAction]:
    """Yield an action, and fail after the block if it was stopped. `nothing` is the JSON if no job was changed."""
    is_terminal = sys.stderr.isatty()

    def show(line: str) -> None:
        if is_terminal:
            print(f"{line}\x1b[K", end="\r", file=sys.stderr, flush=True)
        elif line and not as_json:
            print(line, file=sys.stderr, flush=True)

    action = LongAction(show, 0.25) if is_terminal else LongAction(show)
    try:
        yield action
    except KeyboardInterrupt:
        if action.has_begun:
            raise click.ClickException("interrupted before the broker answered: some jobs may have changed") from None
        if as_json:
            _common.report(url, {**nothing, "interrupted": True}, "", as_json=True)
        raise click.ClickException("interrupted: no job was changed") from None
    if action.stopped:
        raise click.ClickException("interrupted: the other jobs are unchanged; run the command again to go on")


def interruption(action: LongAction) -> dict[str, bool]:
    """Return what --json says of an action that was stopped."""
    return {"interrupted": True} if action.stopped else {}
