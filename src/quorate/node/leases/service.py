"""Assembles the parts of this folder for one node."""

from __future__ import annotations

from quorate.node.context import NodeContext
from quorate.node.leases.completions import Completions
from quorate.node.leases.first_region import FirstRegion
from quorate.node.leases.move_locks import MoveLocks
from quorate.node.leases.origin_nodes import OriginNodes
from quorate.node.leases.quorum_lease import Grantor
from quorate.node.leases.requeue import Requeuer


class Leases:
    """One node's state for leases, move locks and pops. Creating it registers their message handlers."""

    def __init__(self, node: NodeContext) -> None:
        self.node = node
        self.grantor = Grantor(node)
        self.completions = Completions(node)
        self.first_region = FirstRegion(self.grantor, self.completions)
        self.locks = MoveLocks(self.first_region)
        self.origin_nodes = OriginNodes(node, self.completions)
        self.requeuer = Requeuer(node)
