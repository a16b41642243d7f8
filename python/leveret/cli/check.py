"""`leveret check`: whether apps and plugins agree on their native tasks, and can run the jobs that wait."""

from __future__ import annotations

import inspect
import json
import sys
from contextlib import redirect_stdout
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from leveret import _core
from leveret._admin.deployment_check import DeploymentCheck, Report
from leveret._admin.wording import counted
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret._tasks.task import NativeTask, Task
from leveret._types.annotations import hints_of, signature_of
from leveret._types.compatibility import misfits
from leveret._types.names import type_words
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from leveret._structs import PluginTask
    from leveret.app import App


class _Parameter(NamedTuple):
    name: str
    words: str
    by_name: bool
    """Sent in `kwargs`: a keyword-only parameter."""


@click.command("check", epilog="Example: leveret check tasks:app work.so")
@click.argument("targets", nargs=-1, required=True, metavar="APP|PLUGIN...")
@click.option("--waiting", is_flag=True, help="Name the unfinished jobs that this code would refuse or leave behind.")
@_common.names_option(
    "--queue", "queues", help="With --waiting: only jobs of this queue, which workers will read; can be repeated."
)
@_common.plain_url_option
@_common.as_json
def command(targets: tuple[str, ...], waiting: bool, queues: tuple[str, ...], url: str | None, as_json: bool) -> int:
    """Compare the @app.native tasks of APPs (module:name) with the C++ functions of PLUGINs.

    It lists tasks that no plugin has, and differences in arguments and results by which jobs would fail. The exit code
    is 1 if there is one.

    With --waiting it reads the broker's unfinished jobs, and needs no PLUGIN. Run it with the new code before a
    deployment. It changes nothing. The exit code is 1 if a job could not run.
    """
    from leveret._programs.loading import is_app, load_app

    if not waiting and (queues or _common.url_given(url)):
        raise click.UsageError("--queue and --url need --waiting.")
    with redirect_stdout(sys.stderr):
        apps = [load_app(target) for target in targets if is_app(target)]
        checked = sum(len(app.load()) for app in apps)
    plugins = [target for target in targets if not is_app(target)]
    if not apps or not (plugins or waiting):
        raise ValueError("missing an app (module:name) or a plugin (a file): leveret check tasks:app work.so")
    registered = {task["name"]: task for task in _core.load_plugins(plugins)}
    found = [(name, what) for app in apps for name, what in _problems(app, registered)] if plugins else []
    facts: dict[str, Any] = {"tasks": checked, "mismatches": [{"task": name, "what": what} for name, what in found]}
    lines = [f"{name}: {what}" for name, what in found]
    if plugins:
        lines.append(f"{len(registered)} tasks in plugins, {checked} in apps, {len(found)} mismatches")
    if waiting:
        url = _common.url_given(url) or _url_of(apps)
        broker = _common.existing_broker(url)
        check = DeploymentCheck(broker, apps, {name: task["queue"] for name, task in registered.items()}, queues)
        with _common.Progress(shown=not as_json) as bars:
            report = check.run(bars.report("checking"))
        problems = [each._asdict() for each in report.problems]
        facts |= {"url": _common.shown_url(url), **report._asdict(), "problems": problems}
        lines += _lines_of(report, broker.where())
    print(_common.json_text(facts) if as_json else "\n".join(map(_common.plain, lines)))
    return 1 if found or facts.get("problems") else 0


def _url_of(apps: Sequence[App]) -> str:
    url, *others = {connection_of(app).broker_url() for app in apps}
    if others:
        raise ValueError("cannot check the waiting jobs: the apps have different brokers; choose one with --url")
    return url


def _lines_of(report: Report, where: str) -> Iterator[str]:
    for each in report.problems:
        yield f"{each.task or '(no task)'}: {counted(each.jobs, 'job')} in {each.queue}, such as {each.example}"
        yield f"  {each.reason}: {each.what}"
    yield f"checked {counted(report.jobs, 'job')} at {where}: {sum(each.jobs for each in report.problems):,} cannot run"
    yield from (f"not checked: {what}" for what in report.unseen)


def _problems(app: App, registered: Mapping[str, PluginTask]) -> Iterator[tuple[str, str]]:
    """Give (task, what is wrong) of an app's tasks."""
    for name, task in sorted(app.load().items()):
        native, place = registered.get(name), spec_of(task).place
        if isinstance(task, Task):
            if native is not None:
                yield name, f"both Python ({place}) and {native['source']} have a task of this name: rename one"
        elif native is None:
            known = ", ".join(sorted(registered)) or "none"
            yield name, f"no plugin has this task ({place}); they have: {known}"
        else:
            yield from ((name, f"{what} ({place})") for what in _differences(task, native))


def _differences(task: NativeTask[..., Any], native: PluginTask) -> Iterator[str]:
    """Give what is different between a declaration and its C++ function."""
    if task.queue != native["queue"]:
        yield f'Python sends it to the queue "{task.queue}", but its worker reads "{native["queue"]}" by default'
    signature = json.loads(native["signature"]) if native["signature"] else None
    if signature is None:
        return
    hints = hints_of(spec_of(task).function)
    given = list(_parameters(task, hints))
    taken: list[dict[str, Any]] = signature["args"]
    yield from _differences_of_arguments(given, taken)
    names = {argument["name"] for argument in taken}
    yield from (
        f'Python sends "{each.name}" by name, but C++ does not take it'
        for each in given
        if each.by_name and each.name not in names
    )
    returns = hints.get("return", Any)
    if returns is not None and (wrong := misfits(signature["returns"], type_words(returns))):
        yield f"result: {wrong}"


def _differences_of_arguments(given: Sequence[_Parameter], taken: Sequence[dict[str, Any]]) -> Iterator[str]:
    positional = [each for each in given if not each.by_name]
    if len(positional) > len(taken):
        yield f"Python sends {len(positional)} arguments, C++ takes {len(taken)}"
    by_name = {each.name: each for each in given}
    for i, argument in enumerate(taken):
        sent = positional[i] if i < len(positional) else by_name.get(argument["name"])
        label = f'args[{i}] "{argument["name"]}"' if argument["name"] else f"args[{i}]"
        if sent is None:
            if argument["required"]:
                yield f"{label}: C++ requires it, but Python does not send it"
            continue
        if argument["name"] not in {None, "", sent.name}:  # without a name it is taken by its position
            yield f'{label}: its name is "{sent.name}" in Python'
        if wrong := misfits(sent.words, argument["type"]):
            yield f"{label}: {wrong}"


def _parameters(task: NativeTask[..., Any], hints: Mapping[str, Any]) -> Iterator[_Parameter]:
    for name, parameter in signature_of(spec_of(task).function).parameters.items():
        if parameter.kind in {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}:
            continue
        by_name = parameter.kind is inspect.Parameter.KEYWORD_ONLY
        yield _Parameter(name, type_words(hints.get(name, Any)), by_name)
