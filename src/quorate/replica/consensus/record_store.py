"""Stores this node's records of consensus keys.

Records come from a replica group's log (its *tail*), or from repair and transfer. A record is stored only if its ballot
is higher than the local copy's. A node that may have lost records *abstains*: its copies do not count towards a
majority (`node.consistent.votes`).
"""

from collections.abc import Callable, Container
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX, KIB, MIB
from quorate.base.ports import Engine
from quorate.dynamo.store.records import CommitCallback, RecordStore
from quorate.dynamo.versions.actor import includes_own_writes
from quorate.dynamo.versions.record import Record, VersionVector
from quorate.metadata.view import NodeView
from quorate.net.messages import ABSENT_DIGEST
from quorate.replica.consensus.tail import Tail
from quorate.replica.consensus.traced_buckets import TracedBuckets
from quorate.replica.pages.store import PageStore
from quorate.replica.retries.recent_operations import RecentOperations, may_skip_ids
from quorate.storage.commit_queue import CommitQueue
from quorate.values.consensus.record_types import NO_BALLOT, Ballot, ConsensusHead, ConsensusRecord
from quorate.values.consensus.records import (
    decode_consensus_record,
    decode_peer_consensus_record,
    is_later,
    may_have_pending,
    operations_of,
    pending_of,
    trace_in,
)
from quorate.values.intent_types import Pending
from quorate.values.transactions.intents import has_commit_record


class Held:
    """This node's record of a consensus key, encoded and decoded. `record` is None if the key is absent."""

    __slots__ = ("ballot", "body", "digest", "marker", "record")

    def __init__(self, record: ConsensusRecord | None, marker: int, digest: int, body: bytes) -> None:
        self.record = record
        self.marker = marker
        self.digest = digest
        self.body = body
        self.ballot = NO_BALLOT if record is None else record.ballot


_decode_head: Final = msgspec.msgpack.Decoder(ConsensusHead).decode
_ABSENT_RECORD: Final = Held(None, 0, ABSENT_DIGEST, b"")
_CACHED_RECORD_BYTES_MAX: Final = 8 * KIB
"""Maximum encoded size of a record in the cache of decoded records."""
_DECODED_CACHE_BYTES_MAX: Final = 2 * MIB
_DECODED_ENTRY_BYTES: Final = 512
"""Estimated memory of one cache entry, in addition to its encoded size."""


