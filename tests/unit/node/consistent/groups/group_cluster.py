"""A cluster whose keys are all in one replica group."""

from __future__ import annotations

from quorate.base.failure import Failure
from tests.unit.transaction_cluster import TransactionCluster

GROUP = (1, 2, 3)


class GroupCluster(TransactionCluster):
    """A cluster that has finished its startup repair, and in which node 1 leads the replica group."""

    def __init__(self, size=3, **more):
        super().__init__(size, anti_entropy=True, **more)
        self.world.run(3_000)
        assert self.client(1).call("MSET", "b:x", 0, "c:y", 0) == b"OK"
        self.world.run(3_000)
        self.sent.clear()

    def count(self, kind):
        return sum(isinstance(message, kind) for _, _, message in self.sent)

    def leaders(self):
        groups = {number: self.nodes[number].groups.groups.get(GROUP) for number in self.running()}
        return [number for number, group in groups.items() if group is not None and group.leader is not None]

    def values_at(self, node):
        return self.client(node).call("MGET", "b:x", "c:y")

    def raise_level(self):
        assert not isinstance(self.call(self.nodes[1].raise_feature_level), Failure)
