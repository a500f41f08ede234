"""A cluster whose syncs are slow and whose network is fast, so that a task's duration counts its syncs in series."""

from collections.abc import Callable, Iterable
from typing import Any

from quorate.base.errors import StorageError
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.small_machine import DictEngine, World
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.resp_session import Command

SYNC_MS = 10
_LINK_MS = 0.002

Done = Callable[[StorageError | None], None]


class SlowLog:
    """Syncs like the real log: one at a time, each for the requests that have arrived before it began."""

    def __init__(self, world: World, engine: DictEngine, sync_ms: float = 0) -> None:
        self._sync_ms = sync_ms
        self._world = world
        self._sync = engine.sync
        self._waiting: list[Done] = []
        self._is_busy = False

    def sync(self, done: Done) -> None:
        self._waiting.append(done)
        if not self._is_busy:
            self._begin_next()

    def _begin_next(self) -> None:
        group, self._waiting = self._waiting, []
        self._is_busy = bool(group)
        if group:
            self._world.at(self._sync_ms or SYNC_MS, lambda: self._end(group))

    def _end(self, group: list[Done]) -> None:
        self._begin_next()
        for done in group:
            self._sync(done)


def slow_down_syncs(cluster: SmallCluster) -> None:
    for node, engine in cluster.engines.items():
        engine.sync = SlowLog(cluster.world, engine).sync  # type: ignore[method-assign]
        cluster.delay_ms[node] = _LINK_MS
        cluster.link_ms |= {(node, other): _LINK_MS for other in cluster.nodes}


def slow_down_disks(cluster: SmallCluster, nodes: Iterable[int], sync_ms: float) -> None:
    cluster.talking.update(cluster.nodes)  # Real nodes send pings while they wait for their disks.
    for node in nodes:
        engine = cluster.engines[node]
        engine.sync = SlowLog(cluster.world, engine, sync_ms).sync  # type: ignore[method-assign]


def syncs_until(cluster: SmallCluster, is_done: Callable[[], object]) -> int:
    began_ms = cluster.world.now_ms
    cluster.run_until(is_done, step_ms=1)
    return round((cluster.world.now_ms - began_ms) / SYNC_MS)


class SlowSyncs(SmallCluster):
    """The bucket `b` has these `conflicts`."""

    def __init__(self, conflicts: str, size: int = 3, **more: Any) -> None:
        super().__init__(size, **more)
        self.servers = {node: server_of(self, node) for node in self.nodes}
        self.world.run(1_000)
        created = self.client(1).call("KV.BUCKET", "b", "durability=fsync", f"conflicts={conflicts}")
        assert not isinstance(created, Exception), created
        self.world.run(3_000)
        slow_down_syncs(self)

    def client(self, node: int) -> ClusterClient:
        return ClusterClient(self, self.servers[node])

    def pipeline(self, node: int, commands: list[Command]) -> tuple[int, list[Any]]:
        """Return how many syncs in series a pipeline takes, and its replies."""
        client = self.client(node)
        client.send(*commands)
        connection = client.connection
        syncs = syncs_until(self, lambda: not connection.flow.is_unanswered)
        return syncs, client.wait_for_replies()
