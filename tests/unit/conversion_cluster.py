"""A small cluster whose bucket changes its `conflicts` property."""

from __future__ import annotations

from typing import Any

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.store import Admin
from quorate.net.messages import PeerMessage
from quorate.replica.tombstones.messages import HoldsAsk
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from tests.unit.membership_cluster import MembershipCluster


class ConversionCluster(MembershipCluster):
    stalled = False
    """If true, no member can finish its conversion scan."""

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if not (self.stalled and isinstance(message, HoldsAsk)):
            super().transmit(sender, target, message)

    def begin_change(self, node: int, conflicts: str, bucket: bytes = b"b", **more: str) -> list[Any]:
        replies: list[Any] = []
        self.nodes[node].set_bucket(bucket, {"conflicts": conflicts, **more}, replies.append)
        return replies

    def change(self, node: int, conflicts: str, bucket: bytes = b"b", **more: str) -> Any:
        replies = self.begin_change(node, conflicts, bucket, **more)
        self.run_until(lambda: bool(replies), "the change is answered", step_ms=1)
        return replies[0]

    def convert(self, conflicts: str, bucket: bytes = b"b") -> None:
        result = self.change(self.running()[0], conflicts, bucket)
        assert isinstance(result, Admin) and "becomes" not in result.document, result
        assert {self.mode(number) for number in self.running()} == {conflicts}

    def mode(self, node: int) -> str:
        return self.nodes[node].view.bucket(b"b").properties.conflicts

    def shown(self, node: int, key: bytes) -> bytes | None:
        result = self.get(node, key)
        assert isinstance(result, GetResult), result
        return result.siblings[-1].value if result.siblings else None

    def value_beside_tombstone(self, key: bytes, **more: Any) -> None:
        old = self.put(1, key, b"old")
        assert isinstance(old, PutResult)
        self.put(1, key, b"new", old.context, **more)
        self.world.run(5)
        self.delete(1, key, old.context)
        self.world.run(5)


def converted_cluster(size: int = 3, conflicts: str = "siblings", **more: Any) -> ConversionCluster:
    cluster = ConversionCluster(size, **more)
    cluster.world.run(3_000)
    cluster.convert(conflicts)
    return cluster


def add(amount: int) -> tuple[Change, ...]:
    return (Change(ADD, COUNTER, amount),)


def cluster_with_stalled_plan(size: int = 5, conflicts: str = "siblings", **more: Any) -> ConversionCluster:
    """A cluster with a plan that lasts until `stalled` is reset."""
    cluster = converted_cluster(size, conflicts, **more)
    cluster.put(1, b"k", b"v", bucket=b"other")
    cluster.stalled = True
    cluster.begin_change(1, "lww", b"other")
    cluster.until_stage(Stage.READ_OLD)
    cluster.world.run(50)
    return cluster
