"""Reads, writes and faults for small clusters with `conflicts=none` buckets."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.actor import make_actor
from quorate.net.messages import PeerMessage
from quorate.replica.registers.messages import Accept, Accepted, Prepare
from quorate.replica.registers.register_store import RegisterStore
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.registers.register_types import Ballot
from quorate.values.requests import PutRequest
from tests.unit.exchange_cluster import stored_key
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import SmallCluster


class LossyCluster(SmallCluster):
    """Runs consensus for each key. Its messages only pass between the nodes `heard`, and no proposals from the
    `silent`, or to the `deaf`."""

    def __init__(self, size: int, **more: Any) -> None:
        self.heard = set(range(1, size + 1))
        self.silent: set[int] = set()
        self.deaf: set[int] = set()
        properties = BucketProperties(n=size, r=size // 2 + 1, w=size // 2 + 1, conflicts="none", strict=True, **more)
        super().__init__(size, defaults=properties, level=9)

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        lost = isinstance(message, Accept) and (sender in self.silent or target in self.deaf)
        if isinstance(message, Prepare | Accept | Accepted):
            lost = lost or not {sender, target} <= self.heard
        if not lost:
            super().transmit(sender, target, message)

    def increment(self, node: int, timeout_ms: int = 10_000) -> list[Any]:
        """Begin an increment that `node` coordinates itself. Returns where the answer will be."""
        answers: list[Any] = []
        request = PutRequest(b"b", b"k", changes=(Change(ADD, COUNTER, 1),))
        self.nodes[node].coordinator.put(request, answers.append, timeout_ms)
        return answers

    def interrupt(self, node: int) -> None:
        """Have what `node` proposes begin again."""
        for other in self.nodes:
            if other != node:
                self.cut(node, other)
        self.heal(introduced=True)


def put(cluster: SmallCluster, node: int, value: bytes = b"", **more: Any) -> Any:
    return cluster.call(lambda reply: cluster.nodes[node].put(PutRequest(b"b", b"k", value, **more), reply))


def value(cluster: SmallCluster, node: int) -> Any:
    result = cluster.get(node, b"k")
    return [sibling.value for sibling in result.siblings] if isinstance(result, GetResult) else result


def promise(cluster: SmallCluster, node: int) -> RegisterStore:
    """Let `node` alone promise a great ballot on the key, as if the proposer's other messages were lost."""
    store = cluster.nodes[node].storage.registers
    ballot = Ballot(cluster.nodes[node].view.version, 50, make_actor(1, 1))
    store.promise(stored_key(cluster, b"k"), ballot, False, lambda argument, durable: None, None)
    return store


def cut_off(cluster: MembershipCluster, side: Sequence[int]) -> None:
    cluster.isolate(*side)
    cluster.world.run(10)


def lose(cluster: MembershipCluster, numbers: Iterable[int]) -> None:
    for number in numbers:
        cluster.kill(number)
    cluster.world.run(3_000)