class ConsensusStore:
    """Reads and writes the records of consensus keys, and tracks their pending syncs and open transactions."""

    def __init__(
        self,
        engine: Engine,
        commits: CommitQueue,
        records: RecordStore,
        pages: PageStore,
        recent: RecentOperations,
        view: NodeView,
    ) -> None:
        self._view = view
        self._commits = commits
        self._records = records
        self._pages = pages
        self._recent_operations = recent
        self._decoded_cache: dict[bytes, tuple[bytes, ConsensusRecord]] = {}
        """Caches recently used records by storage key, both encoded and decoded. A transaction writes each key twice,
        and the second write then need not decode it."""
        self._older_decoded_cache: dict[bytes, tuple[bytes, ConsensusRecord]] = {}
        """The older entries of `_decoded_cache`. They are evicted one by one, because freeing them all together would
        take milliseconds."""
        self._decoded_bytes = 0
        self.traced = TracedBuckets(engine, commits, view)
        self.syncing: dict[bytes, int] = {}
        """Storage key → how many of its writes await a sync. Reads of the key wait, as a power cut could undo these
        writes."""
        self.open: dict[bytes, Pending] = {}
        """Storage key → the state of its unfinished transactions. After a restart, a background scan refills this."""
        self.watched: Container[bytes] = ()
        self.on_watched: list[Callable[[bytes], None]] = []
        """Called when a `watched` key is written (`node.consistent.watches`)."""
        self.frozen = False
        """While true, a backup is starting, and no transaction may change a key
        (`node.consistent.transactions.backup_pause`)."""
        self.on_damaged: list[Callable[[bytes], None]] = []
        """Called with each key whose record is found damaged. May raise `StorageError`."""

    def held(self, key: bytes) -> Held:
        """Return the local record of a key, after flushing any queued write of it. Raises `StorageError`,
        `DamagedRecord`."""
        self._commits.write_if_queued(key)
        return self.stored(key)

    def stored(self, key: bytes) -> Held:
        """Like `held`, but does not flush a queued write. The caller must not send the copy to another node or a client
        until the queued writes are stored."""
        try:
            stored = self._records.read(key)
            if stored is None:
                return _ABSENT_RECORD
            return Held(self._decode_cached(key, stored[2]), stored[1], stored[0], stored[2])
        except (DamagedRecord, msgspec.DecodeError) as error:
            for listener in self.on_damaged:
                listener(key)
            raise DamagedRecord(str(error)) from error

    def unstored(self, key: bytes, body: bytes) -> Held:
        """Decode a record that is in a replica group's log, but not yet in storage. Raises `DamagedRecord`."""
        try:
            return Held(self._decode_cached(key, body), 0, 0, body)
        except msgspec.DecodeError as error:
            raise DamagedRecord(str(error)) from error

    def apply(self, key: bytes, body: bytes, tail: Tail) -> None:
        """Store a decided record from a replica group's log, unless the local record is newer. Raises
        `StorageError`."""
        try:
            record = self._cached_record(key, body) or decode_consensus_record(body)
        except msgspec.DecodeError as error:
            raise DamagedRecord(str(error)) from error
        replaced = self._replaced_by(key, record)
        if replaced is not None:
            digest, ballot, operations = replaced
            if may_skip_ids(operations, record.operations):
                history = tail.history_of(key, ballot, record.ballot)
                operations = self._follow_ids(key, operations, history, record.operations)
            self._recent_operations.note_consensus_write(key, operations, record, record.operations)
            self.note_pending(key, body)
            self._records.queue(key, body, 0, digest)
            if key in self.watched:
                for listener in self.on_watched:
                    listener(key)

    def note_inherited(self, key: bytes, latest: Held, tail: Tail, term: Ballot) -> None:
        """Remember the operation ids that `key` has dropped in the unapplied entries of the terms before `term`.
        Otherwise a new leader would apply a retry of one of those writes again. Raises `StorageError`."""
        if len(operations_of(latest.record)) < CONSENSUS_OPERATIONS_MAX:
            return
        held = self._stored_unless_damaged(key)
        history = tail.history_of(key, held.ballot, term)
        if history:
            last = _operations_in(history.pop())
            self._recent_operations.note_dropped(
                key, self._follow_ids(key, operations_of(held.record), history, last), last
            )

    def _follow_ids(
        self, key: bytes, earlier: tuple[int, ...], history: list[bytes], later: tuple[int, ...]
    ) -> tuple[int, ...]:
        """Remember the operation ids that a busy key has dropped from its list of recent ids. `history` has the key's
        records between the lists `earlier` and `later`. Returns the last list that was read. Bisection decodes only
        enough records for their lists to overlap."""
        if not history or not may_skip_ids(earlier, later):
            return earlier
        middle = len(history) // 2
        between = _operations_in(history[middle])
        self._recent_operations.note_dropped(key, self._follow_ids(key, earlier, history[:middle], between), between)
        return self._follow_ids(key, between, history[middle + 1 :], later)

    def _replaced_by(self, key: bytes, record: ConsensusRecord) -> tuple[int, Ballot, tuple[int, ...]] | None:
        """Return the digest, ballot and operation ids of the stored record that `record` will replace. Returns None
        if `record` is not newer than the stored record."""
        try:
            stored = self._records.read(key)
            if stored is None:
                return ABSENT_DIGEST, NO_BALLOT, ()
            head: ConsensusHead = _decode_head(stored[2])
            if NO_BALLOT < head.ballot < record.ballot:
                return stored[0], head.ballot, head.operations
        except DamagedRecord, msgspec.DecodeError:
            pass  # The record is damaged, or has no ballot.
        held = self._stored_unless_damaged(key)
        if held.record is None or is_later(record, held.record):
            return held.digest, held.ballot, operations_of(held.record)
        return None

    def _stored_unless_damaged(self, key: bytes) -> Held:
        try:
            return self.stored(key)
        except DamagedRecord:
            return _ABSENT_RECORD

    def _decode_cached(self, key: bytes, body: bytes) -> ConsensusRecord:
        """Decode a record, using the cache. Raises `msgspec.DecodeError`."""
        record = self._cached_record(key, body)
        if record is None:
            record = decode_consensus_record(body)
            self.remember(key, body, record)
        return record

    def _cached_record(self, key: bytes, body: bytes) -> ConsensusRecord | None:
        known: Any = self._decoded_cache.get(key) or self._older_decoded_cache.get(key)
        return None if known is None or known[0] != body else known[1]

    def remember(self, key: bytes, body: bytes, record: ConsensusRecord) -> None:
        """Cache `record` as the decoded form of `body`, unless it is large."""
        if len(body) > _CACHED_RECORD_BYTES_MAX:
            return
        known: Any = self._decoded_cache.get(key) or self._older_decoded_cache.pop(key, None)
        self._decoded_bytes += len(body) + (len(key) + _DECODED_ENTRY_BYTES if known is None else -len(known[0]))
        self._decoded_cache[key] = (body, record)
        while self._decoded_bytes > _DECODED_CACHE_BYTES_MAX:
            if not self._older_decoded_cache:
                self._older_decoded_cache, self._decoded_cache = self._decoded_cache, self._older_decoded_cache
            evicted_key, (evicted, _) = self._older_decoded_cache.popitem()
            self._decoded_bytes -= len(evicted_key) + len(evicted) + _DECODED_ENTRY_BYTES

    def remove(self, key: bytes, digest: int, callback: CommitCallback, argument: Any) -> bool:
        """Remove the record of `key` if it has this digest."""
        held = self.held(key)
        if held.digest == digest:
            self._recent_operations.note_unlisted(key, operations_of(held.record))
        return self._records.remove(key, digest, callback, argument)

    def write(
        self,
        key: bytes,
        body: bytes,
        held: Held,
        marker: int,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
    ) -> None:
        """Replace the local copy with `body`, then call `callback(argument, durable)`."""
        self.note_pending(key, body)
        if synced:
            self.syncing[key] = self.syncing.get(key, 0) + 1
            callback, argument = self._on_synced, (key, callback, argument)
        self._records.write(key, body, marker, synced, callback, argument, held.digest)
        if key in self.watched:
            for listener in self.on_watched:
                listener(key)

    def note_pending(self, key: bytes, body: bytes) -> None:
        """Track the transactions of a newly stored record. `open` gets the unfinished ones, and `traced` notes which
        buckets have had a multi-key transaction."""
        self.note_trace(key, body)
        try:
            pending = self._decode_cached(key, body).pending if may_have_pending(body) else None
        except msgspec.DecodeError:
            pending = None
        if pending is not None:
            self.open[key] = pending
        elif self.open:
            self.open.pop(key, None)

    def note_trace(self, key: bytes, body: bytes) -> None:
        trace = trace_in(body)
        if trace:
            self.traced.note(key, trace)

    def note_operations(self, key: bytes, held: Held, record: Record) -> None:
        """Remember the request ids that are lost when `record` replaces `held`, so that late retries are
        recognised."""
        self._recent_operations.note_consensus_write(key, operations_of(held.record), record, operations_of(record))

    def must_sync_commit(self, key: bytes, held: Held, pending: Pending | None) -> bool:
        """True if a write needs a sync, because `pending` holds a multi-key transaction's commit that is not yet on
        disk.

        Any write can include a commit that this node has missed, and readers must not see a commit before it is synced.
        """
        if pending is None:
            return False
        on_disk = None if key in self.syncing else pending_of(held.record)
        return not all(
            has_commit_record(on_disk, commit_record.transaction)
            for commit_record in pending.commit_records
            if commit_record.keys
        )

    def must_sync_copy(self, body: bytes) -> bool:
        """True if a copy from repair, transfer or restore needs a sync, because transactions have written its key."""
        return trace_in(body) != 0 or may_have_pending(body)

    def _on_synced(self, write: tuple[bytes, CommitCallback, Any], durable: bool) -> None:
        key, callback, argument = write
        if durable:
            self.syncing[key] -= 1
            if not self.syncing[key]:
                del self.syncing[key]
        callback(argument, durable)

    def admit_new(self, key: bytes, body: bytes) -> bool:
        """Take note of a copy whose key is absent here. False if it needs `learn`. Raises `PeerError`."""
        if may_have_pending(body) or trace_in(body) or key in self.watched:
            return False
        if self._recent_operations.note_bare_string(key, body):
            return True
        theirs = decode_peer_consensus_record(body)
        if theirs.elements:
            return False
        if theirs.ballot == NO_BALLOT:
            self._recent_operations.note_merged(key, {}, theirs)
        else:
            self.note_operations(key, _ABSENT_RECORD, theirs)
        return True

    def learn(self, key: bytes, body: bytes, synced: bool, callback: CommitCallback, argument: Any) -> None:
        """Store a copy from repair or transfer if it is newer, and then call `callback(argument, durable)`.

        Raises `StorageError` or `PeerError`.
        """
        theirs = decode_peer_consensus_record(body)
        if theirs.elements:
            self._pages.require(key, theirs)
        try:
            held = self.held(key)
        except DamagedRecord:
            held = _ABSENT_RECORD
        synced = synced or self.must_sync_copy(body) or self.must_sync_commit(key, held, theirs.pending)
        if held.body != body and theirs.ballot == held.ballot == NO_BALLOT:
            self.note_trace(key, body)
            self._records.merge(key, body, True, synced, callback, argument)
        elif held.body == body or (held.record is not None and not is_later(theirs, held.record)):
            self._commits.wait(synced, callback, argument)
        else:
            self.note_operations(key, held, theirs)
            self.write(key, body, held, marker_after(held, theirs.clock), synced, callback, argument)


def _operations_in(body: bytes) -> tuple[int, ...]:
    """Return the operation ids that an encoded record lists. A damaged one lists none."""
    try:
        head: ConsensusHead = _decode_head(body)
    except msgspec.DecodeError:
        return ()
    return head.operations


def marker_after(held: Held, clock: VersionVector) -> int:
    """Return the *marker* to store when a record with `clock` replaces the local copy.

    A marker shows which version-vector actors this node may reuse for the key (`dynamo.versions.actor`). It is kept if
    the old and the new clock agree about those actors' writes. Otherwise it becomes 0, which allows no reuse.
    """
    marker = held.marker
    if not marker or held.record is None:
        return 0
    mine = held.record.clock
    return marker if includes_own_writes(marker, mine, clock) and includes_own_writes(marker, clock, mine) else 0
