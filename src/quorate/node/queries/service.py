"""Assembles the components that find keys and report their changes."""

from collections.abc import Callable

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.interface.store import (
    KeysPage,
    KeysRequest,
)
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.queries.indexes.service import IndexService
from quorate.node.queries.listing.empty_partitions import EmptyPartitions
from quorate.node.queries.listing.live_listing import list_page
from quorate.node.queries.listing.messages import LocalScan, Scan, ScanReply
from quorate.node.queries.listing.scanner import Scanner
from quorate.node.queries.notifications.commits import CommitMessages
from quorate.node.queries.notifications.service import NotificationService


class Queries:
    """A node's listings, indexes and notifications."""

    def __init__(
        self,
        node: NodeContext,
        scanner: Scanner,
        decisions: RingDecisions,
        on_disk_failed: Callable[[StorageError], None],
    ) -> None:
        self._node = node
        self._scanner = scanner
        self.indexes = IndexService(node, scanner, decisions, on_disk_failed)
        self.notifications = NotificationService(node, decisions)
        self.commit_messages = CommitMessages(node, self.notifications)
        self._empty_partitions = EmptyPartitions(node, scanner)
        node.peers.dispatch.register(
            {Scan: scanner.on_scan, LocalScan: scanner.on_scan, ScanReply: node.peers.dispatch.on_reply}
        )

    def keys(self, request: KeysRequest, reply: Callable[[KeysPage | Failure], None]) -> None:
        list_page(self._node, self._scanner, self._empty_partitions, request, reply)
