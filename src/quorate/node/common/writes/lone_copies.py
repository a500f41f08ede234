"""Counts the writes that this node has acknowledged alone (`when_alone=accept`), until another host has them.

Such a write leaves a hint for each replica on another host. So the writes are counted by that set of replicas, and have
a second copy once any of them is back and has got all its hints. The ring's placements bound the number of sets.
"""

from math import inf
from typing import Final

import msgspec

from quorate.base.node_ports import Ports
from quorate.dynamo.ring.view import ClusterView, Placement
from quorate.node.common.peers.node_peers import NodePeers
from quorate.replica.storage import NodeStorage
from quorate.storage.commit_queue import no_waiter
from quorate.storage.documents import add_checksum, load_if_intact

COUNTS_KEY: Final = b"lone copies"
CHECK_INTERVAL_MS: Final = 500

_Counts = list[tuple[tuple[int, ...], int]]


class LoneCopies:
    """The count of the writes with one copy. It survives a restart."""

    def __init__(self, ports: Ports, view: ClusterView, peers: NodePeers, storage: NodeStorage) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._storage = storage
        self.last_reply_ms = -inf
        """When a client of this node last got such an acknowledgement, perhaps from another worker."""
        stored = load_if_intact(ports.engine, COUNTS_KEY)
        self._counts_by_replicas = {} if stored is None else dict(msgspec.msgpack.decode(stored, type=_Counts))
        if self._counts_by_replicas:
            self._check_later()

    @property
    def count(self) -> int:
        return sum(self._counts_by_replicas.values())

    def note_reply(self) -> None:
        self.last_reply_ms = self._ports.clock.monotonic_ms()

    def add(self, placement: Placement, writes: int) -> None:
        """Count writes to a key with this `placement`, which only this host has stored."""
        self.note_reply()
        replicas = tuple(sorted([one for one in placement.write_replicas if not self._peers.shares_host(one)]))
        if not replicas:
            return
        if not self._counts_by_replicas:
            self._check_later()
        self._counts_by_replicas[replicas] = self._counts_by_replicas.get(replicas, 0) + writes
        self._save()

    def _check_later(self) -> None:
        self._ports.scheduler.call_later(CHECK_INTERVAL_MS, self._forget_delivered)

    def _forget_delivered(self) -> None:
        if self._ports.tasks.stopped:
            return
        delivered = [replicas for replicas in self._counts_by_replicas if any(map(self._has_got_hints, replicas))]
        for replicas in delivered:
            del self._counts_by_replicas[replicas]
        if delivered:
            self._save()
        if self._counts_by_replicas:
            self._check_later()

    def _has_got_hints(self, replica: int) -> bool:
        """True if no hint for `replica` is left or still to come. A removed member's hints go to its successors."""
        peers = self._peers
        is_back = peers.usable(replica) and peers.outages.expects(replica, 0.0)
        return replica not in self._storage.hints.backlog_by_replica and (is_back or replica not in self._view.names)

    def _save(self) -> None:
        counts = list(self._counts_by_replicas.items())
        self._storage.commits.put_meta(COUNTS_KEY, add_checksum(msgspec.msgpack.encode(counts)) if counts else None)
        self._storage.commits.wait(False, no_waiter, None)
