"""A replica's records: reading them, merging peers' records into them, and writing them.

Each record is stored with a *marker*: the oldest of this node's ids in version vectors that a put of the key may reuse
(`dynamo.versions.actor`). Markers never leave this node.

A merge loses no sibling and no clock entry, and creates no version. A damaged record is reported, and never returned.
Every change updates the Merkle trees.
"""

import logging
from collections.abc import Callable
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.node_ports import Ports
from quorate.dynamo.store.trees import Trees
from quorate.dynamo.versions.actor import includes_own_writes
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import Record, encode_record, record_of_peer
from quorate.dynamo.versions.values import Values
from quorate.net.messages import ABSENT_DIGEST, NO_PREVIOUS
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.storage.record_cache import RecordCache, Stored
from quorate.storage.store_damage import StoreDamage

log: Final = logging.getLogger(__name__)


CommitCallback = Callable[[Any, bool], None]


class PreviousRecord:
    """The state of a key on this node before a put."""

    __slots__ = ("digest", "marker", "record")

    def __init__(self, record: Record | None, marker: int, digest: int) -> None:
        self.record: Final = record
        self.marker: Final = marker
        """The oldest actor that this node may reuse for the record, or 0 (`dynamo.versions.actor`)."""
        self.digest: Final = digest
        """The digest of the stored record, or `NO_PREVIOUS` if it is damaged or comes from hints."""

    def with_record(self, record: Record | None) -> PreviousRecord:
        return PreviousRecord(record, self.marker, self.digest)


