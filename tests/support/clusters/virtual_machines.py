"""Virtual machines of a small cluster: suspended, or set back to a snapshot with their memory.

A snapshot is the machine itself, frozen: its process with all that it has in memory, and its disk. The machine runs on
as another process, on a copy of the disk.
"""

from quorate.node.node import Node
from tests.support.clusters.small_cluster import SmallCluster, Wire
from tests.support.clusters.small_machine import DictEngine, Ports


class Snapshot:
    """A snapshot of one member's machine. The machine keeps running."""

    def __init__(self, cluster: SmallCluster, number: int) -> None:
        self._cluster = cluster
        self._number = number
        self._taken_ms = cluster.world.now_ms
        self._node: Node = cluster.nodes[number]
        self._ports: Ports = cluster.ports[number]
        self._engine: DictEngine = cluster.engines[number]
        self._wire: Wire = cluster.wires[number]
        self._timers = cluster.world.loop.withdraw(self._ports)
        for other, node in cluster.nodes.items():
            if other != number and cluster.ports[other].alive:
                node.on_disconnected(number)
        engine = cluster.engines[number] = DictEngine(self._ports)
        engine.data = dict(self._engine.data)
        cluster.join(number)

    def restore(self, unnoticed: int = 0) -> None:
        """Restore the machine, without its process knowing, and close its connections. The process does not even notice
        the closed connection to the peer `unnoticed`."""
        cluster, number, ports = self._cluster, self._number, self._ports
        cluster.kill(number)
        ports.frozen_ms += cluster.world.now_ms - self._taken_ms
        ports.skew_ms = cluster.ports[number].skew_ms
        cluster.nodes[number], cluster.ports[number] = self._node, ports
        cluster.engines[number], cluster.wires[number] = self._engine, self._wire
        for time_us, callback in self._timers:
            ports.at_true_time(max(time_us, cluster.world.loop.now_us), callback)
        for other in cluster.nodes:
            if other not in (number, unnoticed):
                self._node.on_disconnected(other)
                cluster.connect(other, number)
