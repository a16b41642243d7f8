"""`leveret build`."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import click

from leveret.cli import _common, config
from leveret.cli._describe import tasks_of_plugins

_PLUGIN: tuple[str, ...] = (
    "-fPIC",
    "-shared",
    # Plugins of one worker share nothing.
    "-fvisibility=hidden",
    "-fvisibility-inlines-hidden",
    # The linker takes out of a static library only what something asks for.
    "-Wl,-u,leveret_plugin",
)


class _Build(click.Command):
    """Says where the compiler's options belong: `leveret build work.cpp -O3` is what people try."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the command line."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as wrong:
            text = f"{wrong.format_message()} Put options for the compiler after --: leveret build work.cpp -- -O3."
            raise click.UsageError(text, ctx) from None


@click.command("build", cls=_Build, epilog="Example: leveret build work.cpp more.cpp -o work.so -- -O3 -lcrypto")
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@click.option(
    "-o", "output", metavar="PATH", help="The file to write. Default: the first file's name, such as work.so."
)
@click.option("--exe", is_flag=True, help="Build a program that is a worker itself, instead of a plugin.")
@_common.as_json
@click.pass_obj
def command(extra: list[str], files: tuple[str, ...], output: str | None, exe: bool, as_json: bool) -> int:
    """Compile C++ FILEs to a plugin for `leveret worker`.

    Options after `--` go to the compiler. The environment variable CXX chooses another compiler.
    """
    for file in files:
        if not Path(file).is_file():
            raise ValueError(f"cannot compile {file}: there is no such file")
    made = Path(output) if output else Path(Path(files[0]).stem + ("" if exe else ".so"))
    if not made.absolute().parent.is_dir():
        raise ValueError(f"cannot write {made}: there is no directory {made.absolute().parent}")
    call: list[str] = [
        *compiler(),
        "-std=c++17",
        "-O2",
        # A loop of a few instructions that lies across two lines of the processor's cache may take a quarter longer.
        "-falign-loops=32",
        *([] if exe else _PLUGIN),
        *config.cflags(),
        *files,
        "-o",
        str(made),
        *extra,
        # A plugin needs no libleveret: the worker that loads it brings one.
        *(config.libs() if exe else []),
        "-pthread",
    ]
    if subprocess.run(call, check=False).returncode != 0:  # noqa: S603 - the user's own compiler and files
        text = f"compilation failed, see above: {shlex.join(call)}"
        if exe and not any(b"main" in Path(file).read_bytes() for file in files):
            text += "\na program needs: int main(int argc, char** argv) { return leveret::run_worker(argc, argv); }"
        raise click.ClickException(text)
    tasks = [] if exe else tasks_of(made)
    if as_json:
        _common.emit({"output": str(made.absolute()), "tasks": tasks})
    else:
        print(made)
        for task in tasks:
            print(f"  {signature_text(task)}")
    return 0


def compiler() -> list[str]:
    """Return the C++ compiler's command. Raises ValueError where there is none."""
    chosen = os.environ.get("CXX")
    if chosen:
        words = shlex.split(chosen)
        if words and shutil.which(words[0]):
            return words
        raise ValueError(f"cannot run the compiler {chosen!r}: correct or unset the environment variable CXX")
    for name in ("g++", "c++", "clang++"):
        path = shutil.which(name)
        if path is not None:
            return [path]
    raise ValueError("cannot find a C++ compiler: apt-get install g++, apk add g++ or dnf install gcc-c++")


def tasks_of(plugin: Path) -> list[dict[str, Any]]:
    """Return the tasks of a plugin: proof that a worker can load it."""
    try:
        return tasks_of_plugins([str(plugin.absolute())])
    except ValueError as error:
        raise click.ClickException(f"{plugin} was compiled, but a worker cannot load it: {error}") from None


def signature_text(task: dict[str, Any]) -> str:
    """Return a task for people: "work(id: integer, value: integer = ...) -> integer, queue native"."""
    signature = task["signature"]
    name = str(task["task"])
    if signature:
        parts = [
            f"{arg.get('name') or i}: {arg.get('type')}" + ("" if arg.get("required", True) else " = ...")
            for i, arg in enumerate(signature.get("args", []))
        ]
        name += f"({', '.join(parts)})"
        if signature.get("returns"):
            name += f" -> {signature['returns']}"
    return f"{name}, queue {task['queue']}"
