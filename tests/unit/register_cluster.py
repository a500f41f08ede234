"""Reads, writes and faults for small clusters with `conflicts=none` buckets."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.net.messages import PeerMessage
from quorate.replica.registers.messages import Accept, Prepare
from quorate.values.requests import PutRequest
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import SmallCluster


class LossyCluster(SmallCluster):
    """Loses a leader's messages on their way to the `deaf` nodes."""

    def __init__(self, size: int, **more: Any) -> None:
        self.deaf: set[int] = set()
        properties = BucketProperties(n=size, r=size // 2 + 1, w=size // 2 + 1, conflicts="none", strict=True, **more)
        super().__init__(size, defaults=properties)

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if not (isinstance(message, Prepare | Accept) and target in self.deaf):
            super().transmit(sender, target, message)


def put(cluster: SmallCluster, node: int, value: bytes = b"", **more: Any) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].put(PutRequest(b"b", b"k", value, **more), reply))


def value(cluster: SmallCluster, node: int) -> Any:
    result = cluster.get(node, b"k")
    return [sibling.value for sibling in result.siblings] if isinstance(result, GetResult) else result


def cut_off(cluster: MembershipCluster, side: Sequence[int]) -> None:
    cluster.isolate(*side)
    cluster.world.run(10)


def lose(cluster: MembershipCluster, numbers: Iterable[int]) -> None:
    for number in numbers:
        cluster.kill(number)
    cluster.world.run(3_000)
