"""Ends writes of registers that were interrupted between prepare and accept.

The replicas have promised a ballot, so their records do not count as votes, and each read of the key takes a write
until one is accepted. This node ends promises that are older than any write takes, a few at a time. It does not leave
this to the next writer: if only this node has promised the ballot, others can go on below it, and never ask for its
vote.
"""

from __future__ import annotations

from typing import Final

from quorate.base.errors import Overloaded, StorageError
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.base.node_ports import Ports
from quorate.dynamo.quorum.coordinator import Coordinator
from quorate.dynamo.quorum.requests import PutRequest
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.record_types import Ballot, Context
from quorate.node.consensus.promises import Promises
from quorate.node.crdt.changes import IF_ABSENT, IF_UNCHANGED

INTERVAL_MS: Final = 2.0 * REQUEST_TIMEOUT_DEFAULT_MS
"""A promise that is still there after so long belongs to nobody."""
ENDED_AT_ONCE_MAX: Final = 64
_NEVER: Final = Context({1: 1})
"""No key is ever in this state: member 0 does not exist."""


class Settling:
    """Of one node, while it runs."""

    def __init__(self, ports: Ports, coordinator: Coordinator, promises: Promises) -> None:
        self._ports = ports
        self._coordinator = coordinator
        self._promises = promises
        self._seen: dict[bytes, Ballot] = {}
        """What was promised at the last look."""

    def look(self) -> None:
        """Now and from now on."""
        given = self._promises.given
        view = self._coordinator.view
        ended = 0
        for key, ballot in self._seen.items():
            if given.get(key) != ballot:
                continue
            if not _is_here(view, key):
                if ballot.ring_version < view.version:
                    self._promises.drop(key)  # Whatever comes for this key has a later ballot.
            elif ended < ENDED_AT_ONCE_MAX and not view.is_retired(key):
                ended += 1
                self._ports.count("register_writes_ended")
                self._coordinator.queues.do(key, self._end(key), 0, REQUEST_TIMEOUT_DEFAULT_MS, lambda result: None)
        self._seen = dict(given)
        self._ports.scheduler.call_later(INTERVAL_MS, self.look)

    def _end(self, key: bytes) -> PutRequest:
        """A write that leaves what is there, and a tombstone where there is nothing."""
        _, bucket, name = split_storage_key(key)
        try:
            is_there = self._coordinator.storage.registers.held(key).register is not None
        except (StorageError, Overloaded):
            is_there = False
        if is_there:  # By this node's clock it may have expired, and that may be ahead.
            return PutRequest(bucket, name, delete=True, context=_NEVER, condition=IF_UNCHANGED, repeated=True)
        return PutRequest(bucket, name, delete=True, condition=IF_ABSENT, repeated=True)


def _is_here(view: ClusterView, key: bytes) -> bool:
    """Is `key` a register still, and this node a replica of it?"""
    bucket = view.bucket_of(key)
    return bucket.serialised and bucket.placement_of(key).coordinates and not view.discards(key)
