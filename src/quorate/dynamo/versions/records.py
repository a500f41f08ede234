"""The records of this node: reading, merging and writing them. `new_versions` makes those that are merged and written.

Every stored record carries a local marker: the oldest actor of this store for which it vouches, or 0. The marker never
travels.

Invariants: a merge never loses a sibling or a clock entry; a merge mints no versions; a damaged record is reported and
treated as not there, never returned; the hash trees know of every change.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.node_ports import Ports
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST
from quorate.dynamo.repair.trees import Trees
from quorate.dynamo.versions.actor import remembers
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import Record, encode_record, record_of_peer
from quorate.dynamo.versions.values import Values
from quorate.net.messages import NO_PREVIOUS
from quorate.node.crdt.arrivals import Arrivals
from quorate.node.crdt.decoded_records import DecodedRecords
from quorate.node.pages.replica.store import PageStore
from quorate.node.retries.recent_operations import RecentOperations
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.storage.record_cache import RecordCache, Stored
from quorate.storage.store_damage import StoreDamage

log: Final = logging.getLogger(__name__)


Previous = tuple[Record | None, int, int]
"""What a node holds of a key before a put: the record, its marker, and its digest (or `NO_PREVIOUS`)."""
CommitCallback = Callable[[Any, bool], None]


class RecordStore:
    """Records by storage key, through the commit queue."""

    # Old names of attributes of `NodeStorage`, until their users have moved.
    recent: RecentOperations
    arrivals: Arrivals
    decoded: DecodedRecords
    pages: PageStore
    note_endings: Callable[[bytes, Record], None]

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
        self._count = ports.count
        self.damage = StoreDamage()

    def read(self, key: bytes, remember: bool = True) -> Stored | None:
        """What is stored under `key`, checked. Raises `DamagedRecord`, `StorageError`.

        `remember` false: do not let it push out of the cache what clients use.
        """
        found = self._cache.get(key)
        if found is not None:
            return found
        stored = self._commits.get(key)
        if stored is None:
            if self.damage.lost_ranges:
                self.damage.check_absent(key)
            return None
        found = self._checked(key, stored)
        if remember:
            self._cache.put(key, found)
        return found

    def read_many(self, keys: list[bytes]) -> list[Stored | None]:
        """What is stored under each key, for background work: it bypasses the cache, and a damaged record counts as
        absent. Raises `StorageError`."""
        found: list[Stored | None] = []
        for place, stored in enumerate(self._commits.get_many(keys)):
            try:
                found.append(None if stored is None else self._checked(keys[place], stored))
            except DamagedRecord:
                found.append(None)
        return found

    def _checked(self, key: bytes, stored: bytes) -> Stored:
        try:
            found = unpack(key, stored)
        except DamagedRecord:
            self.on_damaged(key)
            raise
        if self._trees.counts_as_absent(key):
            self._trees.found_whole(key)
        return found

    def read_written(self, key: bytes, remember: bool = True) -> Stored | None:
        """As `read`, for whoever shows it to somebody else: a kill does not take it back any more."""
        self._commits.write_if_queued(key)
        return self.read(key, remember)

    def on_damaged(self, key: bytes) -> None:
        """What is stored under `key` does not match its checksum: it counts as lost, in the hash trees too."""
        self._count("records_damaged")
        self._cache.forget(key)
        if self._trees.found_damaged(key):
            log.error("a stored record is damaged; another replica restores it if it can (key %r)", key)

    def previous(self, key: bytes) -> Previous:
        """What a put of `key` builds on here: nothing if it is absent or damaged. Raises `StorageError`."""
        try:
            stored = self.read(key)
        except DamagedRecord:
            return None, 0, NO_PREVIOUS
        if stored is None:
            return None, 0, ABSENT_DIGEST
        return self._readable(key, stored[2]), stored[1], stored[0]

    def _readable(self, key: bytes, body: bytes) -> Record | None:
        """The stored record in `body`. None if it is whole by its checksum and yet no record: something else was stored
        under the key, which the next write replaces."""
        try:
            return self._values.decode(key, body)
        except msgspec.DecodeError as error:
            self._count("records_unreadable")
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
        """Queue the write of a record that `coordinate` or `merge` made.

        `replaced`: the digest of what `read` or `previous` has just found under `key`; `ABSENT_DIGEST` or `NO_PREVIOUS`
        if that was nothing or damaged.
        """
        self.queue(key, body, marker, replaced)
        self._commits.wait(synced, callback, argument)

    def queue(self, key: bytes, body: bytes, marker: int, replaced: int) -> None:
        """As `write`, where one `CommitQueue.wait` follows for many records."""
        digest = digest_of(key, body)
        self._trees.update(key, digest ^ replaced if replaced != NO_PREVIOUS else digest)
        self._cache.put(key, (digest, marker, body))
        self._commits.queue(key, pack(digest, marker, body))

    def take_next(self, key: bytes, body: bytes, previous_digest: int) -> bool:
        """Queue a peer's record if it has no elements and directly follows the local one. False: it needs `merge`.

        Raises `PeerError`.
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
        contested: CommitCallback | None = None,
        flags: int = 0,
        is_record: bool = False,
        may_wait: bool = False,
    ) -> None:
        """Sync a peer's record into the local one; `callback(argument, durable)` follows. Raises `PeerError`, and
        `PagesMissing` before it has changed anything.

        `previous_digest`: see `messages.Write`. `contested`: the writer, who has sent these `flags`, has to know what
        else there is. If there is anything (`dynamo.quorum.second_round`), `contested((argument, that), durable)`
        follows instead. `is_record`: `body` was made of the record before and need not be decoded to be trusted.
        `may_wait`: raise `LongMerge` rather than hold up the node.
        """
        theirs = None if is_record and not self._values.must_decode(body) else record_of_peer(body)
        if theirs is not None:
            self._values.require(key, theirs)
        try:
            stored = self.read(key)
        except DamagedRecord:
            stored, previous_digest = None, NO_PREVIOUS
        if previous_digest == (stored[0] if stored is not None else ABSENT_DIGEST):
            if theirs is not None:
                self._values.note_next(key, b"" if stored is None else stored[2], theirs)
            self.write(key, body, stored[1] if stored is not None else 0, synced, callback, argument, previous_digest)
            return
        if stored is None:
            self._values.note_merging(key, None, theirs or record_of_peer(body))
            self.write(key, body, 0, synced, callback, argument, ABSENT_DIGEST)
            return
        if may_wait and theirs is not None:
            self._values.require_short_merge(key, theirs)
        self._merge_into(
            stored,
            theirs or record_of_peer(body),
            key,
            body,
            last_write_wins,
            synced,
            callback,
            argument,
            contested,
            flags,
        )

    def _merge_into(
        self,
        stored: Stored,
        theirs: Record,
        key: bytes,
        body: bytes,
        last_write_wins: bool,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
        contested: CommitCallback | None,
        flags: int,
    ) -> None:
        """The rest of `merge` where this node holds something: `theirs` is what `body` says."""
        replaced, marker, mine_body = stored
        if mine_body == body:
            self._commits.wait(synced, callback, argument)
            return
        mine = self._readable(key, mine_body)
        self._values.note_merging(key, mine, theirs)
        if mine is None:
            self.write(key, body, 0, synced, callback, argument, replaced)
            return
        merged = self._values.merge_into(key, mine, theirs, last_write_wins)
        if contested is not None:
            found = self._values.conflict(key, mine, mine_body, theirs, merged, flags, last_write_wins)
            if found is not None:
                callback, argument = contested, (argument, found)
        if merged is mine:
            body = encode_record(mine)
            if body == mine_body:
                self._commits.wait(synced, callback, argument)
                return
            merged = theirs  # What is stored is equal and has other bytes, which no exchange would make alike.
        if marker and not remembers(marker, mine.clock, merged.clock):
            # A peer remembers an event of ours that we do not: this store cannot vouch for the actor any more.
            self._count("actors_disowned")
            marker = 0
        merged_body = body if merged is theirs else encode_record(merged)
        self.write(key, merged_body, marker, synced, callback, argument, replaced)

    def remove(self, key: bytes, digest: int, callback: CommitCallback, argument: Any) -> bool:
        """Remove the stored record if it is whole and exactly the one with `digest`; `callback(argument, durable)`.

        False if it is not: then nothing is done, and nobody called. Raises `StorageError`.
        """
        try:
            stored = self.read(key)
        except DamagedRecord:
            return False
        if stored is None or stored[0] != digest:
            return False
        self.remove_read(key, stored, callback, argument)
        return True

    def remove_read(self, key: bytes, stored: Stored, callback: CommitCallback, argument: Any) -> None:
        """Remove the record that `read` or `read_many` has just returned; `callback(argument, durable)` follows."""
        self._trees.update(key, stored[0])
        self._cache.forget(key)
        self._commits.put(key, None, False, callback, argument)

    def remove_damaged(self, key: bytes) -> None:
        """Remove the bytes of a record that is known to be damaged (see `damage`); any other stays."""
        if self._trees.counts_as_absent(key):
            self._trees.update(key, 0)
            self._cache.forget(key)
            self._commits.put(key, None, False, lambda argument, durable: None, None)

    def replace_collected(self, key: bytes, digest: int, body: bytes, callback: CommitCallback, argument: Any) -> bool:
        """Put `body`, which `node.tombstones.rules` made of it, in the place of the stored record if that is whole
        and exactly the one with `digest`. As `remove` otherwise.

        Its marker stays: the clock is the same, so this store still remembers every event of its own.
        """
        try:
            stored = self.read(key)
        except DamagedRecord:
            return False
        if stored is None or stored[0] != digest:
            return False
        self.write(key, body, stored[1], False, callback, argument, digest)
        return True

    def observe(self, record: Record) -> None:
        """Let the hybrid clock follow the times of a peer's record, if they are not too far ahead."""
        for sibling in record.siblings:
            if not self._hybrid_clock.observe(sibling.time, self._clock.wall_ms()):
                self._count("clock_skew_refused")
