"""Assembles a node's components for leases, move locks and pops."""

from quorate.node.available.leases.contested_keys import ContestedKeys
from quorate.node.available.leases.first_region import FirstRegion
from quorate.node.available.leases.move_locks import MoveLocks
from quorate.node.available.leases.origin_nodes import PendingTakes
from quorate.node.available.leases.quorum_lease import Grantor, QuorumLease
from quorate.node.available.leases.requeue import Requeuer
from quorate.node.available.leases.take_records import TakeRecords
from quorate.node.common.context import NodeContext
from quorate.replica.lease_table import WRITE


class Leases:
    """One node's state for leases, move locks and pops. Creating it registers their message handlers."""

    def __init__(self, node: NodeContext) -> None:
        self.node = node
        self.grantor = Grantor(node)
        self.take_records = TakeRecords(node)
        self.contested_keys = ContestedKeys(node)
        self.first_region = FirstRegion(self.grantor, self.take_records)
        self.locks = MoveLocks(self.first_region)
        self.pending_takes = PendingTakes(node, self.take_records)
        self.requeuer = Requeuer(node)

    def new_write_lease(self, key: bytes) -> QuorumLease:
        return QuorumLease(self.grantor, key, WRITE)
