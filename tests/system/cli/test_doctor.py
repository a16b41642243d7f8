"""`leveret doctor` and what the guide asks operators for: policies, limits, rights, and the command that helps."""

from __future__ import annotations

import json
import re
import shlex
from typing import TYPE_CHECKING, NamedTuple

import leveret as library
import pytest
from support.effects import Effects
from support.paths import ROOT
from support.processes import PATIENCE, Broker, leveret
from support.rabbitmq_node import RabbitNode, free_port
from support.redis_server import RedisServer

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


pytestmark = pytest.mark.long("has a broker of its own set up, limited, stopped or killed")

GUIDE = ROOT / "docs/production/redis.md"
PASSWORD = "canary-8"  # noqa: S105 - of a user of a private server


class Managed(NamedTuple):
    """A node with its management plugin."""

    node: RabbitNode
    words: tuple[str, str]
    """What names the plugin's address."""


@pytest.fixture(scope="module")
def managed() -> Iterator[Managed]:
    """One for the module; each test has a virtual host."""
    port = free_port()
    config = f"management.tcp.port = {port}\nmanagement.tcp.ip = 127.0.0.1"
    with RabbitNode(config, ("rabbitmq_management",)) as node:
        yield Managed(node, ("--management", f"http://127.0.0.1:{port}"))


def checked(url: str, *words: str, expect: int = 0) -> dict[str, tuple[str, str]]:
    """Return what `leveret doctor` finds: status and text of each check."""
    answer = json.loads(leveret("doctor", "--url", url, *words, "--json", expect=expect).stdout)
    return {check["check"]: (check["status"], check["detail"]) for check in answer["checks"]}


@pytest.mark.nightly("starts rabbitmqctl again and again")
def test_setup_makes_policies_that_apply_where_the_server_has_one_for_all_queues(managed: Managed) -> None:
    node, words = managed
    url = node.add_vhost("hosted")
    everything = ["set_policy", "-p", "hosted", "--priority", "20", "--apply-to", "queues", "all", ".*"]
    node.ctl(*everything, '{"max-length": 1000, "delivery-limit": 5, "message-ttl": 60000, "expires": 3600000}')
    status, text = checked(url, "--queue", "mail", *words)["policies"]
    assert status == "warning"
    for harm in ("delivery-limit 5", "max-length 1000", "message-ttl 60000", "expires 3600000"):
        assert f"all: {harm}" in text
    assert "leveret setup --queue mail creates policies that apply" in text
    leveret("setup", url, "--queue", "mail", "--yes", *words)
    lines = node.ctl("list_queues", "-s", "-p", "hosted", "name", "policy").splitlines()
    queues = {name: policy for name, _, policy in (line.partition("\t") for line in lines)}
    for brief in ("leveret.creating", "leveret.unsaved"):
        assert queues.pop(brief, "") in {"leveret", ""}  # it may expire before or during the listing
    expected = dict.fromkeys(("mail", "mail.suspects"), "leveret.mail")
    assert queues == expected | {"mail.dead": "leveret.mail.dead", "leveret.facts": "leveret"}
    assert checked(url, "--queue", "mail", *words)["policies"][0] == "ok"
    node.ctl(
        "set_policy", "-p", "hosted", "--priority", "100", "--apply-to", "queues", "later", ".*", '{"expires": 3600000}'
    )
    status, text = checked(url, "--queue", "mail", *words)["policies"]
    assert status == "warning"
    assert "it does not apply, because the policy later has the priority 100, and this one 21" in text


def test_setup_displaces_no_policy_of_the_site(managed: Managed) -> None:
    node, words = managed
    url = node.add_vhost("limited")
    node.ctl("set_policy", "-p", "limited", "--apply-to", "queues", "short", "^mail$", '{"max-length": 1000}')
    said = leveret("setup", url, "--queue", "mail", "--yes", *words).stdout
    assert "The policy short applies instead of leveret.mail: add {" in said
    lines = node.ctl("list_queues", "-s", "-p", "limited", "name", "policy").splitlines()
    assert {"mail\tshort", "mail.dead\tleveret.mail"} <= set(lines)
    assert checked(url, "--queue", "mail", *words)["policies"][0] == "ok"


