"""Stores a block of records from another node, with one look-up, one write batch and one fsync.

A record is stored unchanged if its key is absent here, and `Storage.queue_new` accepts it.
All other records go through `Storage.merge`, a few in each step.
So do the records of a bucket with a secondary index, because indexing a whole block would take too long.

Invariant: nothing else runs between the look-up and the writes that rely on it, so no client's write is overwritten.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import BLOCK_BYTES_MAX, EXCHANGE_RECORDS_MAX
from quorate.base.ports import Engine, Space
from quorate.base.steps import Wait
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.store.storage import Storage
from quorate.storage.commit_queue import no_waiter

log = logging.getLogger(__name__)

Block = Sequence[tuple[bytes, bytes]]
"""Pairs of a storage key and its encoded record."""


def may_have_pages(storage: Storage, block: Block) -> bool:
    """False if no record of `block` refers to pages. One search of all bodies is cheaper than one for each."""
    return storage.values.may_have_pages(b"".join([body for _, body in block]))


def _runs_of_one_bucket(keys: list[bytes]) -> list[Sequence[int]]:
    """Group the indexes of neighbouring keys that have the same partition and bucket."""
    lowest = min(keys, default=b"")
    if lowest and max(keys).startswith(lowest[: 3 + lowest[2]]):
        return [range(len(keys))]
    return [list(run) for _, run in groupby(range(len(keys)), lambda place: keys[place][: 3 + keys[place][2]])]


class BlockMerge:
    """Merges one block of a peer's records into the local store."""

    def __init__(self, view: ClusterView, storage: Storage, block: Block, scanned: Engine | None = None) -> None:
        """Pass the engine as `scanned` if the keys are neighbours, of which this node probably has few. One short scan
        then replaces a look-up of each key."""
        self._scanned = scanned
        self._view = view
        self._storage = storage
        self._block = block
        self._needs_fsync = False
        self.stored = 0
        """The number of records that are stored as durably as their bucket demands."""
        self.unreadable = 0
        """The number of records that cannot be decoded, so that no later attempt can store them."""
        self.not_new: list[int] = []
        """The indexes of the records whose keys already existed here, or belong to a dropped bucket."""

    async def run(self, step: Callable[[], Awaitable[None]]) -> None:
        """Store the block. `step()` is awaited before each piece of work, and can abort the merge by raising."""
        cold_reads = self._storage.cold_reads
        keys = [key for key, _ in self._block]
        existing = None
        if self._scanned is not None and len(keys) > EXCHANGE_RECORDS_MAX:
            await step()
            existing = self._few_keys_between(self._scanned, min(keys), max(keys) + b"\0")
        if existing is None:
            await cold_reads.rows(Space.DATA, keys)
            await step()
        others = self._store_new_records(keys, existing)
        if self._needs_fsync:  # Ask in the batch that has the new records, so that their readers wait too.
            self._storage.commits.wait(True, no_waiter, None)
        count = len(self._block) - len(others)
        for first in range(0, len(others), EXCHANGE_RECORDS_MAX):
            places = others[first : first + EXCHANGE_RECORDS_MAX]
            if first or cold_reads.is_on:
                self._storage.commits.flush()
                await cold_reads.records([keys[place] for place in places], writes=True)
                await step()
            count += sum(self._merge_record(*self._block[place]) for place in places)
        if await Wait(self._commit):
            self.stored = count

    def _few_keys_between(self, engine: Engine, start: bytes, end: bytes) -> set[bytes] | None:
        """All stored or queued keys in a range. None if there are many, or the range cannot be read."""
        found = {key for key, _ in self._storage.commits.queued_between(start, end)}
        size_bytes = 0
        try:
            for key, stored in engine.scan(Space.DATA, start, end):
                found.add(key)
                size_bytes += len(stored)
                if len(found) > EXCHANGE_RECORDS_MAX or size_bytes > BLOCK_BYTES_MAX:
                    return None
        except StorageError:
            return None
        return found

    def _store_new_records(self, keys: list[bytes], existing: set[bytes] | None) -> list[int]:
        """Queue the records that need no merge, and return the indexes of the others."""
        storage = self._storage
        try:
            existing = self._existing_keys(keys) if existing is None else existing
        except StorageError:  # Merge the records one by one, so that an unreadable key does not block the others.
            self.not_new = list(range(len(keys)))
            return self.not_new
        are_distinct = len(set(keys)) == len(keys)
        queue_new = storage.queue_new
        others: list[int] = []
        for places in _runs_of_one_bucket(keys):
            bucket = self._view.bucket_of(keys[places[0]])
            is_dropped = self._view.discards(keys[places[0]])
            may_skip_merge = are_distinct and not storage.is_indexed(keys[places[0]])
            self._needs_fsync = self._needs_fsync or bucket.synced
            for place in places:
                key, body = self._block[place]
                if key in existing or is_dropped:
                    self.not_new.append(place)
                    others.append(place)
                elif not (may_skip_merge and queue_new(key, body, bucket)):
                    others.append(place)
        return others

    def _existing_keys(self, keys: list[bytes]) -> set[bytes]:
        found = zip(keys, self._storage.commits.get_many(keys), strict=True)
        return {key for key, stored in found if stored is not None}

    def _merge_record(self, key: bytes, body: bytes) -> bool:
        bucket = self._view.bucket_of(key)
        self._needs_fsync = self._needs_fsync or self._storage.must_sync_copy(bucket, body)
        try:
            self._storage.merge(key, body, bucket, no_waiter, None)
        except (PeerError, StorageError) as error:
            self.unreadable += isinstance(error, PeerError)
            log.error("could not merge a record from a peer (key %r): %s", key, error)
            return False
        return True

    def _commit(self, resume: Callable[[bool], None]) -> None:
        """Call `resume(durable)` once the block is committed. If an earlier batch has failed, this commit fails too."""
        self._storage.commits.wait(self._needs_fsync, lambda argument, durable: resume(durable), None)
        self._storage.commits.flush()  # Write now, so that the throttle of transfers measures this time too.
