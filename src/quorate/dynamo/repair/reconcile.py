"""Decides which records two replicas must exchange, once their trees have shown where they differ.

The asker lists the digests of its records in a range, and the responder compares them with its own. It sends the
records that the asker lacks, and requests those that it lacks itself. If the digests of a key differ, it does both.
"""

from collections.abc import Sequence

from quorate.base.errors import PeerError
from quorate.base.keyspace import prefix_end, storage_key
from quorate.storage.record_cache import Stored

Entry = tuple[bytes, int]
"""A storage key and the digest of its record."""


class KeyListComparison:
    """Compares the responder's records, one at a time, with the asker's list."""

    def __init__(self, theirs: Sequence[Entry]) -> None:
        self._peer_digests_by_key = dict(theirs)

    def lacks(self, key: bytes, digest: int) -> bool:
        """True unless the asker has listed `key` with this `digest`. Call this once for each local record."""
        held = self._peer_digests_by_key.get(key)
        if held == digest:
            del self._peer_digests_by_key[key]
            return False
        return True

    def lacking(self, records: Sequence[tuple[bytes, Stored]]) -> list[tuple[bytes, bytes]]:
        """The keys and bodies of those `records` that the asker `lacks`."""
        listed = self._peer_digests_by_key
        return [(key, stored[2]) for key, stored in records if key not in listed or self.lacks(key, stored[0])]

    def wanted_keys(self, covered: bytes) -> list[bytes]:
        """The asker's keys that are missing or different here, up to the key `covered` (empty: no limit).

        Call this after passing every local record in that range to `lacks`.
        """
        return [key for key in self._peer_digests_by_key if not covered or key <= covered]


def check_listing(entries: Sequence[Entry], after: bytes, upto: bytes) -> None:
    """Raise `PeerError` unless the keys of `entries` ascend, with `after` < key ≤ `upto` (empty: no upper bound)."""
    last = after
    for key, _ in entries:
        if key <= last:
            raise PeerError("a peer listed keys out of order")
        last = key
    if entries and upto and last > upto:
        raise PeerError("a peer listed a key beyond the range that it asked about")


def range_of_partition(partition: int) -> tuple[bytes, bytes]:
    """The bounds (start, end) such that start ≤ key < end holds for exactly the storage keys of a partition."""
    return partition.to_bytes(2, "big"), (partition + 1).to_bytes(2, "big")


def bounds_of_bucket(partition: int, bucket: bytes) -> tuple[bytes, bytes]:
    """The bounds (after, upto) such that after < key ≤ upto holds for exactly the keys of `bucket` in `partition`.

    Neither bound is itself a storage key, because a storage key has at least one byte after the bucket's name.
    """
    after = storage_key(partition, bucket, b"")
    return after, prefix_end(after)
