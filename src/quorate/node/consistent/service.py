"""Assembles what `conflicts=none` buckets need beside their request path."""

from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.consistent.groups.path import GroupPath
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.committer import Committer
from quorate.node.consistent.transactions.recovery import TransactionRecovery
from quorate.node.consistent.transactions.snapshot_service import SnapshotService
from quorate.node.consistent.votes import ConsensusVotes


class Consensus:
    """A node's replica groups, and the transactions and snapshots that are built on them."""

    def __init__(self, node: NodeContext, path: GroupPath, decisions: RingDecisions) -> None:
        self.groups = path.groups
        self.votes = ConsensusVotes(node, decisions)
        self.backup_pause = BackupPause(node.ports, node.storage)
        self.transactions = Committer(node, path.groups, path.deliveries, self.backup_pause)
        self.recovery = TransactionRecovery(node, path.lock_table, self.backup_pause)
        self.snapshots = SnapshotService(node, self.backup_pause)