def test_a_policy_of_ones_own_with_the_same_keys_will_do(managed: Managed) -> None:
    node, words = managed
    url = node.add_vhost("own")
    ours = '{"queue-leader-locator": "balanced", "consumer-timeout": 7200000}'
    if tuple(map(int, node.ctl("version").split(".")[:2])) < (3, 12):
        ours = '{"queue-leader-locator": "balanced"}'
    node.ctl("set_policy", "-p", "own", "--priority", "20", "--apply-to", "queues", "mine", ".*", ours)
    assert checked(url, *words)["policies"][0] == "ok"


def test_an_operator_policy_that_loses_jobs_is_named(managed: Managed) -> None:
    node, words = managed
    url = node.add_vhost("operated")
    leveret("setup", url, "--yes", *words)
    node.ctl("set_operator_policy", "-p", "operated", "--apply-to", "queues", "short", ".*", '{"message-ttl": 60000}')
    status, text = checked(url, *words)["policies"]
    assert status == "warning"
    assert "operator policy short: message-ttl 60000" in text
    assert "rabbitmqctl set_operator_policy -p operated" in text


def test_what_is_left_of_a_virtual_hosts_limits_is_told(managed: Managed) -> None:
    node, words = managed
    url = node.add_vhost("small")
    assert checked(url, *words)["limits"][0] == "ok"
    node.ctl("set_vhost_limits", "-p", "small", '{"max-queues": 1000, "max-connections": 1000}')
    status, text = checked(url, *words)["limits"]
    assert status == "ok"
    assert re.fullmatch(r"\d+ of 1000 \w+, \d+ of 1000 \w+", text)
    node.ctl("set_vhost_limits", "-p", "small", '{"max-queues": 5}')
    status, text = checked(url, *words)["limits"]
    assert status == "warning"
    assert """rabbitmqctl set_vhost_limits -p small '{"max-queues": N}'""" in text


def rights_of_the_guide() -> list[str]:
    """Return the rights that docs/production/redis.md gives a user of Redis."""
    [rights] = re.findall(r"redis-cli ACL SETUSER leveret on '>password' (.*)", GUIDE.read_text())
    return shlex.split(rights)


def test_the_rights_in_redis_that_the_guide_names_are_enough(managed: Managed, tmp_path: Path, effects: Path) -> None:
    with RedisServer() as store:
        store.cli("ACL", "SETUSER", "leveret", "on", f">{PASSWORD}", *rights_of_the_guide())
        url = f"{managed.node.url}?results=redis://leveret:{PASSWORD}@127.0.0.1:{store.port}"
        broker = Broker(url, "rights", tmp_path)
        status, text = checked(url, *managed.words)["results"]
        assert status == "ok", text
        with library.App(url) as app, broker.worker(effects) as worker:
            tasks = Effects(app, broker.queue)
            for until in ("start", "end"):
                once = tasks.effect.options(idempotency_key=f"key-{until}", unique_until=until)
                job = once.send(str(broker.effects_file), 1)
                assert job.result(timeout=PATIENCE) == 1
                assert app.job(job.id).result(timeout=PATIENCE) == 1
            worker.stop()
            assert not any("NOPERM" in line for line in worker.log), worker.log


def test_missing_rights_in_redis_are_named_with_the_command_that_gives_them(managed: Managed) -> None:
    with RedisServer() as store:
        store.cli("ACL", "SETUSER", "leveret", "on", f">{PASSWORD}", "~leveret:result:*", "+eval", "+hsetnx", "+ping")
        url = f"{managed.node.url}?results=redis://leveret:{PASSWORD}@127.0.0.1:{store.port}"
        status, text = checked(url, *managed.words, expect=1)["results"]
        assert status == "failed"
        assert "HGETALL: NOPERM" in text
        _, _, command = text.partition("redis-cli ")
        store.cli(*shlex.split(command))
        assert checked(url, *managed.words)["results"][0] == "ok"


def test_a_redis_that_deletes_keys_early_is_named(managed: Managed) -> None:
    with RedisServer("maxmemory 100mb", "maxmemory-policy volatile-ttl") as store:
        url = f"{managed.node.url}?results={store.url}"
        status, text = checked(url, *managed.words)["results"]
        assert status == "warning"
        _, _, command = text.partition("redis-cli ")
        store.cli(*shlex.split(command))
        assert checked(url, *managed.words)["results"][0] == "ok"
