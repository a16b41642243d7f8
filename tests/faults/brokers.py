"""The brokers of the fault runs, and what can be done to each."""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
import sys
from abc import ABC, abstractmethod
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from support.postgresql_server import PostgresServer
from support.processes import until
from support.proxy import ProxyProcess
from support.rabbitmq_node import ELECT_LEADERS, RabbitNode
from support.redis_server import RedisServer

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager

    Fault = Callable[[random.Random, Callable[[float], object]], None]

__all__ = ["FaultyBroker", "FaultyHost", "FaultyPair", "FaultyPostgres", "FaultyRabbit", "FaultyRedis", "FaultySqlite"]

_TRANSACTION = """if True:
    import sqlite3, sys, time
    db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=20)
    db.execute("BEGIN IMMEDIATE" if sys.argv[2] == "write" else "BEGIN")
    db.execute("SELECT count(*) FROM queue").fetchall()
    time.sleep(float(sys.argv[3]))
    db.execute("ROLLBACK")
"""
_LOCK = """if True:
    import sqlite3, sys
    db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=20)
    db.execute("BEGIN IMMEDIATE")
    print(flush=True)
    sys.stdin.read()
"""
_BACKUP = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=20).execute('VACUUM INTO ?', sys.argv[2:])"
_STRAYS = """
SET search_path = leveret;
WITH state AS (SELECT msg FROM ready UNION ALL SELECT msg FROM delayed UNION ALL SELECT msg FROM leased)
SELECT count(*) FROM body FULL JOIN (SELECT msg, count(*) AS states FROM state GROUP BY msg) counted USING (msg)
WHERE id IS NULL OR states IS DISTINCT FROM 1
"""


class FaultyBroker(ABC):
    """A broker and the faults specific to it. A fault's `wait` sleeps, but returns early when the run ends."""

    heals_within: float
    """Seconds in which jobs must run again after a fault (I7)."""

    @property
    @abstractmethod
    def url(self) -> str:
        """The URL for workers and producers."""

    @property
    @abstractmethod
    def direct_url(self) -> str:
        """The URL for the final checks, which bypasses any proxy."""

    @abstractmethod
    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return a weight and a function for each fault's name. The function returns when the fault is over."""

    def single_faults(self) -> dict[str, Fault]:
        """Return the faults that each run has once, in its middle."""
        return {}

    @abstractmethod
    def down(self) -> AbstractContextManager[None]:
        """Let workers store nothing for the time of a `with` block."""

    def tell(self, command: str) -> None:  # noqa: B027 - a file has none
        """Give the proxies a command."""

    def integrity(self) -> str:
        """Return "ok", or what is wrong with the stored data."""
        return "ok"

    @abstractmethod
    def empty(self) -> None:
        """Lose all data, like a container without a volume."""

    def start(self) -> None:  # noqa: B027 - a file needs none of these
        """Start it."""

    def heal(self) -> None:  # noqa: B027
        """End every disturbance."""

    def stop(self) -> None:  # noqa: B027
        """End it."""


class FaultySqlite(FaultyBroker):
    """A SQLite file."""

    heals_within = 5.0

    def __init__(self, folder: Path) -> None:
        """Use a file in `folder`."""
        self._file = folder / "queue.db"

    @property
    def url(self) -> str:
        """The file's url."""
        return f"sqlite:///{self._file}"

    @property
    def direct_url(self) -> str:
        """The same as `url`."""
        return self.url

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the faults that another program or a person can cause in the file."""
        return {
            "sidecar lost": (0.5, self._lose_sidecar),
            "long reader": (1.0, self._read),
            "foreign writer": (1.0, self._write),
        }

    @contextmanager
    def down(self) -> Iterator[None]:
        """Let another program hold the lock for writing."""
        command = [sys.executable, "-c", _LOCK, self._file]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout.readline(), f"cannot lock {self._file}"
            yield

    def empty(self) -> None:
        """Remove the file and its sidecars."""
        for suffix in ("", "-wal", "-shm", "-bell"):
            Path(f"{self._file}{suffix}").unlink(missing_ok=True)

    def back_up(self) -> None:
        """Copy the file."""
        self._file.with_suffix(".backup").unlink(missing_ok=True)
        subprocess.run([sys.executable, "-c", _BACKUP, self._file, self._file.with_suffix(".backup")], check=True)

    def restore(self) -> None:
        """Put the copy in the file's place. No program may have the file open."""
        self.empty()
        shutil.copy(self._file.with_suffix(".backup"), self._file)

    def _lose_sidecar(self, _chance: random.Random, _wait: Callable[[float], object]) -> None:
        Path(f"{self._file}-bell").unlink(missing_ok=True)

    # In processes of their own: closing a second SQLite connection in a process that has one drops its locks.
    def _run(self, statement: str, seconds: float) -> None:
        subprocess.run(
            [sys.executable, "-c", _TRANSACTION, str(self._file), statement, str(seconds)],
            check=False,
            stderr=subprocess.DEVNULL,
        )

    def _read(self, chance: random.Random, _wait: Callable[[float], object]) -> None:
        self._run("read", chance.uniform(0.1, 2))

    def _write(self, chance: random.Random, _wait: Callable[[float], object]) -> None:
        self._run("write", chance.uniform(0.05, 0.5))

    def integrity(self) -> str:
        """Return the result of SQLite's integrity check: "ok" if the file is intact."""
        db = sqlite3.connect(self._file)
        try:
            found: str = db.execute("PRAGMA integrity_check").fetchone()[0]
            return found
        finally:
            db.close()


