"""A cluster in which a request's duration tells exactly what it has waited for.

Computing takes no virtual time. A message takes 50 ms, timers take whole milliseconds, and a sync takes a hundredth of
one. So the digits of a duration count the messages, the timers and the syncs in series. Other work is not counted.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from tests.support.clusters.table_cluster import TableCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.resp_session import parse_replies

_ONE_WAY_US = 50_000
_SYNC_US = 10
_WAIT_US_MAX = 30_000_000
_SETTLE_MS = 300
"""After this long, a write has reached all replicas."""
MANY = 1_000
REFUSED = "-"
"""Stands for the count of a request that an always-writable bucket refuses."""

Row = tuple[str, list[str]]
"""A request, and its count at each node."""


class Count(NamedTuple):
    messages: int
    syncs: int
    timers_ms: int

    def __str__(self) -> str:
        return f"{self.messages / 2:g}/{self.syncs}" + (f"+{self.timers_ms}ms" if self.timers_ms else "")


class FarCluster(TableCluster):
    """Hosts with the default settings. The bucket `b` has these `conflicts`."""

    def __init__(self, size: int, conflicts: str) -> None:
        super().__init__(size, anti_entropy=True, read_lease=False, places=dict.fromkeys(range(size), ""))
        self.servers = {node: server_of(self, node) for node in self.nodes}
        for node, server in self.servers.items():
            server.database.random = self.ports[node].random
        for engine in self.engines.values():
            engine.sync = partial(self._sync_later, engine.sync)
        self.world.run(3_000)
        assert not isinstance(self.client(1).call("KV.BUCKET", "b", f"conflicts={conflicts}"), Exception)
        self.world.run(30_000)

    def one_way_ms(self, sender: int, target: int) -> float:
        return _ONE_WAY_US / 1_000

    def _sync_later(self, sync: Callable[..., None], done: Callable[..., None]) -> None:
        self.world.loop.at(self.world.loop.now_us + _SYNC_US, partial(sync, done))

    def client(self, node: int) -> ClusterClient:
        return ClusterClient(self, self.servers[node])

    def nodes_by_role(self, bucket: bytes, key: bytes) -> list[int]:
        """Return the key's coordinator or leader, another replica, and a node that is no replica, if there is one."""
        node = self.nodes[1]
        view = node.view.bucket(bucket)
        placement = node.router.place(view, bucket, key)[1]
        replicas = placement.read_replicas
        if view.uses_consensus:
            replicas = node.view.leaders.in_order(tuple(sorted(replicas)))
        return [*replicas[:2], *placement.fallbacks[:1]]

    def step_until(self, is_done: Callable[[], object]) -> None:
        ends_us = self.world.loop.now_us + _WAIT_US_MAX
        while not is_done():
            assert self.world.loop.now_us < ends_us, "no reply"
            self.world.step()

    def exchange(self, node: int, pipeline: bytes) -> list[Any]:
        """Send encoded Redis commands on a new connection, and return their replies when the last has arrived."""
        client = self.client(node)
        client.connection.data_received(pipeline)
        self.step_until(lambda: client.has_reply() and not client.connection.flow.is_unanswered)
        client.hang_up()
        return parse_replies(b"".join(client.transport.written))

    def count[T](self, request: Callable[[], T]) -> tuple[Count, T]:
        """Run `request`, which waits with `step_until`, and return its count and its result."""
        loop = self.world.loop
        loop.run_until(loop.now_us // 1_000 * 1_000 + 1_000 * _SETTLE_MS)
        self.sent.clear()
        began_us = loop.now_us
        result = request()
        messages, rest_us = divmod(loop.now_us - began_us, _ONE_WAY_US)
        return Count(messages, rest_us % 1_000 // _SYNC_US, rest_us // 1_000), result
