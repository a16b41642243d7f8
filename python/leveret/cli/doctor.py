"""`leveret doctor`."""

from __future__ import annotations

import os
import platform
import socket
import ssl
import struct
import subprocess
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from leveret import _core
from leveret._admin.brokers import file_of, kind_of
from leveret._admin.postgresql import Database, database_of
from leveret._base.more_checks import more_checks
from leveret.cli import (
    _common,
    _gates_check,
    _policies,
    _postgresql_schema,
    _postgresql_server,
    _schedules_check,
    _service,
    _store_owner,
    _streams,
    _unread_check,
    retention,
)
from leveret.cli.build import compiler
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from leveret._core import Client
    from leveret._structs import Server

OK = "ok"
WARNING = "warning"
FAILED = "failed"

_TIMEOUT = 3.0
_LARGEST_FRAME = 1 << 20
_MOST_BYTES = 32 << 20
"""The largest SQLite file that is read completely by default. That takes about a second."""
_FEW_LEFT = 10
"""Queues or connections: each program that sends jobs needs a queue for its results and two connections."""
_RAM_ONLY = {"tmpfs", "ramfs"}
_NETWORK = {
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "smbfs",
    "9p",
    "fuse.sshfs",
    "ceph",
    "glusterfs",
    "fuse.glusterfs",
    "afs",
    "lustre",
}


class Checks:
    """The checks and their findings."""

    def __init__(self) -> None:
        self.found: list[dict[str, str]] = []

    def add(self, check: str, status: str, detail: str) -> None:
        """Note a finding."""
        self.found.append({"check": check, "status": status, "detail": detail})

    def run(self, check: str, look: Callable[[], tuple[str, str]]) -> bool:
        """Look, and note what was found; an error is a failed check. True unless it failed."""
        try:
            status, detail = look()
        except (Error, OSError, ValueError, click.ClickException) as error:
            status, detail = FAILED, str(error)
        self.add(check, status, detail)
        return status != FAILED


@click.command("doctor", epilog="Example: leveret doctor --url amqp://localhost")
@_common.url_option
@_common.names_option(
    "--queue",
    "queues",
    type=_common.Names(),
    envvar="LEVERET_QUEUE",
    help="The queue to check; can be repeated. Default for permissions and policies: default and native.",
)
@click.option(
    "--management", metavar="URL", help="RabbitMQ's management plugin. Default: port 15672 of the URL's host."
)
@click.option(
    "--full",
    is_flag=True,
    help=f"Search a SQLite file for damage even if it is larger than {_MOST_BYTES >> 20} MiB.",
)
@_common.as_json
def command(url: str | None, queues: tuple[str, ...], management: str | None, full: bool, as_json: bool) -> int:
    """Check the URL, the file system, the broker, permissions, policies, limits, and that workers read all queues.

    On PostgreSQL it also checks the schema, vacuum, old snapshots, connections, TLS, replicas and publications.
    Each problem is shown with the command that helps. The exit code is 1 if a check fails, and 0 with warnings.
    """
    checks = examine(url, queues, management, full=full)
    bad = [entry for entry in checks.found if entry["status"] == FAILED]
    if as_json:
        _common.emit({"ok": not bad, "checks": checks.found})
    else:
        _common.print_table(
            ["", "check", "found"],
            [[each["status"], each["check"], line] for each in checks.found for line in each["detail"].split("\n")],
        )
    return 1 if bad else 0


