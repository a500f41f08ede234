"""Finishes writes of `conflicts=none` keys that were interrupted between the prepare and accept phases of Paxos.

A replica that has promised a ballot does not count for reads until it accepts a write, so reads of the key are slow.
Each node therefore *ends* its stale promises by proposing a write that changes nothing. It cannot wait for the next
writer: if only this node has promised the ballot, the other replicas can continue with lower ballots forever.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from quorate.base.errors import Overloaded, StorageError
from quorate.base.feature_level import GROUPS_LEVEL
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.node.component import Component
from quorate.node.consensus.register_types import Ballot
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import IF_ABSENT
from quorate.node.membership.view import NodeView
from quorate.node.requests import PutRequest
from quorate.node.transactions.protocol import refused_put

INTERVAL_MS: Final = 2.0 * REQUEST_TIMEOUT_DEFAULT_MS
"""A promise that is still open after this long has outlived its proposer's request."""
ENDED_AT_ONCE_MAX: Final = 64


class Settling(Component):
    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._promises = node.storage.registers.promises
        self._seen: dict[bytes, Ballot] = {}
        """The promises that were open at the previous check."""

    def look(self) -> None:
        """End the promises that have stayed open since the previous check, and schedule the next check."""
        given, view = self._promises.given, self._view
        ended = 0
        for key, ballot in self._seen.items():
            if given.get(key) != ballot:
                continue
            if not _is_here(view, key):
                if ballot.ring_version < view.version:
                    # Safe: future proposals have a newer ring version, and so a higher ballot.
                    self._promises.drop(key)
            elif ended < ENDED_AT_ONCE_MAX and not view.is_retired(key):
                ended += 1
                self._ports.count("register_writes_ended")
                self._node.queues.do(key, self._end(key), 0, REQUEST_TIMEOUT_DEFAULT_MS, lambda result: None)
        self._seen = dict(given)
        self._ports.scheduler.call_later(INTERVAL_MS, self.look)

    def _end(self, key: bytes) -> PutRequest:
        """Return a write that keeps the key's value, or stores a tombstone if the key is absent."""
        _, bucket, name = split_storage_key(key)
        try:
            is_there = self._storage.registers.held(key).register is not None
        except (StorageError, Overloaded):
            is_there = False
        # The delete's condition fails on purpose. `IF_ABSENT` could succeed if the key has expired by this node's
        # clock.
        if is_there:
            return replace(refused_put(bucket, name), repeated=True)
        return PutRequest(bucket, name, delete=True, condition=IF_ABSENT, repeated=True)


def _is_here(view: NodeView, key: bytes) -> bool:
    """True if `key` is still in a `conflicts=none` bucket, and this node is still one of its replicas."""
    bucket = view.bucket_of(key)
    if view.level >= GROUPS_LEVEL:
        return False
    return bucket.serialised and bucket.placement_of(key).coordinates and not view.discards(key)
