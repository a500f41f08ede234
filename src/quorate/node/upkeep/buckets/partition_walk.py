"""Picks the records of a large partition that a conversion must handle, without decoding the usual ones."""

from collections.abc import Callable

from quorate.base.errors import DamagedRecord
from quorate.dynamo.store.merkle import leaf_of
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.buckets.converted_partitions import Comparison
from quorate.replica.sizes.meter import Meter, has_ballot, may_have_siblings
from quorate.replica.streamer import (
    Chunk,
    Copy,
    Rows,
)
from quorate.storage.envelope import unpack
from quorate.values.consensus.records import may_have_pending


class PartitionWalk(Component):
    """The state of a conversion's walk over one large partition."""

    def __init__(
        self, node: NodeContext, partition: int, needs_rewrite: Callable[[Copy], bool], may_postpone: bool
    ) -> None:
        super().__init__(node)
        self._needs_rewrite = needs_rewrite
        self.partition = partition
        self.may_postpone = may_postpone
        self.equal_members = set(node.view.other_numbers)
        """The members whose work this walk does too."""
        self.comparison: Comparison | None = None
        self.is_plain = True
        """True while the partition has not changed, and has shown no record that could ever need a rewrite."""
        self.records_read = 0
        self.suspects = Chunk()
        """The records of the current snapshot that need a rewrite, or that a replica may lack."""

    def examine_rows(self, found: Comparison, rows: Rows) -> None:
        leaf_count = self._storage.trees.leaf_count
        meter = Meter()
        prefix = b"\xff"
        for key, stored in rows:
            if not key.startswith(prefix):
                prefix = key[: 3 + key[2]]
                bucket = self._view.bucket_of(key)
                differing = found.differing.get(bucket.scheme, range(leaf_count))
            try:
                digest, _, body = unpack(key, stored)
            except DamagedRecord:
                # The other replicas must convert their intact copies themselves.
                self.equal_members.clear()
                self.is_plain = False
                if self._storage.commits.get(key) == stored:
                    self._storage.records.on_damaged(key)
                continue
            if not _is_always_final(meter, body, bucket.uses_consensus):
                self.is_plain = False
                if self._needs_rewrite(Copy(key, digest, body)):
                    self.suspects.add(key, stored)
                    continue
            if differing and leaf_of(key, leaf_count) in differing:
                self.suspects.add(key, stored)


def _is_always_final(meter: Meter, body: bytes, uses_consensus: bool) -> bool:
    """True if an encoded record needs no rewrite at any time. It is one string or one collection, and has no open
    transaction, nor a ballot from an earlier mode."""
    if has_ballot(body) and (not uses_consensus or may_have_pending(body)):
        return False
    return meter.read_encoded(b"", body) and (meter.is_string or not may_have_siblings(body))
