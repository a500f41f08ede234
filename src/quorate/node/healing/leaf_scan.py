"""Going through what this node stores of some leaves of a hash tree: both sides of an exchange do it.

A leaf is a set of keys all over its partition, so the partition is scanned, chunk by chunk, with turns of the loop
between and as fast as background work is admitted. Records in other leaves are passed over unread. The others are
checked against their checksums; a damaged one is reported and counts as not there, so that the peer sends it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.core.envelope import unpack
from quorate.core.errors import DamagedRecord
from quorate.core.keyspace import is_storage_key
from quorate.core.limits import (
    EXCHANGE_SCANNED_RECORDS_MAX,
    SCAN_CHUNK_BYTES,
    SCAN_CHUNK_RECORDS,
    SCAN_RECORDS_PER_OPERATION,
)
from quorate.core.merkle.reconcile import range_of_partition
from quorate.core.merkle.trees import leaf_of
from quorate.core.ports import Space
from quorate.node.load import Load
from quorate.node.peers.steps import admission, pause
from quorate.node.ports import Ports
from quorate.node.storage.storage import Storage

See = Callable[[bytes, int, bytes], bool]
"""(storage key, digest, body) of a record in key order → is there room for more?"""


class LeafScan:
    """Some leaves of the tree of one partition and one n. Leaf numbers are within the tree."""

    __slots__ = ("_leaf_count", "_leaves", "_load", "_n", "_partition", "_partitions", "_ports", "_storage")

    def __init__(
        self, ports: Ports, load: Load, storage: Storage, n: int, partition: int, leaves: Sequence[int]
    ) -> None:
        self._ports = ports
        self._load = load
        self._storage = storage
        self._n = n
        self._partition = partition
        self._leaf_count = storage.trees.leaf_count
        self._partitions = storage.trees.partitions
        self._leaves = bytearray(self._leaf_count)
        for leaf in leaves:
            self._leaves[leaf] = 1

    async def go_through(self, after: bytes, upto: bytes, see: See) -> bytes:
        """Show `see` the records above `after`, up to `upto` (empty: to the partition's end), in key order.

        Returns how far it came: `upto` if to the end of the range, else the last key that was looked at. It stops when
        `see` says so and after `EXCHANGE_SCANNED_RECORDS_MAX` records. Raises `StorageError`.
        """
        looked_at = 0
        while looked_at < EXCHANGE_SCANNED_RECORDS_MAX:
            count, last, more = self._chunk(after, upto, see)
            await admission(self._ports, self._load.background, 1 + count // SCAN_RECORDS_PER_OPERATION)
            if not last:
                return upto
            looked_at += count
            after = last
            if not more:
                break
            await pause(self._ports, 0)
        return after

    def _chunk(self, after: bytes, upto: bytes, see: See) -> tuple[int, bytes, bool]:
        """(records looked at, the last of them or empty if that was the end of the range, is there room for more?)"""
        start, end = range_of_partition(self._partition)
        self._storage.commits.flush()
        count = size_bytes = 0
        for key, stored in self._ports.engine.scan(
            Space.DATA, after + b"\x00" if after else start, upto + b"\x00" if upto else end
        ):
            count += 1
            size_bytes += len(stored)
            if self._is_of_these(key) and not self._show(key, stored, see):
                return count, key, False
            if count >= SCAN_CHUNK_RECORDS or size_bytes >= SCAN_CHUNK_BYTES:
                return count, key, True
        return count, b"", True

    def _is_of_these(self, key: bytes) -> bool:
        if not self._leaves[leaf_of(key, self._leaf_count)] or not is_storage_key(key, self._partitions):
            return False
        return self._storage.trees.scheme_of(key) == self._n and not self._storage.discards(key)

    def _show(self, key: bytes, stored: bytes, see: See) -> bool:
        try:
            digest, _, body = unpack(key, stored)
        except DamagedRecord:
            self._storage.records.on_damaged(key)
            return True
        return see(key, digest, body)
