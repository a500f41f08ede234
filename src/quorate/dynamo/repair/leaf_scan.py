"""Scans the records in some leaves of a Merkle tree. Both nodes of an anti-entropy exchange use it.

A leaf's keys are spread over its partition, so the whole partition is read, one chunk in each iteration of the event
loop. A damaged record is reported and counts as absent, so that the peer sends its copy.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import (
    BLOCK_RECORDS_MAX,
    EXCHANGE_SCANNED_RECORDS_MAX,
    SCAN_CHUNK_BYTES,
    SCAN_CHUNK_RECORDS,
    SCAN_RECORDS_PER_OPERATION,
)
from quorate.base.ports import Space
from quorate.dynamo.parts import Parts
from quorate.dynamo.repair.reconcile import range_of_partition
from quorate.dynamo.store.merkle import leaf_of
from quorate.net.waits import admission, pause
from quorate.storage.envelope import unpack

See = Callable[[bytes, int, bytes], bool]
"""Called with (storage key, digest, encoded record) of each record in key order. Returns False to end the scan."""


class LeafScan:
    """Scans some leaves of a partition's tree. `n` says which tree: usually that of the buckets with n replicas."""

    def __init__(self, parts: Parts, n: int, partition: int, leaves: Sequence[int], is_transfer: bool) -> None:
        """`is_transfer` marks a scan for a bootstrap. It has its own rate limit, and reads all leaves if none are
        given."""
        self._ports = parts.ports
        self._load = parts.load
        self._storage = parts.storage
        self._n = n
        self._partition = partition
        self._is_transfer = is_transfer
        self._leaves = frozenset(leaves) if leaves or not is_transfer else None

    async def go_through(self, after: bytes, upto: bytes, see: See) -> bytes:
        """Pass the records with `after` < key ≤ `upto` to `see`. An empty `upto` means the partition's end.

        Returns `upto` if the range is complete, and otherwise the last key read: the scan ends early when `see` returns
        False, and after `EXCHANGE_SCANNED_RECORDS_MAX` records. Raises `StorageError`.
        """
        looked_at = 0
        while looked_at < EXCHANGE_SCANNED_RECORDS_MAX:
            if self._is_transfer:
                await self._load.transfers.step()
            count, last, more = self._chunk(after, upto, see)
            if not self._is_transfer:
                await admission(self._ports, self._load.background, 1 + count // SCAN_RECORDS_PER_OPERATION)
            if not last:
                return upto
            looked_at += count
            after = last
            if not more:
                break
            if not self._is_transfer:
                await pause(self._ports, 0)
        return after

    def _chunk(self, after: bytes, upto: bytes, see: See) -> tuple[int, bytes, bool]:
        """Read one chunk. Returns the record count, the last key (empty at the end), and whether `see` wants more."""
        start, end = range_of_partition(self._partition)
        self._storage.commits.flush()
        leaves, leaf_count = self._leaves, self._storage.trees.leaf_count
        count_max = BLOCK_RECORDS_MAX if self._is_transfer else SCAN_CHUNK_RECORDS
        count = size_bytes = 0
        prefix, is_compared = b"", False
        for key, stored in self._ports.engine.scan(
            Space.DATA, after + b"\x00" if after else start, upto + b"\x00" if upto else end
        ):
            count += 1
            size_bytes += len(stored)
            if not (prefix and key.startswith(prefix)):
                prefix, is_compared = self._bucket_of(key)
            if is_compared and (leaves is None or leaf_of(key, leaf_count) in leaves):
                try:
                    digest, _, body = unpack(key, stored)
                except DamagedRecord:
                    self._storage.records.on_damaged(key)
                else:
                    if not see(key, digest, body):
                        return count, key, False
            if count >= count_max or size_bytes >= SCAN_CHUNK_BYTES:
                return count, key, True
        return count, b"", True

    def _bucket_of(self, key: bytes) -> tuple[bytes, bool]:
        """Return the key's prefix up to its bucket name (empty if malformed), and whether this tree covers that
        bucket."""
        trees = self._storage.trees
        if not is_storage_key(key, trees.partitions):
            return b"", False
        return key[: 3 + key[2]], trees.scheme_of(key) == self._n and not self._storage.discards(key)
