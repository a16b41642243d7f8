#!/usr/bin/env python3
"""Check project rules that no linter covers: allowed includes and imports, calls in the core, and forbidden text.

Prints one line for each violation, `file:line: rule: what is wrong and where it belongs`, and exits with 1 if there are
any. Path patterns match paths relative to the checkout.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections import defaultdict
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

ROOT = Path(__file__).resolve().parent.parent
CPP = (".cpp", ".hpp", ".h")
TEXT_LIMIT = 1_000_000
LINES = 600
METHODS = 30
INCLUDE = re.compile(r'^\s*#\s*include\s*[<"]([^>"]+)[>"]')

# Each third-party library, and the one place that includes it: a source file, or one folder.
# None means that any single source file may include the library.
SINGLE_INCLUDER = {
    "simdjson": (r"simdjson\.h", r"src/codec(\.cpp|/.*)"),
    "SQLite": (r"sqlite3(ext)?\.h", r"src/transports/sqlite(\.cpp|/.*)"),
    "rabbitmq-c": (r"amqp.*\.h|rabbitmq-c/.*", r"src/transports/rabbitmq(\.cpp|/.*)|benchmarks/parts/plain/.*"),
    "hiredis": (r"hiredis/.*", r"src/transports/stores/redis(\.cpp|/.*)"),
    "CLI11": (r"CLI/.*", None),
    "OpenSSL": (r"openssl/.*", r"src/net/.*"),
    "nanobind": (r"nanobind/.*", r"bindings/.*"),
}

# The directories ("rooms") of src/, lowest layer first, and which others each may include. `sending` and `worker` never
# include each other: they share only lower layers such as `transports` and `message`.
ROOMS = {
    "base": "",
    "net": "base",
    "message": "base",
    "gates": "base message",
    "codec": "message gates",
    "transports": "base net message gates codec",
    "sending": "base net message gates codec transports",
    "jobs": "base message gates codec transports sending",
    "handlers": "base message gates codec",
    "pools": "base message gates codec handlers",
    "settling": "message gates codec transports handlers pools",
    "worker": "base message gates codec transports handlers pools settling",
    "entry": "base net message gates codec transports sending jobs handlers pools settling worker",
}

# The folders and top-level modules of python/leveret, lowest layer first. Each may import itself and the lines before
# its own, for type checkers too.
LAYERS = """
_structs
_core _moved
_base _types
_options
_jobs
_workflows errors
_tasks
_admin _handlers logs
otel schedules
_monitoring _testing worker
app testing
__init__
_programs dashboard pytest_plugin
cli
__main__ django
celery
"""
# The same for the parts of python/leveret/_workflows.
WORKFLOW_LAYERS = """
__init__ waiting
run
journal
replay
async_deadlines asyncio_support
steps
waits
children
step_functions
"""
# All that other modules import of asyncio_support: steps use its interface, and a worker installs its hooks.
ASYNCIO_SUPPORT = "leveret._workflows.asyncio_support"
ASYNCIO_USERS = {"leveret._workflows.steps": "interface", "leveret._handlers.coroutines": "timers"}

# The headers of C++17's standard library, and the C ones that the C ABI needs.
STANDARD = frozenset(
    """
    algorithm any array atomic bitset cassert cctype cerrno cfenv cfloat charconv chrono cinttypes climits
    clocale cmath codecvt complex condition_variable csetjmp csignal cstdarg cstddef cstdint cstdio cstdlib
    cstring ctime cuchar cwchar cwctype deque exception execution filesystem forward_list fstream functional
    future initializer_list iomanip ios iosfwd iostream istream iterator limits list locale map memory
    memory_resource mutex new numeric optional ostream queue random ratio regex scoped_allocator set
    shared_mutex sstream stack stdexcept streambuf string string_view strstream system_error thread tuple
    type_traits typeindex typeinfo unordered_map unordered_set utility valarray variant vector stddef.h
    stdint.h
    """.split(),  # noqa: SIM905 - a list of a hundred literals would be a hundred lines
)

# These files may print and exit: the worker program, its child processes, and the fault points of test builds.
PROGRAM = re.compile(
    r"src/entry/worker_(command|main)((_\w+)?\.cpp|/.*)|include/leveret/worker\.hpp|bindings/pool_child\.cpp"
    r"|src/base/faults\.cpp"
)
# Does not match calls, definitions or declarations of member functions with these names.
LOUD = re.compile(
    r"(?<![\w.>:])(?<!void )(?:std::|::)?(?:cout|cerr|clog|printf|puts|putchar|fprintf|fputs|perror"
    r"|exit|_exit|_Exit|quick_exit|abort|terminate)"
    r"(?=\s*(?:\(|<<))"
)

# Headers, calls and files that only Linux or glibc has. src/base/system.hpp offers what Leveret needs of them.
SEAM = re.compile(r"src/base/(linux/.*|system\.hpp)")
OF_LINUX = re.compile(
    r"<(?:linux/|asm/|gnu/|sys/(?:epoll|eventfd|inotify|prctl|random|sendfile|signalfd|syscall|sysinfo|sysmacros|vfs)\b"
    r"|(?:execinfo|features|malloc|sched)\.h)"
    r"|\b(?:\w+_np|eventfd\w*|fallocate|getrandom|gettid|madvise|memfd_create|mremap|pidfd_\w+|prctl|sched_getaffinity"
    r"|sendfile|statfs|statx|syscall)\("
    r"|\b(?:__forced_unwind|GLOB_BRACE|O_TMPFILE|TEMP_FAILURE_RETRY|W_EXITCODE)\b"
)
LINUX_FILE = re.compile(r'"/(?:proc|sys)/')

# The first line of a method's definition, with its class.
METHOD = re.compile(r"\w[\w:<>,*& ]* [*&]?((?:\w+::)*\w+)::\w+\(")
# Classes that are still to be split, with their rooms or transports. Add none.
LARGE_CLASSES = (
    "pools process_pool",
    "sending client",
    "sqlite store",
)

# Written in pieces, so that this file does not break its own rules.
MACHINE_PATH = re.compile(r"(?<![\w.])/(?:" + r"work|root|home/[\w-]+|farm/in)/|\." + r"library/")
SKIP = re.compile(r"pytest\.(?:mark\.)?" + r"(?:skip|xfail)|unittest\.skip|GTEST_" + r"SKIP|\bDISABLED_\w")

# The documents whose paths must exist. A path is either in backticks or the target of a link.
DOCUMENTS = re.compile(r"(ARCHITECTURE|CONTRIBUTING|README)\.md|docs/adr/.*\.md")
NAMED_PATH = re.compile(r"`([\w.-]+/[\w./-]*)`")
NAMED_FUNCTION = re.compile(r"`([\w./-]+\.\w+)`, `(?:\w+(?:::|\.))*(\w+)`")  # "`file`, `class::function`"
LINK = re.compile(r"\]\(([^)\s#]+)[^)]*\)")


class Breach(NamedTuple):
    """One line of a file that breaks a rule."""

    file: str
    line: int
    rule: str
    text: str


def tree() -> list[str]:
    """Return the project's files: those that git tracks or would add."""
    command = ["git", "-C", str(ROOT), "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    answer = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return sorted(name for name in answer.split("\0") if name and (ROOT / name).is_file())


def lines(name: str) -> list[str]:
    """Return a file's lines, or an empty list for a binary file."""
    data = (ROOT / name).read_bytes()[:TEXT_LIMIT]
    return [] if b"\0" in data else data.decode(errors="replace").splitlines()


def without_comment(line: str) -> str:
    """Return a line of C++ without string literals and comments, judging by that line alone."""
    return re.sub(r"//.*|^\s*\*.*|/\*.*?(\*/|$)", "", re.sub(r'"(?:[^"\\]|\\.)*"', '""', line))


def includes(name: str) -> Iterator[tuple[int, str]]:
    """Yield line number and header of each include."""
    for number, line in enumerate(lines(name), 1):
        found = INCLUDE.match(line)
        if found:
            yield number, found[1]


def third_parties(sources: list[str]) -> Iterator[Breach]:
    """Check that each third-party library is included in only one place."""
    anywhere: dict[str, list[tuple[str, int]]] = defaultdict(list)
    for name in sources:
        for number, header in includes(name):
            for library, (pattern, place) in SINGLE_INCLUDER.items():
                if not re.fullmatch(pattern, header):
                    continue
                if place is None:
                    anywhere[library].append((name, number))
                elif not re.fullmatch(place, name):
                    yield Breach(name, number, "single-includer", f"<{header}> of {library} belongs in {place} alone")
    for library, places in anywhere.items():
        first = places[0][0]
        for name, number in places:
            if name != first:
                yield Breach(name, number, "single-includer", f"{library} is included by {first} already")


def rooms(sources: list[str]) -> Iterator[Breach]:
    """Check that a directory of src/ includes only those that ROOMS allows, with paths relative to src/."""
    for name in sources:
        if not name.startswith("src/"):
            continue
        room = name.split("/")[1]
        if room not in ROOMS:
            yield Breach(name, 1, "rooms", f"it is in no room; src/ has {', '.join(ROOMS)}")
            continue
        allowed = {room, *ROOMS[room].split()}
        for number, line in enumerate(lines(name), 1):
            found = re.match(r'\s*#\s*include\s*"([^"]+)"', line)
            other = found[1].split("/")[0] if found else room
            if other not in ROOMS:
                text = f'"{found[1] if found else ""}": write the path from src/ on'
                yield Breach(name, number, "rooms", text)
            elif other not in allowed:
                yield Breach(name, number, "rooms", f"{room} may not include {other}, only {ROOMS[room] or 'itself'}")


def imports(name: str, modules: Container[str]) -> Iterator[tuple[int, str]]:
    """Yield line number and name of each of `modules` that a Python file imports."""
    for node in ast.walk(ast.parse((ROOT / name).read_text())):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names if alias.name in modules)
        elif isinstance(node, ast.ImportFrom) and node.module in modules:
            for alias in node.names:
                inner = f"{node.module}.{alias.name}"
                yield node.lineno, inner if inner in modules else str(node.module)


