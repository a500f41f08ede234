"""Scans the records in some leaves of a Merkle tree. Both nodes of an anti-entropy exchange use it.

A leaf's keys are spread over its partition. So unless the keys that differ are known (`recent_changes`), the whole
partition is read, in slices. A damaged record is reported and counts as absent, so that the peer sends its copy.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import is_storage_key, prefix_end
from quorate.base.limits import (
    BLOCK_BYTES_MAX,
    EXCHANGE_SCANNED_RECORDS_MAX,
    SCAN_CHUNK_RECORDS,
    SCAN_RECORDS_PER_OPERATION,
)
from quorate.base.ports import Space
from quorate.dynamo.parts import Parts
from quorate.dynamo.repair.reconcile import range_of_partition
from quorate.dynamo.store.merkle import leaf_of
from quorate.net.waits import admission, pause
from quorate.storage.envelope import unpack
from quorate.storage.record_cache import Stored
from quorate.storage.scans import Cursor

_SCAN_MS_MAX: Final = 2_000
"""A scan stops after this time, so that even on a slow disk the reply is sent before the request times out."""
_LOOKUPS_PER_STEP: Final = 8
"""How many keys are looked up before other work may run."""

Records = list[tuple[bytes, Stored]]
Visitor = Callable[[Records], bytes]
"""Called with each slice of records, in key order. To end the scan, it returns the last key that it has used."""


class LeafScan:
    """Reads the records that belong to some leaves of a partition's Merkle tree.

    `n` selects the tree (`dynamo.ring.schemes`). Usually it is the tree of the buckets with n replicas.
    """

    def __init__(
        self, parts: Parts, n: int, partition: int, leaves: Sequence[int], is_transfer: bool, block_records: int
    ) -> None:
        """`is_transfer` is true if the scan serves a bootstrap. It then has a separate rate limit, reads
        `block_records` at a time, and reads all leaves if `leaves` is empty."""
        self._ports = parts.ports
        self._load = parts.load
        self._storage = parts.storage
        self._scheme = n
        self._partition = partition
        self._is_transfer = is_transfer
        self._slice_records = block_records if is_transfer else SCAN_CHUNK_RECORDS
        has_all = len(leaves) == parts.storage.trees.leaf_count or (is_transfer and not leaves)
        self._leaves = None if has_all else frozenset(leaves)

    async def visit_records(self, after: bytes, upto: bytes, see: Visitor, keys: list[bytes] | None = None) -> bytes:
        """Call `see` for the records with `after` < key ≤ `upto`. An empty `upto` means the partition's end.

        If `keys` is given, only those keys are read.

        Returns `upto` if the range is complete, and otherwise the last key read: the scan ends early when `see` returns
        a key, and when it has reached its limit of records or time. Raises `StorageError`.
        """
        start, end = range_of_partition(self._partition)
        start = after + b"\x00" if after else start
        end = upto + b"\x00" if upto else end
        if keys is None:
            return await self._scan_range(Cursor(self._ports.engine, Space.DATA, start, end), see) or upto
        return await self._look_up_keys(sorted(key for key in keys if start <= key < end), see) or upto

    async def _scan_range(self, cursor: Cursor, see: Visitor) -> bytes:
        """Scan a range of keys. Returns the key at which the scan ended early, or b""."""
        count = 0
        deadline_ms = self._ports.clock.monotonic_ms() + _SCAN_MS_MAX
        while True:
            if self._is_transfer:
                await self._load.transfers.step()
            if not count:
                self._storage.commits.flush()
            rows = cursor.read(self._slice_records, BLOCK_BYTES_MAX)
            last = self._visit_rows(rows, see)
            count += len(rows)
            if not self._is_transfer:
                await admission(self._ports, self._load.background, 1 + len(rows) // SCAN_RECORDS_PER_OPERATION)
            if cursor.rest_ms or not (self._is_transfer or last or cursor.is_done):
                await pause(self._ports, cursor.rest_ms)
            if last or cursor.is_done:
                return last
            if count >= EXCHANGE_SCANNED_RECORDS_MAX or self._ports.clock.monotonic_ms() >= deadline_ms:
                return rows[-1][0]
            prefix, is_compared = self._bucket_prefix_and_coverage(rows[-1][0])
            if prefix and not is_compared and rows[0][0].startswith(prefix):
                cursor.release()  # Skip the rest of a large bucket that is deleted, or belongs to another tree.
                cursor.position = prefix_end(prefix)

    async def _look_up_keys(self, keys: list[bytes], see: Visitor) -> bytes:
        """Read only the given `keys`. Returns the key at which the reading ended early, or b""."""
        for first in range(0, len(keys), _LOOKUPS_PER_STEP):
            if first:
                await pause(self._ports, 0)
            chunk = keys[first : first + _LOOKUPS_PER_STEP]
            await self._storage.cold_reads.rows(Space.DATA, chunk)
            self._storage.commits.flush()
            rows = zip(chunk, self._ports.engine.get_many(Space.DATA, chunk), strict=True)
            if last := self._visit_rows([(key, stored) for key, stored in rows if stored is not None], see):
                return last
        return b""

    def _visit_rows(self, rows: list[tuple[bytes, bytes]], see: Visitor) -> bytes:
        """Call `see` with the rows in the selected leaves. Returns the key at which it stopped the scan, or b""."""
        records: Records = []
        for key, stored in self._select_rows(rows) if rows else ():
            try:
                records.append((key, unpack(key, stored)))
            except DamagedRecord:
                # The scan reads a snapshot, so report the damage only if the row has not been overwritten since.
                if self._storage.commits.get(key) == stored:
                    self._storage.records.on_damaged(key)
        return see(records) if records else b""

    def _select_rows(self, rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        prefix, is_compared = self._bucket_prefix_and_coverage(rows[0][0])
        if is_compared and rows[-1][0].startswith(prefix):
            selected = rows
        else:
            selected = []
            for row in rows:
                if not (prefix and row[0].startswith(prefix)):
                    prefix, is_compared = self._bucket_prefix_and_coverage(row[0])
                if is_compared:
                    selected.append(row)
        leaves = self._leaves
        leaf_count = self._storage.trees.leaf_count
        return selected if leaves is None else [row for row in selected if leaf_of(row[0], leaf_count) in leaves]

    def _bucket_prefix_and_coverage(self, key: bytes) -> tuple[bytes, bool]:
        """Return the key's prefix up to its bucket name (empty if malformed), and whether this tree covers that
        bucket."""
        trees = self._storage.trees
        if not is_storage_key(key, trees.partitions):
            return b"", False
        return key[: 3 + key[2]], trees.scheme_of(key) == self._scheme and not self._storage.discards(key)
