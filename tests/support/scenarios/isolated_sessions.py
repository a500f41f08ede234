"""Redis clients of a small cluster whose buckets have `conflicts=none`, except for `plain`."""

from typing import Any

import hiredis

from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

CONFLICTS_NONE = BucketProperties(conflicts="none", strict=True)


class Clients:
    """A small cluster with a Redis server on each node. `servers[number]` is the server of that node."""

    def __init__(self, size: int = 1, defaults: BucketProperties = CONFLICTS_NONE, **options: Any) -> None:
        self.cluster = SmallCluster(size, defaults=defaults, **options)
        self.servers = {number: server_of(self.cluster, number) for number in self.cluster.nodes}

    def client(self, node: int = 1) -> Client:
        return Client(self.cluster, self.servers[node])


class Client(ClusterClient):
    """Lets a fixed time pass after each command, so that all replicas have seen it, and returns errors as text."""

    def replies(self, run_ms: int = 100) -> list[Any]:
        self.cluster.world.run(run_ms)
        return as_text(super().replies())

    def call(self, *arguments: Any) -> Any:
        (reply,) = self.together(arguments)
        return reply

    def together(self, *commands: tuple[Any, ...]) -> list[Any]:
        self.send(*commands)
        return self.replies()


def as_text(reply: Any) -> Any:
    if isinstance(reply, list):
        return [as_text(element) for element in reply]
    return str(reply) if isinstance(reply, hiredis.ReplyError) else reply