class FaultyServer(FaultyBroker):
    """A broker that programs reach through proxies."""

    def __init__(self) -> None:
        """Make it; `start` starts it."""
        self._proxies: list[ProxyProcess] = []

    def tell(self, command: str) -> None:
        """Give the proxies a command."""
        for proxy in self._proxies:
            proxy.tell(command)

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the faults of the network."""
        return {
            "connections reset": (3.0, lambda _chance, _wait: self.tell("reset")),
            "connections closed": (1.0, lambda _chance, _wait: self.tell("close")),
            "cut after some bytes": (3.0, lambda chance, _wait: self.tell(f"cut {chance.randrange(1, 20_000)}")),
            "network stalls": (2.0, self._stall),
            "network lost": (0.6, self._lose),
        }

    @contextmanager
    def down(self) -> Iterator[None]:
        """End all connections, and refuse new ones."""
        self.tell("refuse")
        self.tell("reset")
        try:
            yield
        finally:
            self.tell("accept")

    def _stall(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        self.tell("blackhole " + chance.choice(("up", "down", "both")))
        wait(chance.uniform(0.1, 2))
        self.tell("pass")

    def _lose(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        self.tell("blackhole both")
        self.tell("refuse")
        wait(chance.uniform(0.1, 1))
        self.tell("reset")
        self.tell("pass")
        self.tell("accept")

    def heal(self) -> None:
        """Let the proxies forward again."""
        for command in ("pass", "accept", "uncut"):
            self.tell(command)

    def stop(self) -> None:
        """End the proxies."""
        while self._proxies:
            self._proxies.pop().stop()


class FaultyHost(FaultyServer):
    """A virtual host behind a proxy. Others use its RabbitMQ node too, so it has only the faults of the network."""

    heals_within = 25.0

    def __init__(self, url: str) -> None:
        """Make it; `start` starts the proxy."""
        super().__init__()
        self._url = url
        self._port = int(urlsplit(url).port or 0)

    def start(self) -> None:
        """Start the proxy."""
        self._proxies.append(ProxyProcess(self._port))

    @property
    def url(self) -> str:
        """The URL through the proxy."""
        return self._url.replace(f":{self._port}/", f":{self._proxies[0].port}/")

    @property
    def direct_url(self) -> str:
        """The URL without the proxy."""
        return self._url

    def empty(self) -> None:
        """Refuse: the node is not its own."""
        raise NotImplementedError


class FaultyRabbit(FaultyServer):
    """A private RabbitMQ node behind a proxy."""

    heals_within = 25.0  # two heartbeats and 5 s

    def __init__(self) -> None:
        """Make it; `start` starts it."""
        super().__init__()
        self._node = RabbitNode()
        self._paused = False

    def start(self) -> None:
        """Start the node and the proxy."""
        self._node.start()
        self._proxies.append(ProxyProcess(self._node.port))

    @property
    def url(self) -> str:
        """The node's URL through the proxy."""
        return f"amqp://guest:guest@127.0.0.1:{self._proxies[0].port}/"

    @property
    def direct_url(self) -> str:
        """The node's URL without the proxy."""
        return self._node.url

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the network and server faults."""
        return {
            **super().faults(),
            "server stalls": (1.0, self._pause),
            "server killed": (0.25, self._kill),
            "server restarted": (0.25, self._restart),
            "memory alarm": (0.2, self._alarm),
        }

    def _pause(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        self._node.pause()
        self._paused = True
        wait(chance.uniform(0.1, 2))
        self.heal()

    def _kill(self, _chance: random.Random, _wait: Callable[[float], object]) -> None:
        self._node.save_new_queues()
        self._node.kill()
        self._node.start()
        self._node.ctl("eval", ELECT_LEADERS)  # for a queue that was just being created

    def _restart(self, _chance: random.Random, _wait: Callable[[float], object]) -> None:
        self._node.restart()

    def _alarm(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        self._node.ctl("set_vm_memory_high_watermark", "0.000001")
        try:
            wait(chance.uniform(0.1, 1))
        finally:
            self._node.ctl("set_vm_memory_high_watermark", "absolute", "1500MB")

    def empty(self) -> None:
        """Replace the node by a new one on the same port."""
        self._node.stop()
        self._node.start()

    def heal(self) -> None:
        """Resume the server and let the proxy forward again."""
        if self._paused:
            self._node.resume()
            self._paused = False
        super().heal()

    def stop(self) -> None:
        """End proxy and node."""
        super().stop()
        self._node.stop()


class FaultyPostgres(FaultyServer):
    """A private PostgreSQL server and its replica, each behind a proxy."""

    heals_within = 20.0  # the 15 s that a statement may stay without an answer, and 5 s

    def __init__(self, replica: str | None = "synchronous") -> None:
        """Make it; `start` starts it. The replica is "synchronous" or "asynchronous", or there is none."""
        super().__init__()
        self._replication = replica
        self._backup = ""
        self._ports: list[int] = []
        # The role's commits would be lost in a crash, unless Leveret asks for more.
        self._first = PostgresServer("wal_retrieve_retry_interval = 100ms", "synchronous_commit = off")
        self._primary = self._replica = self._first
        self._strays = 0

    def start(self) -> None:
        """Start the servers and the proxies."""
        self._first.start()
        if self._replication:
            self._replica = self._first.replica(synchronous=self._replication == "synchronous")
        self._ports = list(dict.fromkeys((self._first.port, self._replica.port)))
        self._proxies += map(ProxyProcess, self._ports)

    @property
    def url(self) -> str:
        """The URL with both proxies."""
        return f"postgresql://app@{','.join(f'127.0.0.1:{proxy.port}' for proxy in self._proxies)}/app"

    @property
    def direct_url(self) -> str:
        """The URL with both servers."""
        return f"postgresql://app@{','.join(f'127.0.0.1:{port}' for port in self._ports)}/app"

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the network and server faults."""
        return {
            **super().faults(),
            "answer cut": (3.0, self._cut_answer),
            "sessions ended": (1.0, lambda _chance, _wait: self._end_sessions()),
            "server stalls": (1.0, self._pause),
            "server killed": (1.0, lambda _chance, _wait: self._kill()),
            "server restarted": (0.5, lambda _chance, _wait: self._primary.restart()),
        }

    def single_faults(self) -> dict[str, Fault]:
        """Return a crash, which every run should have, and the failover."""
        return {
            "server killed": lambda _chance, _wait: self._kill(),
            "failover": lambda _chance, _wait: self.fail_over(),
        }

    def _cut_answer(self, chance: random.Random, _wait: Callable[[float], object]) -> None:
        self.tell(f"cut-at down {chance.randrange(200)} 1 {chance.choice(('v1_publish(', 'v1_full_round('))}")

    def _end_sessions(self) -> None:
        self._primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")

    def _pause(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        server = chance.choice((self._primary, self._replica))
        server.pause()
        try:
            wait(chance.uniform(0.1, 2))
        finally:
            server.resume()

    def _kill(self) -> None:
        self._primary.kill()
        self._primary.start()

    def stop_replication(self) -> None:
        """Let an asynchronous replica have all commits up to now, and no later ones."""
        reached = f"SELECT pg_last_wal_replay_lsn() >= '{self._primary.sql('SELECT pg_current_wal_insert_lsn()')}'"
        self._primary.sql("SELECT pg_switch_wal()")
        until(lambda: self._replica.sql(reached) == "t", "the replica has caught up")
        self._replica.sql("ALTER SYSTEM SET primary_conninfo = ''; SELECT pg_reload_conf()")

    def fail_over(self) -> None:
        """Kill the primary, and let the replica take its place."""
        self._primary.kill()
        self._replica.promote()
        self._primary = self._replica

    def back_up(self) -> None:
        """Dump the schema."""
        self._backup = self._primary.dump("leveret")

    def restore(self) -> None:
        """Replace the schema by the dump. Programs lose their connections, and are refused until it is done."""
        self.tell("refuse")
        self.tell("reset")
        self._end_sessions()
        self._primary.sql(f"SET synchronous_commit = on; DROP SCHEMA leveret CASCADE;\n{self._backup}", role="app")
        self.tell("accept")

    def empty(self) -> None:
        """Drop the schema."""
        self.integrity()
        self._primary.sql("DROP SCHEMA leveret CASCADE")

    def integrity(self) -> str:
        """Return "ok" if each message was in exactly one state, now and when the schema was dropped."""
        self._strays += int(self._primary.sql(_STRAYS))
        return f"{self._strays} messages have no body, or not exactly one state" if self._strays else "ok"

    def stop(self) -> None:
        """End the proxies and the servers."""
        super().stop()
        self._first.stop()


class FaultyRedis(FaultyServer):
    """A private Redis server behind a proxy, as RabbitMQ's store. It syncs each write, so a crash loses nothing."""

    heals_within = 15.0  # the 10 s that a command may stay without an answer, and 5 s

    def __init__(self) -> None:
        """Make it; `start` starts it."""
        super().__init__()
        self._server = RedisServer()

    def start(self) -> None:
        """Start the server and the proxy."""
        self._server.start()
        self._proxies.append(ProxyProcess(self._server.port))

    @property
    def url(self) -> str:
        """The server's URL through the proxy."""
        return f"redis://127.0.0.1:{self._proxies[0].port}"

    @property
    def direct_url(self) -> str:
        """The server's URL without the proxy."""
        return self._server.url

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the network and server faults."""
        return {**super().faults(), "server stalls": (1.0, self._pause), "server killed": (1.5, self._kill)}

    def _pause(self, chance: random.Random, wait: Callable[[float], object]) -> None:
        self._server.pause()
        try:
            wait(chance.uniform(0.1, 2))
        finally:
            self._server.resume()

    def _kill(self, _chance: random.Random, _wait: Callable[[float], object]) -> None:
        self._server.kill()
        self._server.start()

    def empty(self) -> None:
        """Delete all keys."""
        self._server.cli("FLUSHALL")

    def stop(self) -> None:
        """End proxy and server."""
        super().stop()
        self._server.stop()


class FaultyPair(FaultyBroker):
    """RabbitMQ and its store, with the faults of both."""

    def __init__(self, broker: FaultyServer, store: FaultyBroker) -> None:
        """Make it; `start` starts both."""
        self._broker = broker
        self._store = store
        self.heals_within = max(broker.heals_within, store.heals_within)

    @property
    def url(self) -> str:
        """The URL with the proxies of both."""
        return f"{self._broker.url}?results={self._store.url}"

    @property
    def direct_url(self) -> str:
        """The URL without proxies."""
        return f"{self._broker.direct_url}?results={self._store.direct_url}"

    def faults(self) -> dict[str, tuple[float, Fault]]:
        """Return the faults of both."""
        return self._broker.faults() | {f"store: {name}": fault for name, fault in self._store.faults().items()}

    def single_faults(self) -> dict[str, Fault]:
        """Return a crash of RabbitMQ, and the store's own."""
        of_store = {f"store: {name}": fault for name, fault in self._store.single_faults().items()}
        return {"server killed": self._broker.faults()["server killed"][1], **of_store}

    def down(self) -> AbstractContextManager[None]:
        """Take the store down, and leave RabbitMQ alone."""
        return self._store.down()

    def tell(self, command: str) -> None:
        """Give the proxies of both a command."""
        self._broker.tell(command)
        self._store.tell(command)

    def integrity(self) -> str:
        """Return that of the store."""
        return self._store.integrity()

    def empty(self) -> None:
        """Empty both."""
        self._broker.empty()
        self._store.empty()

    def start(self) -> None:
        """Start both."""
        self._broker.start()
        self._store.start()

    def heal(self) -> None:
        """Heal both."""
        self._broker.heal()
        self._store.heal()

    def stop(self) -> None:
        """End both."""
        self._broker.stop()
        self._store.stop()
