"""Three private RabbitMQ nodes as one cluster on this machine.

Each node is a `RabbitNode`; they share a cookie and an epmd. About 30 s to start on two cores.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Self

from .ports import free_port
from .processes import until
from .rabbitmq_node import RabbitNode

if TYPE_CHECKING:
    from types import TracebackType

__all__ = ["RabbitCluster"]

_CONFIG = """cluster_partition_handling = pause_minority
net_ticktime = 5
"""


class RabbitCluster:
    """A cluster of three."""

    def __init__(self, *, defaults: bool = False) -> None:
        """Make it; `start` starts it. With `defaults`, servers and clients notice a loss as late as they usually do."""
        config = "" if defaults else _CONFIG
        self._heartbeat = 10 if defaults else 2
        port = free_port()
        self.management = f"http://127.0.0.1:{port}"
        """The address of the first node's management plugin."""
        first = RabbitNode(
            f"{config}management.tcp.port = {port}\nmanagement.tcp.ip = 127.0.0.1", ("rabbitmq_management",)
        )
        self.nodes = [first, *(RabbitNode(config, ("rabbitmq_management_agent",), joins=first) for _ in range(2))]

    @property
    def url(self) -> str:
        """The url of all three."""
        return self.url_of("")

    def url_of(self, vhost: str, nodes: list[RabbitNode] | None = None) -> str:
        """Return the URL of a virtual host, with these nodes or all three."""
        hosts = ",".join(f"127.0.0.1:{node.port}" for node in nodes or self.nodes)
        return f"amqp://guest:guest@{hosts}/{vhost}?heartbeat={self._heartbeat}"

    def start(self) -> None:
        """Start the nodes one after the other."""
        for node in self.nodes:
            node.start()

    def stop(self) -> None:
        """Stop all nodes. The first node stops last, because the others use its epmd."""
        for node in reversed(self.nodes):
            node.stop()

    def others(self, node: RabbitNode) -> list[RabbitNode]:
        """Return the two other nodes."""
        return [other for other in self.nodes if other is not node]

    def has_khepri(self) -> bool:
        """Return whether the nodes keep their definitions in Khepri, the default from RabbitMQ 4.2 on."""
        return self.nodes[0].ctl("eval", "catch rabbit_khepri:is_enabled().").strip() == "true"

    def running_for(self, node: RabbitNode) -> int:
        """Return how many nodes this one sees running."""
        return int(node.ctl("eval", "length(rabbit_nodes:all_running())."))

    def is_whole(self) -> bool:
        """Return whether each node sees all three running."""
        return all(self.running_for(node) == 3 for node in self.nodes)

    def leader_of(self, queue: str, asked: RabbitNode | None = None) -> RabbitNode:
        """Return the leader of a quorum queue in vhost /, as seen by the node `asked` (default: the first node)."""
        lookup = f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{queue}">>)), '
        said = (asked or self.nodes[0]).ctl("eval", lookup + "{_, Node} = amqqueue:get_pid(Q), Node.")
        name = re.sub(r"[\s']", "", said)
        return next(node for node in self.nodes if node.name == name)

    def keep_only_replica(self, vhost: str, stream: str, node: RabbitNode) -> None:
        """Delete the replicas that the two other nodes have of a stream."""
        for other in self.others(node):
            self._delete_replica(vhost, stream, other, asked=node)

    @staticmethod
    def _delete_replica(vhost: str, stream: str, node: RabbitNode, asked: RabbitNode) -> None:
        """Delete a replica, and wait until the stream runs again.

        If another one is deleted sooner, the stream can stay without a writer (rabbitmq-server issue 16822). RabbitMQ
        updates its list of the stream's nodes when there is a new writer.
        """
        asked.ctl("eval", f'ok = rabbit_stream_queue:delete_replica(<<"{vhost}">>, <<"{stream}">>, \'{node.name}\').')
        nodes = (
            f'{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{vhost}">>, queue, <<"{stream}">>)), '
            "maps:get(nodes, amqqueue:get_type_state(Queue))."
        )
        until(lambda: node.name not in asked.ctl("eval", nodes), f"{stream} runs without {node.name}")

    def cut_off(self, node: RabbitNode) -> None:
        """Disconnect a node from the other two, as a network partition would. Its clients still reach it."""
        others = [other.name for other in self.others(node)]
        node.ctl("eval", "".join(f"erlang:set_cookie('{name}', cut_off), " for name in others) + "ok.")
        node.ctl("eval", "".join(f"erlang:disconnect_node('{name}'), " for name in others) + "ok.")

    def join_again(self, node: RabbitNode) -> None:
        """Undo `cut_off`."""
        others = [other.name for other in self.others(node)]
        node.ctl("eval", "".join(f"erlang:set_cookie('{name}', erlang:get_cookie()), " for name in others) + "ok.")

    def __enter__(self) -> Self:
        """Start."""
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop."""
        self.stop()