def examine(
    url: str | None, queues: Sequence[str] = (), management: str | None = None, *, full: bool = False
) -> Checks:
    """Look at everything."""
    from leveret import __version__

    checks = Checks()
    checks.add("leveret", OK, f"{__version__}, plugin ABI {_core.abi_version}")
    checks.add("python", OK, f"{platform.python_version()}, {platform.platform()}")
    libraries = ", ".join(f"{name} {version}" for name, version in sorted(_core.libraries().items()))
    checks.add("libraries", OK, libraries)
    checks.run("plugin", demo_status)
    checks.run("compiler", compiler_status)
    checks.run("service", service_status)
    for name, look in more_checks.items():
        checks.run(name, look)
    try:
        chosen = _common.broker_url(url)
    except ValueError as error:
        checks.add("url", FAILED, str(error))
        return checks
    checks.add("url", OK, _core.display_url(chosen))
    database, path = database_of(chosen), file_of(chosen)
    if kind_of(chosen) == "rabbitmq":
        # Opening the store would create its schema.
        broker = _core.split_results(chosen)[0] if database else chosen
        examine_rabbitmq(checks, broker, list(queues) or ["default", "native"], management)
        if all(entry["status"] != FAILED for entry in checks.found):
            checks.run("queues", lambda: _unread_check.status(_core.split_results(chosen)[0], queues))
        store = _core.split_results(chosen)[1]
        file = file_of(store) if store.startswith("sqlite:") else None
        has_store = examine_postgresql(checks, database, "results: ") if database else file and file.exists()
        if file and has_store:
            checks.run("disk space", lambda: disk_status(file))
        if has_store and all(entry["status"] != FAILED for entry in checks.found):
            checks.run("store", lambda: _store_owner.status(chosen))
            checks.run("retention", lambda: retention.status(chosen))
            checks.run("waiting jobs", lambda: _gates_check.status(chosen))
        return checks
    can_open = examine_postgresql(checks, database) if database else path and examine_sqlite(checks, path, full=full)
    with ExitStack() as stack:
        if can_open and checks.run("broker", lambda: health_status(stack.enter_context(_common.connected(chosen)))):
            checks.run("queues", lambda: _unread_check.status(chosen, queues))
            checks.run("schedules", lambda: _schedules_check.status(chosen))
            checks.run("retention", lambda: retention.status(chosen))
            checks.run("waiting jobs", lambda: _gates_check.status(chosen))
    return checks


def examine_sqlite(checks: Checks, path: Path, *, full: bool) -> bool:
    """Check a SQLite file. Return whether it exists and can be opened."""
    if not checks.run("file system", lambda: file_system_status(path)):
        return False
    if not path.exists():
        checks.add("broker", OK, f"{path} does not exist yet: the first job creates it")
        return False
    if checks.run("content", lambda: content_status(path, full=full)):
        checks.run("disk space", lambda: disk_status(path))
    return True


def examine_postgresql(checks: Checks, db: Database, prefix: str = "") -> bool:
    """Check a PostgreSQL server. Return whether the schema exists and this role can use it."""
    if not checks.run(f"{prefix}libpq", _postgresql_server.library_status):
        return False
    if not checks.run(f"{prefix}server", lambda: (OK, db.version())):
        return False
    schema = _postgresql_schema.Schema(db)
    usable = (
        checks.run(f"{prefix}schema", schema.status)
        and schema.exists
        and checks.run(f"{prefix}rights", schema.rights_status)
        and checks.run(f"{prefix}copies", schema.damage_status)
        and checks.run(f"{prefix}indexes", schema.index_status)
    )
    for name, look in _postgresql_server.CHECKS.items():
        checks.run(prefix + name, partial(look, db))
    db.close()
    return usable


def examine_rabbitmq(checks: Checks, url: str, queues: Sequence[str], management: str | None) -> None:
    """Check a RabbitMQ server and its store for results."""
    checks.run("broker version", lambda: servers_status(url))
    results = _core.split_results(url)[1]
    if path := file_of(results) if results.startswith("sqlite:") else None:
        checks.run("file system", lambda: file_system_status(path))
    if not checks.run("broker", lambda: broker_status(url)):
        return
    if results.startswith("redis"):
        checks.run("results", lambda: redis_status(results))
    allowed = checks.run("permissions", lambda: permission_status(url, queues))
    if allowed and checks.run("streams", lambda: _streams.status(url)):
        checks.run("schedules", lambda: _schedules_check.status(url))
    # A plugin at the default address may be behind a firewall that does not answer.
    plugin = _policies.Management(url, management) if management else _policies.Management(url, None, timeout=1.0)
    if absent := plugin.here():
        vhost = _policies.vhost_of(url)
        checks.add(
            "policies",
            OK,
            f"not checked: {absent}; rabbitmqctl list_policies -p {vhost} shows them, and leveret setup prints the "
            "commands that create Leveret's",
        )
        return
    checks.run("policies", lambda: policy_status(url, queues, plugin))
    checks.run("limits", lambda: limit_status(url, plugin))
    checks.run("replicas", lambda: _streams.replica_status(url, plugin))


