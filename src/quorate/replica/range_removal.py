"""Removes all records of one bucket in one partition with a single write, a range deletion.

The partition's hash tree must lose exactly the digests of those records. Leaves are XOR sums, so reading the *smaller*
side is enough. If the bucket has 99,000 records and others have 1,000, the bucket's part of a leaf is the leaf XOR the
digests of those 1,000. Both are taken at one instant, so writes to other buckets can continue during the scan. A write
to the bucket itself cancels the removal.

The journal does not list the removed keys. Instead, the partition's checkpoint is discarded before the deletion, and
saved after it. A crash in between causes a rebuild of that partition.

Pages and timers are left to their collectors, as after any removal. Index rows are not, so the bucket must have none.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.store.journal import checkpoint_key
from quorate.dynamo.store.merkle import HashTree
from quorate.replica.sizes.meter import Meter
from quorate.replica.sizes.tally import Tally
from quorate.replica.storage import NodeStorage
from quorate.replica.streamer import RangeStreamer, partition_range, range_of
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import unpack

_CACHED_KEYS_PER_STEP: Final = 2_048


class RangeRemoval:
    """One attempt to remove the records under `prefix`, which names a partition and a stored bucket."""

    def __init__(self, storage: NodeStorage, streamer: RangeStreamer, prefix: bytes) -> None:
        self._storage = storage
        self._trees = storage.trees
        self._streamer = streamer
        self._prefix = prefix
        self._partition = prefix[0] << 8 | prefix[1]
        self._sums = HashTree(storage.trees.leaf_count)
        self.removed = Tally(prefix)
        """The counters of the records under the prefix."""

    async def run(self, is_allowed: Callable[[], bool], on_read: Callable[[int], None]) -> bool:
        """Returns False if nothing was removed. Raises `StorageError`.

        `on_read` gets the number of rows in each block. The bucket stays in `RecordCache.excluded` until the caller
        clears that, after the last partition.
        """
        trees = self._trees
        await self._exclude_from_cache()
        self._storage.commits.write_range(*partition_range(self._partition, self._partition + 1))
        is_exact = self._partition not in trees.inexact_partitions()
        trees.unchanged_prefix = self._prefix
        try:
            await self._measure(is_exact, on_read)
            if not trees.unchanged_prefix or not is_allowed():
                return False
        except StorageError:
            return False  # The damage may be in another bucket, and must not block this one.
        finally:
            trees.unchanged_prefix = b""
        self._delete(is_exact)
        return True

    async def _exclude_from_cache(self) -> None:
        cache = self._storage.cache
        bucket = self._prefix[3:]
        if bucket in cache.excluded:
            return
        cache.excluded.add(bucket)
        keys = cache.list_keys()
        for first in range(0, len(keys), _CACHED_KEYS_PER_STEP):
            for key in keys[first : first + _CACHED_KEYS_PER_STEP]:
                if bucket_of_storage_key(key) == bucket:
                    cache.forget(key)
            await self._streamer.step()

    async def _measure(self, is_exact: bool, on_read: Callable[[int], None]) -> None:
        """Set `_sums` and `removed`."""
        trees = self._trees
        sizes = self._storage.sizes.partitions[self._partition]
        own = sizes.tallies.get(self._prefix) if sizes.recount_from is None else None
        scheme = trees.scheme_of(self._prefix)
        if own is not None:
            self.removed.load(own.saved()[1])
        is_larger = own is not None and 2 * _bytes_of(own) > sum(map(_bytes_of, sizes.tallies.values()))
        if is_larger and is_exact:
            self._sums = trees.forests[scheme].tree(self._partition)
            blocks = self._streamer.blocks(
                partition_range(self._partition, self._partition + 1),
                lambda prefix: prefix != self._prefix and trees.scheme_of(prefix) == scheme,
                without=range_of(self._prefix),
            )
        else:
            blocks = self._streamer.blocks(range_of(self._prefix))
        meter = Meter()
        async for rows in blocks:
            on_read(len(rows))
            for key, stored in rows:
                digest, _, body = unpack(key, stored)
                self._sums.toggle(key, digest)
                if own is None:
                    meter.read(key, body)
                    self.removed.add(meter.slot_ms(), 1, meter.size_bytes)

    def _delete(self, is_exact: bool) -> None:
        storage = self._storage
        storage.commits.delete_range(*range_of(self._prefix), _bytes_of(self.removed), checkpoint_key(self._partition))
        for key in [key for key in storage.consensus_records.open if key.startswith(self._prefix)]:
            del storage.consensus_records.open[key]
        if is_exact:
            self._trees.forests[self._trees.scheme_of(self._prefix)].subtract(self._partition, self._sums)
            self._subtract_sizes()
        else:
            self._trees.rebuild(self._partition)
        for listener in self._trees.journal.on_unlogged_change:
            listener(self._partition)
        storage.commits.wait(False, no_waiter, None)

    def _subtract_sizes(self) -> None:
        counters = self._storage.sizes
        sizes = counters.partitions[self._partition]
        tally = sizes.tallies.get(self._prefix) or sizes.tallies.get(sizes.shared_prefix(self._prefix))
        if tally is None or sizes.recount_from is not None or tally.expired_ms < self.removed.expired_ms:
            counters.invalidate(self._partition)
            return
        tally.subtract(self.removed)
        sizes.drop_if_empty(tally)
        counters.changes += 1


def _bytes_of(tally: Tally) -> int:
    return tally.live_bytes + tally.dead_bytes
