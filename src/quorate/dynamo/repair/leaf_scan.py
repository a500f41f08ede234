"""Goes through the records in some leaves of a hash tree. Both sides of an exchange do this.

A leaf's keys are spread over its partition, so the partition is scanned, one chunk in each turn of the event loop. The
records in the wanted leaves are checked against their checksums. A damaged one is reported and counts as absent, so
that the peer sends it.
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
from quorate.dynamo.repair.merkle import leaf_of
from quorate.dynamo.repair.reconcile import range_of_partition
from quorate.net.waits import admission, pause
from quorate.storage.envelope import unpack

See = Callable[[bytes, int, bytes], bool]
"""(storage key, digest, body) of a record in key order → is there room for more?"""


class LeafScan:
    """Some leaves of the tree of one partition and one n. Leaf numbers are within the tree."""

    def __init__(self, parts: Parts, n: int, partition: int, leaves: Sequence[int], is_transfer: bool) -> None:
        """A transfer has its own pace, and empty `leaves` then mean all leaves."""
        self._ports = parts.ports
        self._load = parts.load
        self._storage = parts.storage
        self._n = n
        self._partition = partition
        self._is_transfer = is_transfer
        self._leaves = frozenset(leaves) if leaves or not is_transfer else None

    async def go_through(self, after: bytes, upto: bytes, see: See) -> bytes:
        """Show `see` the records above `after`, up to `upto` (empty: to the partition's end), in key order.

        Returns how far it came: `upto` if to the end of the range, else the last key that was looked at. It stops when
        `see` says so and after `EXCHANGE_SCANNED_RECORDS_MAX` records. Raises `StorageError`.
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
        """(records looked at, the last of them or empty if that was the end of the range, is there room for more?)"""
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
        """(the prefix of all storage keys of its bucket, whether they are in this tree); no prefix if it is no key."""
        trees = self._storage.trees
        if not is_storage_key(key, trees.partitions):
            return b"", False
        return key[: 3 + key[2]], trees.scheme_of(key) == self._n and not self._storage.discards(key)