class RecordStore:
    """Reads and writes records by storage key. Each write ends with a call of `callback(argument, durable)`."""

    def __init__(
        self,
        ports: Ports,
        commits: CommitQueue,
        cache: RecordCache,
        trees: Trees,
        hybrid_clock: HybridLogicalClock,
        values: Values,
    ) -> None:
        self._commits = commits
        self._cache = cache
        self._trees = trees
        self._hybrid_clock = hybrid_clock
        self._values = values
        self._clock = ports.clock
        self._count_event = ports.count
        self.damage = StoreDamage()

    def read(self, key: bytes, remember: bool = True) -> Stored | None:
        """Read a record and verify its checksum. Raises `DamagedRecord`, `StorageError`.

        Background work passes `remember=False`, so that it does not evict clients' records from the cache.
        """
        cached: Any = self._cache.get(key)  # Typed `Any`, or mypyc would unpack and repack the tuple.
        if cached is not None:
            return cached  # type: ignore[no-any-return]
        stored = self._commits.get(key)
        if stored is None:
            if self.damage.lost_ranges is not None:
                self.damage.lost_ranges.check_absent(key)
            return None
        found = self._unpack_and_verify(key, stored)
        if remember:
            self._cache.put(key, found)
        return found

    def read_many(self, keys: list[bytes]) -> list[Stored | None]:
        """Read many records, bypassing the cache. A damaged record counts as absent. Raises `StorageError`."""
        found: list[Stored | None] = []
        for place, stored in enumerate(self._commits.get_many(keys)):
            try:
                found.append(None if stored is None else self._unpack_and_verify(keys[place], stored))
            except DamagedRecord:
                found.append(None)
        return found

    def _unpack_and_verify(self, key: bytes, stored: bytes) -> Stored:
        try:
            found = unpack(key, stored)
        except DamagedRecord:
            self.on_damaged(key)
            raise
        if self._trees.counts_as_absent(key):
            self._trees.on_record_intact(key)
        return found

    def read_written(self, key: bytes, remember: bool = True) -> Stored | None:
        """Like `read`, but first flush any queued write of the key, so that a crash cannot undo what a reader has
        seen."""
        self._commits.write_if_queued(key)
        return self.read(key, remember)

    def on_damaged(self, key: bytes) -> None:
        """Report that the record under `key` failed its checksum. The Merkle trees drop it, so repair restores it."""
        self._count_event("records_damaged")
        self._cache.forget(key)
        if self._trees.on_record_damaged(key):
            log.error("a stored record is damaged, and will be repaired if another replica has it (key %r)", key)

    def previous(self, key: bytes) -> PreviousRecord:
        """Read the record that a put of `key` will update. A damaged record counts as absent. Raises `StorageError`."""
        try:
            stored = self.read(key)
        except DamagedRecord:
            return PreviousRecord(None, 0, NO_PREVIOUS)
        if stored is None:
            return PreviousRecord(None, 0, ABSENT_DIGEST)
        return PreviousRecord(self._decode_or_report(key, stored[2]), stored[1], stored[0])

    def _decode_or_report(self, key: bytes, body: bytes) -> Record | None:
        """Decode a stored record. If it is invalid despite a correct checksum, log that and return None, as if
        absent."""
        try:
            return self._values.decode(key, body)
        except msgspec.DecodeError as error:
            self._count_event("records_unreadable")
            log.error("a stored record cannot be read, and counts as lost (key %r): %s", key, error)
            return None

    def write(
        self,
        key: bytes,
        body: bytes,
        marker: int,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
        replaced: int,
    ) -> None:
        """Queue the write of an encoded record.

        `replaced` is the digest that `read` or `previous` has just returned for `key`, or `ABSENT_DIGEST` or
        `NO_PREVIOUS` if the record was absent or damaged.
        """
        self.queue(key, body, marker, replaced)
        self._commits.wait(synced, callback, argument)

    def queue(self, key: bytes, body: bytes, marker: int, replaced: int) -> None:
        """Queue the write of an encoded record, without a callback. The caller can queue many records, and then call
        `CommitQueue.wait` once."""
        digest = digest_of(key, body)
        self._trees.update(key, digest ^ replaced if replaced != NO_PREVIOUS else digest)
        old_body = self._cache.put(key, (digest, marker, body))
        if old_body is None:
            old_body = b"" if replaced in (ABSENT_DIGEST, NO_PREVIOUS) else self._uncached_body(key)
        self._values.note_write(key, old_body, body)
        self._commits.queue(key, pack(digest, marker, body))

    def _uncached_body(self, key: bytes) -> bytes:
        """Read again the record that a write replaces, which was too large for the cache or has bypassed it."""
        try:
            stored = self._commits.get(key)
            return b"" if stored is None else unpack(key, stored)[2]
        except StorageError:
            for listener in self._trees.on_unknown_change:
                listener(key[0] << 8 | key[1])
            return b""

    def queue_successor(self, key: bytes, body: bytes, previous_digest: int) -> bool:
        """The fast path of `merge`: queue a peer's record as it is, because it is the local record plus one write.

        Returns False, and queues nothing, if the local record does not have `previous_digest` or the peer's holds a
        collection or counter. Raises `PeerError`.
        """
        try:
            stored = self.read(key)
        except StorageError:
            return False
        if previous_digest != (ABSENT_DIGEST if stored is None else stored[0]):
            return False
        theirs = record_of_peer(body)
        if theirs.elements:
            return False
        self._values.note_next(key, b"" if stored is None else stored[2], theirs)
        self.queue(key, body, 0 if stored is None else stored[1], previous_digest)
        return True

    def merge(
        self,
        key: bytes,
        body: bytes,
        last_write_wins: bool,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
        previous_digest: int = NO_PREVIOUS,
        on_conflict: CommitCallback | None = None,
        flags: int = 0,
        is_record: bool = False,
        may_wait: bool = False,
    ) -> None:
        """Merge a peer's encoded record into the local one. Raises `PeerError` or `StorageError` before any write.

        - `previous_digest`: if the local record has this digest, `body` is that record plus one write, and replaces it.
        - `on_conflict`: if `Values.conflict` finds a conflict for these `flags`, `on_conflict((argument, conflict),
          durable)` is called instead of `callback`.
        - `is_record`: `body` is known to be valid, so it may not need decoding.
        - `may_wait`: the caller can try again later, so a merge that would block for long raises `StorageError`.
        """
        theirs = None if is_record and not self._values.must_decode(body) else record_of_peer(body)
        if theirs is not None:
            self._values.require(key, theirs)
        try:
            stored = self.read(key)
        except DamagedRecord:
            stored = None
            previous_digest = NO_PREVIOUS
        if previous_digest == (stored[0] if stored is not None else ABSENT_DIGEST):
            if theirs is not None:
                self._values.note_next(key, b"" if stored is None else stored[2], theirs)
            self.write(key, body, stored[1] if stored is not None else 0, synced, callback, argument, previous_digest)
            return
        if may_wait and stored is not None and theirs is not None:
            self._values.require_short_merge(key, theirs)
        theirs = theirs or record_of_peer(body)
        self._merge_into(stored, theirs, key, body, last_write_wins, synced, callback, argument, on_conflict, flags)

    def _merge_into(
        self,
        stored: Stored | None,
        theirs: Record,
        key: bytes,
        body: bytes,
        last_write_wins: bool,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
        on_conflict: CommitCallback | None,
        flags: int,
    ) -> None:
        """The slow path of `merge`, for a record that is not just the local one plus one write.

        `theirs` is the decoded `body`.
        """
        replaced, marker, mine_body = (ABSENT_DIGEST, 0, b"") if stored is None else stored
        if mine_body == body:
            self._commits.wait(synced, callback, argument)
            return
        mine = None if stored is None else self._decode_or_report(key, mine_body)
        self._values.note_merging(key, mine, theirs)
        if mine is None:
            self.write(key, body, 0, synced, callback, argument, replaced)
            return
        merged = self._values.merge_into(key, mine, theirs, last_write_wins)
        if on_conflict is not None:
            found = self._values.conflict(key, mine, mine_body, theirs, merged, flags, last_write_wins)
            if found is not None:
                callback = on_conflict
                argument = (argument, found)
        if merged is mine:
            body = encode_record(mine)
            if body == mine_body:
                self._commits.wait(synced, callback, argument)
                return
            merged = theirs  # The stored bytes are not canonical. Rewrite them, or replicas' digests would never match.
        if marker and not includes_own_writes(marker, mine.clock, merged.clock):
            # The peer has a write by this node that the local record lacks. Drop the marker, so that the next put uses
            # a new actor and cannot repeat that write's version number.
            self._count_event("actors_disowned")
            marker = 0
        merged_body = body if merged is theirs else encode_record(merged)
        self.write(key, merged_body, marker, synced, callback, argument, replaced)

    def remove(self, key: bytes, digest: int, callback: CommitCallback, argument: Any) -> bool:
        """Remove the record if it is undamaged and has `digest`. Otherwise return False, without calling back.

        Raises `StorageError`.
        """
        stored = self._read_if_unchanged(key, digest)
        if stored is not None:
            self.remove_read(key, stored, callback, argument)
        return stored is not None

    def _read_if_unchanged(self, key: bytes, digest: int) -> Stored | None:
        try:
            stored = self.read(key)
        except DamagedRecord:
            return None
        return stored if stored is not None and stored[0] == digest else None

    def remove_read(self, key: bytes, stored: Stored, callback: CommitCallback, argument: Any) -> None:
        """Remove the record of `key`. `stored` must be what `read` or `read_many` has just returned for it."""
        self._trees.update(key, stored[0])
        self._values.note_removal(key, stored[2])
        self._cache.forget(key)
        self._commits.put(key, None, False, callback, argument)

    def remove_damaged(self, key: bytes) -> None:
        """Remove the record under `key` if it is known to be damaged."""
        if self._trees.counts_as_absent(key):
            self._trees.update(key, 0)
            self._cache.forget(key)
            self._commits.put(key, None, False, no_waiter, None)

    def replace_collected(self, key: bytes, digest: int, body: bytes, callback: CommitCallback, argument: Any) -> bool:
        """Replace the record by `body`, which is the same record after garbage collection of tombstones. Returns False
        if the stored record no longer has `digest`."""
        stored = self._read_if_unchanged(key, digest)
        if stored is not None:
            self.write(key, body, stored[1], False, callback, argument, digest)
        return stored is not None

    def observe(self, record: Record) -> None:
        """Advance the hybrid logical clock to the times in a peer's record, unless they are too far ahead."""
        for sibling in record.siblings:
            if not self._hybrid_clock.observe(sibling.time, self._clock.wall_ms()):
                self._count_event("clock_skew_refused")