def python_modules(files: list[str], folder: str) -> dict[str, str]:
    """Return the files in a folder of the Python package, by the names of their modules."""
    return {
        ".".join(Path(name).with_suffix("").parts[1:]).removesuffix(".__init__"): name
        for name in files
        if name.startswith(folder) and name.endswith((".py", ".pyi"))
    }


def layers_of(files: list[str], folder: str, order: str) -> Iterator[Breach]:
    """Check that the parts of a folder import each other only in an order, and that none has a circle of imports."""
    rows = {part: row for row, line in enumerate(order.splitlines()) for part in line.split()}
    modules = python_modules(files, folder)
    parts = {module: Path(Path(name).relative_to(folder).parts[0]).stem for module, name in modules.items()}
    inner: dict[str, set[str]] = defaultdict(set)
    for module, name in modules.items():
        part = parts[module]
        if part not in rows:
            yield Breach(name, 1, "layers", f"{part} is missing in the layers of {folder} in scripts/check_rules.py")
            continue
        for number, other in imports(name, modules):
            if parts[other] == part:
                inner[module].add(other)
            elif rows.get(parts[other], -1) >= rows[part]:
                yield Breach(name, number, "layers", f"{part} may not import {other}: it is not in a lower layer")
    try:
        TopologicalSorter(inner).prepare()
    except CycleError as error:
        circle: list[str] = error.args[1]
        yield Breach(modules[circle[0]], 1, "layers", f"a circle of imports: {', '.join(reversed(circle))}")


