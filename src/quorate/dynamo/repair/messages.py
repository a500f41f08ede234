"""The messages with which replicas compare their Merkle trees and exchange records."""

from __future__ import annotations

from itertools import chain
from typing import Annotated, Final

from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import (
    BLOCK_RECORDS_MAX,
    EXCHANGE_KEYS_MAX,
)
from quorate.base.ranges import (
    Body,
    Bound,
    Count,
    Hash,
    Partition,
    Partitions,
    Small,
    StorageKey,
    Sums,
)
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerReply, PeerRequest

_PAIR_BYTES: Final = 12
"""Maximum encoding overhead of a key with its record."""


class TreeRootsReply(PeerReply, frozen=True, tag=19):
    """`differing`: partitions whose roots are not the same here; `unhashed`: those that cannot be compared now."""

    differing: Partitions
    unhashed: Partitions
    unfilled: Partitions = []
    """Partitions whose copy here is being filled: it may lack what this replica has acknowledged."""

    def check(self, checks: Checks) -> None:
        checks.partitions(self.differing + self.unhashed + self.unfilled)


class TreeRoots(PeerRequest, frozen=True, tag=18):
    """Compare: the roots of the sender's trees for buckets with this `n` (here and below a scheme, see `ring.joint`), 8
    bytes each, big-endian, one for each of `partitions`, which both sides replicate, and whose tree is ready."""

    n: Count
    partitions: Partitions
    roots: Sums

    replies = (TreeRootsReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions(self.partitions)


class TreeSumsReply(PeerReply, frozen=True, tag=21):
    """Those of the nodes asked about whose sums are not the same here."""

    differing: Partitions


class TreeSums(PeerRequest, frozen=True, tag=20):
    """Compare: sums of `nodes` at the level that has `width` nodes, of the tree of one partition; 8 bytes each."""

    n: Count
    partition: Partition
    width: Small
    nodes: Partitions
    sums: Sums

    replies = (TreeSumsReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])


class LeafKeysReply(PeerReply, frozen=True, tag=23):
    """The answer to `LeafKeys`: `records`, as (storage key, body), that the asker lacks or holds otherwise; `wanted`,
    keys whose records the answering node lacks or holds otherwise.

    `covered` is how far the answer goes: the storage key up to which everything asked about was looked at (empty: all).
    """

    records: Annotated[list[tuple[StorageKey, Body]], Meta(max_length=BLOCK_RECORDS_MAX)]
    """At most `EXCHANGE_RECORDS_MAX`, unless the question was a `FillKeys`."""
    wanted: Annotated[list[StorageKey], Meta(max_length=EXCHANGE_KEYS_MAX)]
    covered: Bound

    def weigh(self) -> int:
        records_bytes = sum(map(len, chain.from_iterable(self.records))) + _PAIR_BYTES * len(self.records)
        return LIGHT_BYTES + records_bytes + sum(map(len, self.wanted)) + _PAIR_BYTES * len(self.wanted)

    def check(self, checks: Checks) -> None:
        checks.keys([key for key, _ in self.records])


class LeafKeys(PeerRequest, frozen=True, tag=22):
    """Reconcile: all that the sender holds in these `leaves`, of the storage keys above `after` up to and including
    `upto` (empty: to the partition's end), as (storage key, digest) in key order."""

    n: Count
    partition: Partition
    leaves: Partitions
    after: Bound
    upto: Bound
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]

    replies = (LeafKeysReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])
        prefix = self.partition.to_bytes(2, "big")
        if any(bound and not bound.startswith(prefix) for bound in (self.after, self.upto)):
            raise PeerError(f"a peer asked about keys outside of partition {self.partition}")


class FillKeys(LeafKeys, frozen=True, tag=170):
    """A `LeafKeys` for a partition that the sender is filling. Empty `leaves` mean all."""


class BlockReply(PeerReply, frozen=True, tag=172):
    """OK if all records are stored."""

    not_new: Annotated[list[Small], Meta(max_length=BLOCK_RECORDS_MAX)] = []
    """The places of the records whose keys existed."""


class WriteBlock(PeerRequest, frozen=True, tag=171):
    """Merge each record in `body`, an encoded list of (storage key, record)."""

    body: Body

    replies = (BlockReply,)
    is_light = True
