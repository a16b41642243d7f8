"""The command line, the dashboard and the metrics know neither brokers nor queue suffixes: they ask `_admin`."""

from __future__ import annotations

import ast
import re

import pytest
from support.paths import ROOT

PACKAGE = ROOT / "python/leveret"
FILES = sorted(
    str(file.relative_to(PACKAGE))
    for folder in ("cli", "dashboard", "_monitoring")
    for file in (PACKAGE / folder).rglob("*.py")
)
CHECK_A_BROKER = {"cli/doctor.py", "cli/setup.py", "cli/_policies.py", "cli/_redis.py", "cli/_store_owner.py"}
"""They check or set up one kind of broker, so they may know it and the names of its queues."""

METHODS = {"stats", "dead", "find_dead", "browse", "known", "facts", "progress"}
METHODS |= {"purge", "replay", "drop_dead", "cancel", "set_facts", "read_gates", "read_entries", "return_permit"}
"""Of the core's client."""
PART_NAMES = {"shard_queue", "ordered_queue", "priority_queue", "suspects_queue", "dead_queue", "ordered_shards"}
PART_NAMES |= {"permit_queue"}
SUFFIX = re.compile(r"\.(dead|suspects|shard|ordered|priority|with-permit)\b|leveret\.ended")
KIND = re.compile(r"(amqps?|rabbitmq|sqlite|memory|postgres(ql)?)(:/*)?")


def findings(source, *, checks_a_broker=False):
    """Return the lines of a module that do what only `leveret._admin` may."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    built = {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}  # such as a new URL
    imported = {name.asname or name.name for node in nodes if isinstance(node, ast.ImportFrom) for name in node.names}

    def is_wrong(node):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id=module))) if module in imported - {"_core"}:
                return False
            case ast.Call(func=ast.Attribute(attr=method)) if method in METHODS:
                return True
            case ast.Attribute(attr=name) | ast.Name(id=name):
                return name in PART_NAMES and not checks_a_broker
            case ast.Constant(value=str(text)) if node not in docstrings and not checks_a_broker:
                return bool(SUFFIX.search(text) or (KIND.fullmatch(text) and node not in built))
        return False

    return sorted({node.lineno for node in nodes if is_wrong(node)})


def test_the_command_line_the_dashboard_and_the_metrics_ask_only_the_admin_layer():
    assert {*CHECK_A_BROKER, "dashboard/poller.py", "_monitoring/metrics.py"} < set(FILES)
    found = [
        f"{name}:{line}"
        for name in FILES
        for line in findings((PACKAGE / name).read_text(), checks_a_broker=name in CHECK_A_BROKER)
    ]
    assert found == [], "ask leveret._admin instead"


@pytest.mark.parametrize(
    "line",
    [
        'app.client().stats("mail")',
        'broker.browse(queue, "ready", "", "", 1)',
        'name = f"{queue}.dead"',
        'queue.removesuffix(".suspects")',
        'name = queue + ".priority.high"',
        r're.compile(r"\.shard\.\d+$")',
        "from leveret import _core; _core.shard_queue(queue, 1)",
        'url.startswith("amqp")',
        'url.startswith("sqlite:///")',
        'kind_of(url) == "rabbitmq"',
    ],
)
def test_each_kind_of_knowledge_is_found(line):
    assert findings(line) == [1]


def test_a_check_of_one_broker_may_know_its_queues_but_not_ask_the_client():
    assert findings('name = queue + ".dead"\nbroker.stats(name)', checks_a_broker=True) == [2]