def layers(files: list[str]) -> Iterator[Breach]:
    """Check LAYERS, WORKFLOW_LAYERS and ASYNCIO_USERS."""
    yield from layers_of(files, "python/leveret/", LAYERS)
    yield from layers_of(files, "python/leveret/_workflows/", WORKFLOW_LAYERS)
    modules = python_modules(files, "python/leveret/")
    hidden = {module for module in modules if module.startswith(ASYNCIO_SUPPORT)}
    for module in modules.keys() - hidden:
        for number, other in imports(modules[module], hidden):
            if other != f"{ASYNCIO_SUPPORT}.{ASYNCIO_USERS.get(module)}":
                yield Breach(modules[module], number, "layers", f"{other} is behind an interface: use Steps.loop")


def core_without_python(sources: list[str]) -> Iterator[Breach]:
    """Check that the core includes no Python headers."""
    for name in sources:
        if name.startswith(("include/", "src/")):
            for number, header in includes(name):
                if re.fullmatch(r"Python\.h|nanobind/.*|pybind11/.*", header):
                    yield Breach(name, number, "no-python-in-core", f"<{header}> belongs in bindings/")


def public_headers(sources: list[str]) -> Iterator[Breach]:
    """Check that public headers include only the standard library and each other."""
    for name in sources:
        if name.startswith("include/"):
            for number, header in includes(name):
                if header not in STANDARD and not header.startswith("leveret/"):
                    text = f"<{header}>: public headers include the standard library and leveret/ alone"
                    yield Breach(name, number, "public-headers", text)


def quiet_core(sources: list[str]) -> Iterator[Breach]:
    """Check that the core neither prints nor exits the process."""
    for name in sources:
        if name.startswith(("include/", "src/", "bindings/")) and not PROGRAM.fullmatch(name):
            for number, line in enumerate(lines(name), 1):
                found = LOUD.search(without_comment(line))
                if found:
                    text = f"{found[0]}: the core never prints, exits or aborts; throw, or return the text"
                    yield Breach(name, number, "quiet-core", text)


