"""What `leveret doctor` checks of a PostgreSQL server. A role without any rights can run every query here."""

from __future__ import annotations

import ctypes
import os
import re
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._admin.postgresql import Database, literal
from leveret._base.durations import duration

if TYPE_CHECKING:
    from collections.abc import Callable


_MANY_DEAD_ROWS = 50_000
_OLD_SECONDS = 60.0
_OLD_TRANSACTIONS = 50_000
"""When a snapshot counts as old if the server does not tell its age in seconds."""
_NAMED = 3
"""Holders of old snapshots that are named."""
_NEARLY_ALL = 0.8
_FAR_SECONDS = 1.0

_TABLES = """
SELECT format('%I.%I', nspname, relname) AS name, pg_stat_get_dead_tuples(c.oid) AS dead,
  pg_stat_get_live_tuples(c.oid) AS live,
  (SELECT option_value::boolean FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_enabled')
    AS cleaned
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relkind = 'r' ORDER BY relname"""

# A snapshot keeps dead rows in its own database; a transaction that has written, a replica and a slot keep them in all.
# An open transaction makes the snapshots of all later ones as old as itself, so those that have written come first.
_HOLDERS = """
SELECT * FROM (
  SELECT 'session' AS kind, pid::text AS name, usename::text AS role, backend_xid IS NOT NULL AS has_written,
    date_part('epoch', now() - xact_start) AS seconds,
    greatest(age(backend_xid), CASE WHEN coalesce(datname = current_database(), true) THEN age(backend_xmin) END)
      AS transactions, false AS is_unused
  FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
  UNION ALL
  SELECT 'slot', slot_name, '', true, NULL, age(xmin), NOT active FROM pg_replication_slots
  UNION ALL
  SELECT 'prepared', gid, owner, true, date_part('epoch', now() - prepared), age(transaction), false
  FROM pg_prepared_xacts
) holder WHERE transactions IS NOT NULL ORDER BY transactions DESC, has_written DESC, seconds DESC NULLS LAST"""

_CONNECTIONS = """
SELECT 'the server' AS name, 'raise max_connections' AS remedy,
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int AS most,
  (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL) AS used
UNION ALL
SELECT 'the role', format('ALTER ROLE %I CONNECTION LIMIT n', rolname), rolconnlimit,
  (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid)
FROM pg_roles r WHERE rolname = session_user AND rolconnlimit >= 0
UNION ALL
SELECT 'the database', format('ALTER DATABASE %I CONNECTION LIMIT n', datname), datconnlimit,
  (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid)
FROM pg_database d WHERE datname = current_database() AND datconnlimit >= 0"""

_REPLICAS = """
SELECT current_setting('synchronous_standby_names') AS awaited, count(*) AS connected,
  count(*) FILTER (WHERE NOT EXISTS (
    SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical')) AS physical
FROM pg_stat_replication r"""


def library_status() -> tuple[str, str]:
    """Tell which libpq is used."""
    path = _core.libpq_path()
    major, minor = divmod(ctypes.CDLL(path).PQlibVersion(), 10_000)
    return "ok", f"{major}.{minor}, {path}"


def _switched_off(db: Database, *settings: str) -> list[str]:
    return [name for name in settings if db.row("SELECT current_setting($1) AS value", name)["value"] == "off"]


def _switch_on(setting: str) -> str:
    return f"ALTER SYSTEM SET {setting} = on; SELECT pg_reload_conf()"


def _vacuum(db: Database) -> tuple[str, str]:
    """Tell whether the rows of finished jobs are removed."""
    tables = db.rows(_TABLES, db.schema)
    wrong = [
        f"{name} is off, so autovacuum does not run and Leveret's tables grow without end: {_switch_on(name)}"
        for name in _switched_off(db, "autovacuum", "track_counts")
    ]
    wrong += [
        f"autovacuum is off for {table['name']}: ALTER TABLE {table['name']} RESET (autovacuum_enabled)"
        for table in tables
        if table["cleaned"] is False
    ]
    if full := [table for table in tables if table["dead"] > max(_MANY_DEAD_ROWS, table["live"])]:
        wrong.append(
            f"{sum(table['dead'] for table in full):,} dead rows wait for a vacuum; if they stay for minutes, end old "
            f"snapshots, and run VACUUM {', '.join(table['name'] for table in full)}"
        )
    dead = sum(table["dead"] for table in tables)
    return ("warning", "; ".join(wrong)) if wrong else ("ok", f"autovacuum is on; {dead:,} dead rows")


def _snapshots(db: Database) -> tuple[str, str]:
    """Tell what keeps vacuum from removing dead rows."""
    holders = db.rows(_HOLDERS)
    old = [_holder(each) for each in holders if _is_old(each)]
    if not old:
        return "ok", f"none is old; the oldest: {_holder(holders[0])[0]}" if holders else "none is old"
    named = "; ".join(f"{who}: {remedy}" for who, remedy in old[:_NAMED])
    more = f"; and {len(old) - _NAMED:,} more" if len(old) > _NAMED else ""
    return "warning", f"vacuum cannot remove dead rows, so Leveret's tables grow, because of {named}{more}"


def _is_old(holder: dict[str, Any]) -> bool:
    if holder["seconds"] is not None:
        return bool(holder["seconds"] >= _OLD_SECONDS)
    return bool(holder["is_unused"] or holder["transactions"] >= _OLD_TRANSACTIONS)