def demo_status() -> tuple[str, str]:
    """Tell whether the packaged plugin loads: proof that plugins do."""
    from leveret.cli.demo import demo_plugin

    tasks = _core.load_plugins([str(demo_plugin())])
    return OK, f"demo.so loads, with the tasks {', '.join(sorted(task['name'] for task in tasks))}"


def compiler_status() -> tuple[str, str]:
    """Tell which compiler `leveret build` would use. Workers do not need one, so a missing compiler is a warning."""
    try:
        words = compiler()
    except ValueError as error:
        return WARNING, f"{error}; leveret build needs it"
    answer = subprocess.run([*words, "--version"], check=False, capture_output=True, text=True)  # noqa: S603 - the user's own
    if answer.returncode != 0:
        return WARNING, f"{words[0]} --version failed; leveret build needs a C++ compiler"
    return OK, (answer.stdout.splitlines() or [words[0]])[0]


def service_status() -> tuple[str, str]:
    """Tell the limits of the container or service that this runs in."""
    limits, wrong = _service.findings()
    return (WARNING, "; ".join(wrong)) if wrong else (OK, ", ".join(limits))


def mount_of(path: Path) -> tuple[str, str]:
    """Return mount point and file system type of a folder."""
    best = ("/", "unknown")
    with suppress(OSError), open("/proc/self/mounts", encoding="utf-8", errors="surrogateescape") as mounts:  # noqa: PTH123 - a name, no path of ours
        for line in mounts:
            _, point, kind, *_ = line.split(" ")
            point = point.encode("latin-1", "backslashreplace").decode("unicode_escape", "replace")
            inside = path == type(path)(point) or type(path)(point) in path.parents
            if inside and len(point) >= len(best[0]):
                best = (point, kind)
    return best


def owned_by_others(path: Path) -> list[str]:
    """Return the files that belong to a SQLite file and have another owner, as after a command that root ran."""
    if not path.exists():
        return []
    beside = [path.with_name(path.name + ending) for ending in ("-wal", "-shm", "-bell", "-bell-offers")]
    return [str(file) for file in beside if file.exists() and file.stat().st_uid != path.stat().st_uid]


def why_not_writable(path: Path) -> str:
    """Return why this user cannot use a SQLite file, with the command that helps, or an empty text."""
    folder, user = path.parent, os.geteuid()
    if not folder.is_dir():
        return f"there is no directory {folder}: mkdir -p {folder}"
    if not os.access(folder, os.W_OK | os.X_OK):
        return f"this user cannot write to the directory {folder}: chown {user} {folder}, as root"
    if path.exists() and not os.access(path, os.R_OK | os.W_OK):
        return f"this user cannot read and write {path}: chown {user} {path}*, as root"
    return ""


def file_system_status(path: Path) -> tuple[str, str]:
    """Tell whether a SQLite file can live there."""
    folder = path.parent
    if why := why_not_writable(path):
        return FAILED, why
    if strange := owned_by_others(path):
        return WARNING, (
            f"{', '.join(strange)} belong to another user than {path}, whose programs cannot open it: "
            f"chown --reference={path} {' '.join(strange)}, as root"
        )
    point, kind = mount_of(folder.resolve())
    text = f"{kind} at {point}"
    with suppress(OSError):  # a sandbox may refuse it
        free = os.statvfs(folder)
        text += f", {free.f_bavail * free.f_frsize / 1e9:.1f} GB free"
    if kind in _NETWORK:
        return FAILED, f"{text}: SQLite needs a local disk, since locks are not safe on a network file system"
    if kind in _RAM_ONLY:
        return WARNING, f"{text}: a restart of the machine deletes all jobs; use a disk"
    return OK, text