def one_seam(files: list[str]) -> Iterator[Breach]:
    """Check that only src/base/linux/ uses what other systems lack. Python may read /proc, but makes no such call."""
    for name in files:
        is_cpp = name.endswith(CPP) and name.startswith(("include/", "src/", "bindings/"))
        if (is_cpp and not SEAM.fullmatch(name)) or (name.startswith("python/") and name.endswith(".py")):
            for number, line in enumerate(lines(name), 1):
                if found := OF_LINUX.search(without_comment(line)) or (is_cpp and LINUX_FILE.search(line)):
                    text = f"{found[0]} is Linux's or glibc's own: use src/base/system.hpp, or add a function there"
                    yield Breach(name, number, "one-seam", text)


def short_files(sources: list[str]) -> Iterator[Breach]:
    """Check that no source file has more than LINES lines."""
    for name in sources:
        count = len(lines(name))
        if name.startswith(("src/", "bindings/")) and count > LINES:
            yield Breach(
                name, count, "file-length", f"{count} lines, {LINES} at most: make it a folder, by responsibility"
            )


def small_classes(sources: list[str]) -> Iterator[Breach]:
    """Check that no class defines more than METHODS methods outside of its body, in all of its room or transport."""
    methods: dict[tuple[str, str], list[tuple[str, int]]] = defaultdict(list)
    for name in sources:
        for number, line in enumerate(lines(name) if name.startswith("src/") else (), 1):
            if found := METHOD.match(line):
                room = name.removeprefix("src/").removeprefix("transports/").partition("/")[0]
                methods[room, found[1]].append((name, number))
    for (room, owner), places in methods.items():
        if len(places) > METHODS and f"{room} {owner}" not in LARGE_CLASSES:
            yield Breach(*places[0], "class-size", f"{owner} has {len(places)} methods, {METHODS} at most: split it")


def machine_paths(files: list[str]) -> Iterator[Breach]:
    """Check that no file contains a path from the machine it was written on."""
    for name in files:
        for number, line in enumerate(lines(name), 1):
            found = MACHINE_PATH.search(line)
            if found:
                yield Breach(name, number, "machine-path", f"{found[0]} is a place on one machine")


def no_skips(files: list[str]) -> Iterator[Breach]:
    """Check that no test is skipped or expected to fail."""
    for name in files:
        if name.startswith("tests/"):
            for number, line in enumerate(lines(name), 1):
                found = SKIP.search(line)
                if found:
                    yield Breach(name, number, "no-skip", f"{found[0]}: what a test needs and misses is a failure")


def document_paths(files: list[str]) -> Iterator[Breach]:
    """Check that paths in documents exist. They are relative to the checkout, or to src/ if they start with a room."""
    there = {"."} | set(files) | {parent.as_posix() for name in files for parent in Path(name).parents}
    for name in files:
        if not DOCUMENTS.fullmatch(name):
            continue
        for number, line in enumerate(lines(name), 1):
            named = []
            for path in NAMED_PATH.findall(line):
                top = path.split("/")[0]
                if top in ROOMS or top in there:  # other paths are parts of URLs, or the reader's own files
                    named.append(f"src/{path}" if top in ROOMS else path)
            links = (target for target in LINK.findall(line) if ":" not in target)
            named += [os.path.normpath(f"{Path(name).parent}/{target}") for target in links]
            for path in named:
                if path.rstrip("/") not in there:
                    yield Breach(name, number, "document-paths", f"{path} does not exist")
            for path, function in NAMED_FUNCTION.findall(line):
                if path in there and not re.search(rf"\b{function}[(\[]", "\n".join(lines(path))):
                    yield Breach(name, number, "document-paths", f"{path} has no {function}")


def main() -> int:
    """Print all breaches."""
    files = tree()
    sources = [name for name in files if name.endswith(CPP) and name.startswith(("include/", "src/", "bindings/"))]
    breaches: list[Breach] = []
    for of_sources in (
        third_parties,
        rooms,
        core_without_python,
        public_headers,
        quiet_core,
        short_files,
        small_classes,
    ):
        breaches += of_sources(sources)
    for of_files in (layers, one_seam, machine_paths, no_skips, document_paths):
        breaches += of_files(files)
    for breach in sorted(breaches):
        print(f"{breach.file}:{breach.line}: {breach.rule}: {breach.text}")
    return 1 if breaches else 0


if __name__ == "__main__":
    sys.exit(main())