def _holder(holder: dict[str, Any]) -> tuple[str, str]:
    """Return who holds a snapshot and for how long, and what ends that."""
    name = holder["name"]
    age = f"{holder['transactions']:,} transactions old"
    if holder["seconds"] is not None:
        age = f"{duration(max(0.0, holder['seconds']))} and {age}"
    if holder["kind"] == "slot":
        return (
            f"the {'unused ' * holder['is_unused']}replication slot {name} ({age})",
            f"end its replica's long queries, or if that replica is gone: SELECT pg_drop_replication_slot('{name}')",
        )
    if holder["kind"] == "prepared":
        return f"the prepared transaction {literal(name)} ({age})", f"COMMIT or ROLLBACK PREPARED {literal(name)}"
    return (
        f"the session with pid {name} of the role {holder['role']} ({age})",
        f"end its transaction, or SELECT pg_terminate_backend({name})",
    )


def _connections(db: Database) -> tuple[str, str]:
    """Tell how many connections are left."""
    limits = db.rows(_CONNECTIONS)
    text = ", ".join(f"{limit['name']} has {limit['used']:,} of {limit['most']:,}" for limit in limits)
    if near := [limit["remedy"] for limit in limits if limit["used"] >= _NEARLY_ALL * limit["most"]]:
        return "warning", f"{text}, and each process needs its own: {' and '.join(near)}, or use PgBouncer"
    return "ok", text


def _fsync(db: Database) -> tuple[str, str]:
    """Tell whether commits survive a power loss."""
    wrong = [
        f"{name} is off, so a power loss can lose jobs and damage the database: {_switch_on(name)}"
        for name in _switched_off(db, "fsync", "full_page_writes")
    ]
    return ("warning", "; ".join(wrong)) if wrong else ("ok", "commits survive a power loss")


def _pooler(db: Database) -> tuple[str, str]:
    """Tell whether there is a pooler, and what that costs."""
    if not db.has_pooler():
        return "ok", "none: the URL leads to the server itself"
    return "ok", (
        "the URL leads to a pooler, so workers poll for jobs, and the jobs of a dead worker wait for 30 s; to avoid "
        "that, give workers the URL of the server itself"
    )


def _tls(db: Database) -> tuple[str, str]:
    """Tell whether others on the network can read jobs, or pose as the server."""
    modes = [os.environ.get("PGSSLMODE", ""), *re.findall(r"[?&]ssl(?:mode)?=([\w-]+)", db.shown)]
    if modes[-1] == "verify-full":
        return "ok", "required, and the server's certificate is checked"
    remedy = "add sslmode=verify-full&sslrootcert=FILE to the URL"
    if db.has_pooler():  # the server knows only its connection to the pooler
        return "ok", f"not checked behind a pooler; if that is on another machine, {remedy}"
    found = db.row("SELECT version, host(inet_client_addr()) AS client FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
    if found["version"]:
        return "ok", f"{found['version']}; to check the server's identity as well, {remedy}"
    if found["client"] is None or _is_loopback(found["client"]):
        return "ok", "none, and the server is on this machine"
    return "warning", f"none, so others on the network can read jobs: set ssl = on at the server, and {remedy}"


def _is_loopback(address: str) -> bool:
    return ip_address(address.removeprefix("::ffff:")).is_loopback


def _clock(db: Database) -> tuple[str, str]:
    """Compare the clocks. The time that the question takes does not count as a difference."""
    before = time.time()
    server = db.row("SELECT date_part('epoch', clock_timestamp())::numeric AS now")["now"]
    ahead, behind = server - time.time(), before - server
    if max(ahead, behind) < _FAR_SECONDS:
        return "ok", f"the server's and this machine's differ by less than {_FAR_SECONDS:g} s"
    return "warning", (
        f"the server's is {max(ahead, behind):,.1f} s {'ahead of' if ahead > 0 else 'behind'} this machine's, so "
        "delays, expiry and schedules can be that far off: synchronize both, for example with timedatectl set-ntp true"
    )


def _replicas(db: Database) -> tuple[str, str]:
    """Tell whether a failover can lose jobs."""
    found = db.row(_REPLICAS)
    if found["awaited"] and not found["connected"]:
        return "failed", (
            f"commits wait for a synchronous replica ({found['awaited']}), and none is connected: start it, or "
            "ALTER SYSTEM SET synchronous_standby_names = ''; SELECT pg_reload_conf()"
        )
    if found["awaited"]:
        return "ok", f"{found['connected']} connected, and commits wait for these: {found['awaited']}"
    if found["physical"]:
        return "warning", (
            f"{found['physical']} asynchronous, so a failover can lose the newest jobs and run finished ones again: "
            "ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()"
        )
    return "ok", "none is connected"


def _publications(db: Database) -> tuple[str, str]:
    """Tell whether logical replication includes Leveret's tables."""
    found = db.publication_warnings()
    return ("warning", "\n".join(found)) if found else ("ok", "none includes Leveret's tables")


CHECKS: dict[str, Callable[[Database], tuple[str, str]]] = {
    "vacuum": _vacuum,
    "snapshots": _snapshots,
    "connections": _connections,
    "fsync": _fsync,
    "pooler": _pooler,
    "TLS": _tls,
    "clock": _clock,
    "replicas": _replicas,
    "publications": _publications,
}
"""Each returns a status and what it found."""
