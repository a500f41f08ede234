"""Finds the keys that make two replicas' leaves differ, without a scan of their partition.

The most likely candidates are the keys that either replica changed most recently (`dynamo.store.journal`). Both
replicas read these records, and XOR their digests out of the leaf's hash. If the results, the *remainders*, are equal,
no other key differs. So a short, stale or damaged journal can force a scan, but cannot hide a difference.
"""

from collections.abc import Sequence
from typing import Final

from quorate.base.limits import JOURNAL_SEGMENTS_MAX, SCAN_CHUNK_BYTES, SCAN_RECORDS_PER_OPERATION
from quorate.base.ports import Space
from quorate.dynamo.parts import Parts
from quorate.dynamo.store.merkle import leaf_of
from quorate.net.messages import ABSENT_DIGEST
from quorate.net.waits import admission, pause

SEARCH_DEPTHS: Final = (1, 4, JOURNAL_SEGMENTS_MAX)
"""How far back each successive search for recent changes goes. It reads at most this many of the journal's lists of
changed keys, and takes at most this many keys for each leaf."""
_KEYS_PER_STEP: Final = 4_096
"""How many keys are sorted into leaves before other work may run."""


class RecentChanges:
    """Searches this replica's recently changed keys in some `leaves` of a tree. Its methods raise `StorageError`."""

    def __init__(self, parts: Parts, n: int, partition: int, leaves: Sequence[int]) -> None:
        self._ports = parts.ports
        self._load = parts.load
        self._storage = parts.storage
        self._trees = parts.storage.trees
        self._scheme = n
        self._partition = partition
        self._leaves = leaves

    async def latest_keys(self, depth: int) -> list[bytes]:
        """Return up to `depth` of this node's most recently changed keys in each leaf."""
        journal = self._trees.journal
        found: dict[int, dict[bytes, None]] = {leaf: {} for leaf in self._leaves}
        rows = journal.segment_rows(self._partition, depth)
        await self._group_by_leaf(found, journal.keys[self._partition][::-1], depth)
        for row in rows:
            if any(len(keys) < depth for keys in found.values()):
                await self._storage.cold_reads.rows(Space.META, [row])
                await self._group_by_leaf(found, journal.read_segment(row)[::-1], depth)
        return [key for keys in found.values() for key in keys]

    async def split_leaves(self, keys: list[bytes]) -> tuple[dict[bytes, int], list[int]] | None:
        """Return the digests of the records of `keys`, and for each leaf the hash of its other records. Returns None if
        the tree is being rebuilt."""
        by_leaf: dict[int, dict[bytes, None]] = {leaf: {} for leaf in self._leaves}
        await self._group_by_leaf(by_leaf, keys, 2 * SEARCH_DEPTHS[-1])
        await admission(self._ports, self._load.background, 1 + len(keys) // SCAN_RECORDS_PER_OPERATION)
        digests = {}
        remainders = []
        size_bytes = 0
        for leaf, leaf_keys in by_leaf.items():
            if size_bytes >= SCAN_CHUNK_BYTES:
                size_bytes = 0
                await pause(self._ports, 0)
            await self._storage.cold_reads.rows(Space.DATA, list(leaf_keys))
            # Read the records and their leaf's hash without an `await` in between, so that they match.
            records = self._storage.records.read_many(list(leaf_keys))
            if not self._trees.ready(self._partition, self._scheme):
                return None
            remainder = self._trees.forests[self._scheme].leaf(self._partition, leaf)
            for key, stored in zip(leaf_keys, records, strict=True):
                digests[key] = ABSENT_DIGEST if stored is None else stored[0]
                if stored is not None:
                    remainder ^= stored[0]
                    size_bytes += len(stored[2])
            remainders.append(remainder)
        return digests, remainders

    async def _group_by_leaf(self, by_leaf: dict[int, dict[bytes, None]], keys: list[bytes], keys_max: int) -> None:
        """Sort `keys` into `by_leaf`, up to `keys_max` for each leaf. Keys of other leaves or trees are ignored."""
        trees = self._trees
        prefix = self._partition.to_bytes(2, "big")
        for count, key in enumerate(keys, 1):
            held = by_leaf.get(leaf_of(key, trees.leaf_count))
            if (
                held is not None
                and len(held) < keys_max
                and key.startswith(prefix)
                and trees.scheme_of(key) == self._scheme
            ):
                held[key] = None
            if not count % _KEYS_PER_STEP:
                await pause(self._ports, 0)