def disk_status(path: Path) -> tuple[str, str]:
    """Tell whether the disk of a SQLite file has room for more jobs."""
    is_full, is_nearly_full, unused = _core.sqlite_room(str(path))
    compact = f"{unused / 1e6:.1f} MB of the file are unused, which leveret compact {path} returns to the disk"
    remedy = "free some space, or remove jobs with leveret purge, leveret purge --dead or leveret jobs erase"
    if is_full:
        return FAILED, f"the disk of {path} is full, so sends are refused: {remedy}"
    if is_nearly_full:
        return WARNING, f"the disk of {path} is nearly full: {remedy}; {compact}"
    return OK, compact if unused > _MOST_BYTES else "enough"


def content_status(path: Path, *, full: bool) -> tuple[str, str]:
    """Search a SQLite file for damage. This reads the whole file, while other programs may use it."""
    size = path.stat().st_size
    if size > _MOST_BYTES and not full:
        return OK, f"{size / 1e6:.1f} MB, not searched for damage: leveret doctor --full does that"
    found = _core.examine_sqlite(str(path))
    remedy = f"; stop all programs that use it, then run leveret recover {path}, or return to a backup"
    if found["damage"]:
        return FAILED, f"{path} is damaged: " + "; ".join(found["damage"]) + remedy
    if found["notes"]:
        return WARNING, f"{path}: " + "; ".join(found["notes"])
    return OK, f"{found['bytes'] / 1e6:.1f} MB, no damage found"


def broker_status(url: str) -> tuple[str, str]:
    """Open the broker."""
    with _common.connected(url) as broker:
        return health_status(broker)


def health_status(broker: Client) -> tuple[str, str]:
    """Tell whether an open broker is connected."""
    state, detail = broker.health()
    return (OK if state == "connected" else FAILED), f"{broker.where()} is {state}" + (f": {detail}" if detail else "")


def permission_status(url: str, queues: Sequence[str]) -> tuple[str, str]:
    """Try what producers and workers do with queues, on test queues with the same names plus a suffix."""
    broker = _common.client(url)
    try:
        for queue in queues:
            broker.check_access(queue)
    finally:
        broker.close(1.0)
    return OK, f"the user may create, write and read queues like {', '.join(queues)}"


def redis_status(url: str) -> tuple[str, str]:
    """Tell whether Redis lets its user keep results and idempotency keys, and keeps them itself."""
    from leveret.cli import _redis

    if refused := _redis.missing_rights(url):
        user = _core.redis_user(url) or "default"
        return FAILED, f"{'; '.join(refused)}; allow this: redis-cli ACL SETUSER {user} {_redis.RIGHTS}"
    policy = _redis.evicts(url)
    if policy is None:
        return OK, "the user may store results; redis-cli CONFIG GET maxmemory-policy must return noeviction"
    if policy:
        return WARNING, (
            f"the server deletes keys when its memory is full (maxmemory-policy {policy}): results vanish early, and "
            "jobs with an idempotency key may run twice; redis-cli CONFIG SET maxmemory-policy noeviction"
        )
    return OK, "the user may store results, and the server does not delete them early"


def policy_status(url: str, queues: Sequence[str], plugin: _policies.Management) -> tuple[str, str]:
    """Compare the policies with those that `leveret setup` makes, and look for those that lose jobs."""
    found = plugin.found()
    version = _policies.version_of(rabbitmq_version(url))
    # How long a job may run is the operator's choice.
    wanted = _policies.fitted(_policies.policies(queues, version, None), found)
    states = {policy.name: _policies.compare(policy, found) for policy in wanted}
    wrong = [
        f"{name}: {state}" for name, state in states.items() if state not in {"as it should be", _policies.NEEDLESS}
    ]
    wrong += _policies.harms(wanted, found)
    if wrong:
        command = " ".join(["leveret setup", *(f"--queue {queue}" for queue in queues)])
        wrong = [f"{', '.join(wrong)}; {command} creates policies that apply"]
    vhost = _policies.vhost_of(url)
    wrong += [
        f"operator policy {text}; change it: rabbitmqctl set_operator_policy -p {vhost}"
        for text in _policies.harms(wanted, plugin.found("operator-policies"))
    ]
    longest = _policies.longest_job(queues, found, version, plugin.arguments)
    if wrong:
        return WARNING, "; ".join([*wrong, longest])
    return OK, "; ".join([*(_policies.advice(wanted, found) or [f"{', '.join(states)}: they apply"]), longest])


