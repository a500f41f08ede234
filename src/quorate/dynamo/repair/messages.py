"""The messages of anti-entropy. Buckets with the same replicas share Merkle trees, and the field `n` identifies such a
group of buckets (`dynamo.ring.schemes`)."""

from itertools import chain
from typing import Annotated, Final

from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import BULK_RECORDS_MAX, EXCHANGE_KEYS_MAX, EXCHANGE_LEAVES_MAX, JOURNAL_SEGMENTS_MAX
from quorate.base.ranges import Body, Bound, Count, Hash, Partition, Partitions, Small, StorageKey, Sums
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerReply, PeerRequest

_ENTRY_OVERHEAD_BYTES: Final = 12
"""Maximum encoding overhead of a key with its record."""


class TreeRootsReply(PeerReply, frozen=True, tag=19):
    """Lists the partitions whose roots differ, and those that cannot be compared now (`unhashed`)."""

    differing: Partitions
    unhashed: Partitions
    """The partitions that cannot be compared now, for example because a tree is being rebuilt."""
    unfilled: Partitions = []
    """The partitions that the replying node is still bootstrapping."""

    def check(self, checks: Checks) -> None:
        checks.partitions(self.differing + self.unhashed + self.unfilled)


class TreeRoots(PeerRequest, frozen=True, tag=18):
    """Asks a peer to compare the Merkle roots of `partitions`. `roots` has 8 big-endian bytes for each."""

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partitions: Partitions
    roots: Sums

    replies = (TreeRootsReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions(self.partitions)


class TreeSumsReply(PeerReply, frozen=True, tag=21):
    """Lists the tree nodes whose hashes differ."""

    differing: Partitions


class TreeSums(PeerRequest, frozen=True, tag=20):
    """Asks a peer to compare `nodes` in the tree level that is `width` nodes wide. `sums` has their 8-byte hashes."""

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partition: Partition
    width: Small
    nodes: Partitions
    sums: Sums

    replies = (TreeSumsReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])


class LeafKeysReply(PeerReply, frozen=True, tag=23):
    """Answers `LeafKeys` with the `records` that the asker lacks or holds differently, and the keys `wanted` from it.

    A full reply stops early, at the storage key `covered`. If `covered` is empty, the reply covers the whole range.
    """

    records: Annotated[list[tuple[StorageKey, Body]], Meta(max_length=BULK_RECORDS_MAX)]
    """There are at most `EXCHANGE_RECORDS_MAX` records, unless the request was a `FillKeys`."""
    wanted: Annotated[list[StorageKey], Meta(max_length=EXCHANGE_KEYS_MAX)]
    """The keys whose records the replying node needs from the asker."""
    covered: Bound
    """The last storage key that this reply covers. Empty if it covers the whole range."""

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        records_bytes = sum(map(len, chain.from_iterable(self.records))) + _ENTRY_OVERHEAD_BYTES * len(self.records)
        return LIGHT_BYTES + records_bytes + sum(map(len, self.wanted)) + _ENTRY_OVERHEAD_BYTES * len(self.wanted)

    def check(self, checks: Checks) -> None:
        checks.keys([key for key, _ in self.records])


class LeafKeys(PeerRequest, frozen=True, tag=22):
    """Lists (storage key, digest) of the sender's records in some `leaves`, in key order, with `after` < key ≤ `upto`.

    An empty `upto` means the end of the partition.
    """

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partition: Partition
    leaves: Partitions
    after: Bound
    """The storage key after which the compared range starts."""
    upto: Bound
    """The last storage key of the compared range. Empty means the end of the partition."""
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]
    """The storage key and digest of each of the sender's records in the range."""

    replies = (LeafKeysReply,)

    def check(self, checks: Checks) -> None:
        _check_range(self, checks)


class FillKeys(PeerRequest, frozen=True, tag=170):
    """Asks for the records that the sender lacks in a partition that it is bootstrapping. The fields are those of
    `LeafKeys`, but an empty `leaves` means all leaves."""

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partition: Partition
    leaves: Partitions
    after: Bound
    """The storage key after which the compared range starts."""
    upto: Bound
    """The last storage key of the compared range. Empty means the end of the partition."""
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]
    """The storage key and digest of each of the sender's records in the range."""

    replies = (LeafKeysReply,)

    def check(self, checks: Checks) -> None:
        _check_range(self, checks)


class ChosenKeys(PeerRequest, frozen=True, tag=236):
    """Asks a peer to compare only the records of `keys`. Unlike `LeafKeys`, this needs no scan of the range."""

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partition: Partition
    leaves: Partitions
    after: Bound
    """The storage key after which the compared range starts."""
    upto: Bound
    """The last storage key of the compared range. Empty means the end of the partition."""
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]
    """The storage key and digest of each of the sender's records in the range."""
    keys: Annotated[list[StorageKey], Meta(max_length=EXCHANGE_KEYS_MAX)]

    replies = (LeafKeysReply,)

    def check(self, checks: Checks) -> None:
        _check_range(self, checks)
        checks.keys(self.keys)


class RecentKeysReply(PeerReply, frozen=True, tag=238):
    """Answers `RecentKeys` with the replier's digests of the keys that either node has changed recently."""

    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]
    remainders: Annotated[list[Hash], Meta(max_length=EXCHANGE_LEAVES_MAX)]
    """For each requested leaf, the hash of its records other than those in `entries`. Empty if the replying node is
    rebuilding its tree."""

    def check(self, checks: Checks) -> None:
        checks.keys([key for key, _ in self.entries])


class RecentKeys(PeerRequest, frozen=True, tag=237):
    """Lists the sender's most recently changed keys: up to `depth` for each of `leaves` (`recent_changes`)."""

    n: Count
    """The scheme of the tree: the group of buckets that it covers."""
    partition: Partition
    leaves: Annotated[list[Partition], Meta(max_length=EXCHANGE_LEAVES_MAX)]
    depth: Annotated[int, Meta(ge=1, le=JOURNAL_SEGMENTS_MAX)]
    keys: Annotated[list[StorageKey], Meta(max_length=EXCHANGE_KEYS_MAX)]

    replies = (RecentKeysReply,)

    def check(self, checks: Checks) -> None:
        checks.partitions([self.partition])
        checks.keys(self.keys)


KeyList = LeafKeys | FillKeys | ChosenKeys


def _check_range(message: KeyList, checks: Checks) -> None:
    checks.partitions([message.partition])
    prefix = message.partition.to_bytes(2, "big")
    if any(bound and not bound.startswith(prefix) for bound in (message.after, message.upto)):
        raise PeerError(f"a peer asked about keys outside of partition {message.partition}")