def limit_status(url: str, plugin: _policies.Management) -> tuple[str, str]:
    """Tell how much is left of what the vhost allows."""
    used = {name: (plugin.count(name.removeprefix("max-")), most) for name, most in plugin.limits().items()}
    if not used:
        return OK, "the virtual host has none"
    text = ", ".join(f"{count} of {most} {name.removeprefix('max-')}" for name, (count, most) in used.items())
    few = [name for name, (count, most) in used.items() if most - count < _FEW_LEFT]
    if not few:
        return OK, text
    raised = " ".join(f'"{name}": N' for name in few)
    return (
        WARNING,
        f"{text}: raise the limit by rabbitmqctl set_vhost_limits -p {_policies.vhost_of(url)} '{{{raised}}}'",
    )


def rabbitmq_version(url: str) -> str:
    """Return what the URL's servers say of themselves, and then which are absent. Raises OSError if all are."""
    return servers_status(url)[1]


def servers_status(url: str) -> tuple[str, str]:
    """Ask each server for its version. A cluster works without some of them, which the other checks show."""
    servers = _policies.servers_of(url)
    found: list[str] = []
    absent: list[str] = []
    for each in servers:
        try:
            found.append(server_version(each) + (f" at {each.host}:{each.port}" if len(servers) > 1 else ""))
        except OSError as error:
            absent.append(str(error))
    if not found:
        raise OSError("; ".join(absent))
    remedies = "".join(f"; {why}: start that server, or remove it from the URL" for why in absent)
    return (WARNING if absent else OK), ", ".join(found) + remedies


def server_version(server: Server) -> str:
    """Return what the server says of itself: the first frame of AMQP 0-9-1, before any login."""
    host, port = server.host, server.port
    try:
        with socket.create_connection((host, port), timeout=_TIMEOUT) as plain:
            connection = plain
            if server.tls:
                # This reads only the server's greeting. Its certificate is checked by the connections that send jobs.
                context = ssl.create_default_context()
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
                context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
                context.set_ciphers("ALL:@SECLEVEL=0")
                if server.certfile:
                    context.load_cert_chain(server.certfile, server.keyfile or None, password="")
                connection = context.wrap_socket(plain, server_hostname=host)
            connection.sendall(b"AMQP\x00\x00\x09\x01")
            stream = connection.makefile("rb")
            head = stream.read(7)
            if len(head) < 7 or head[0] != 1:  # noqa: PLR2004 - a method frame
                return f"{host}:{port} does not speak AMQP 0-9-1"
            (size,) = struct.unpack(">I", head[3:7])
            properties = start_properties(stream.read(min(size, _LARGEST_FRAME)))
    except OSError as error:
        raise OSError(f"cannot reach {host}:{port}: {error.strerror or error}") from None
    return f"{properties.get('product', 'an AMQP server')} {properties.get('version', 'of unknown version')}"


def start_properties(payload: bytes) -> dict[str, Any]:
    """Return the strings among the server's properties in connection.start.

    The payload is class and method (2 bytes each), version (2 bytes), then a field table: its length, and for each
    field a short string and a value; all are strings, booleans or nested tables, which are skipped by their length.
    """
    (length,) = struct.unpack(">I", payload[6:10])
    table = payload[10 : 10 + length]
    found: dict[str, Any] = {}
    at = 0
    while at < len(table):
        size = table[at]
        name = table[at + 1 : at + 1 + size].decode("utf-8", "replace")
        at += 1 + size
        kind = table[at : at + 1]
        if kind in {b"S", b"F"}:
            (size,) = struct.unpack(">I", table[at + 1 : at + 5])
            if kind == b"S":
                found[name] = table[at + 5 : at + 5 + size].decode("utf-8", "replace")
            at += 5 + size
        elif kind == b"t":
            at += 2
        else:
            break
    return found
