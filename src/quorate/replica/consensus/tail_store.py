"""Stores this node's *tails* (the logs of its replica groups), and applies their entries to ordinary storage.

A tail is stored as one row for its state and one row for each entry. The rows go through the commit queue, so a crash
keeps a prefix of the changes. An acknowledged write may for a moment be only in tails. So whatever scans or copies the
storage of `conflicts=none` buckets must first call `when_applied` or `when_records_applied`.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from quorate.base.errors import PeerError, StorageError
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, bucket_of_storage_key, prefix_end
from quorate.base.limits import IN_FLIGHT_REQUESTS_MAX, MIB, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.steps import Wait
from quorate.dynamo.store.records import RecordStore
from quorate.metadata.view import NodeView
from quorate.replica.consensus.lease_grants import LeaseGrants
from quorate.replica.consensus.messages import Entry
from quorate.replica.consensus.record_store import ConsensusStore
from quorate.replica.consensus.tail import EarlyWrites, Tail
from quorate.storage.cold_reads import ColdReads
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import add_checksum, load_number, save_number, strip_checksum
from quorate.values.consensus.record_types import Ballot
from quorate.values.pages.layout import may_be_paged, roots_in

log: Final = logging.getLogger(__name__)

PREFIX: Final = b"tail "
"""The key prefix of the rows that hold each group's state and log entries."""
FORGOT_KEY: Final = b"forgotten tails"
_EARLY_WRITE_EVERY_RECORDS: Final = 4
_EARLY_WRITE_KEYS_MIN: Final = 24
_RECORDS_PER_STEP: Final = 32
"""A write waits for several iterations on two nodes, and each includes one step."""
_AWAITED_RECORDS_PER_STEP: Final = 256
"""Larger steps for a reader, who would otherwise time out on a busy node."""
_STEPPED_TAIL_BYTES_MAX: Final = 32 * MIB
"""A follower whose tail has outgrown its leader's limit takes no more pauses, so that it catches up."""
RecordFilter = Callable[[bytes, bytes], bool]
"""Takes the storage key and the encoded record of a write, and returns True if a reader must see it."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(tuple[Ballot, Ballot, int]).decode
_decode_entry: Final = msgspec.msgpack.Decoder(Entry).decode


class _WaitingReader:
    """A request that reads storage directly. It waits until each log is applied up to its entry in `ends`."""

    def __init__(self, ends: dict[Tail, int], then: Callable[[bool], None], ends_ms: float) -> None:
        self.ends = ends
        self.then = then
        self.ends_ms = ends_ms


class TailStore:
    """Holds the logs (*tails*) of this node's replica groups. The methods change a tail in memory and queue the same
    change for the disk."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        commits: CommitQueue,
        records: RecordStore,
        consensus_records: ConsensusStore,
        cold_reads: ColdReads,
    ) -> None:
        self._ports = ports
        self._view = view
        self._commits = commits
        self._records = records
        self._consensus_records = consensus_records
        self._cold_reads = cold_reads
        self.tails: dict[tuple[int, ...], Tail] = {}
        self.busy: dict[Tail, None] = {}
        """The replica groups' logs that are not empty. The dict serves as an ordered set."""
        self.readers: list[_WaitingReader] = []
        self.grants = LeaseGrants(ports.clock, view)
        self.damaged = False
        self.forgot = 0
        """The highest ring version under which this node may have accepted entries and then lost them, or 0 if none."""
        self.is_being_copied = False
        """True from the moment at which a backup begins to copy this store until transactions resume."""
        self.on_awaited: list[Callable[[Tail], None]] = []
        """Called with a group's log when a reader starts to wait for its entries to be applied to storage."""
        self.on_gap: list[Callable[[], None]] = []
        """Called when this node's storage may lack decided writes, for example because a log has skipped entries."""
        self.on_applied: list[Callable[[Tail, bytes, bytes, bytes], None]] = []
        """Called with each record that is applied and the one before it, if the cluster has several regions."""
        self.before_append: Callable[[Tail, Entry], None] | None = None
        self.on_forgot: list[Callable[[], None]] = []
        self._apply_failure = ""
        """Why the last attempt to apply entries has failed, or empty."""
        self._load()

    def _load(self) -> None:
        """Read all groups' logs from disk."""
        engine = self._ports.engine
        self.forgot = load_number(engine, FORGOT_KEY, self._view.version) or 0
        applied: dict[Tail, int] = {}
        for key, stored in list(engine.scan(Space.META, PREFIX, prefix_end(PREFIX))):
            name, _, number = key[len(PREFIX) :].partition(b" ")
            tail, raw = self.of(tuple([int(one) for one in name.split(b",")])), strip_checksum(stored)
            if raw is None or (number and int(number) != tail.last.step + 1):
                self.damaged = True
                self._commits.put_meta(key, None)
            elif number:
                tail.append(_decode_entry(raw))
                self.busy[tail] = None
            else:
                tail.promised, floor, applied[tail] = _decode_state(raw)
                tail.raise_floor(floor)
        for tail, last in applied.items():
            tail.set_applied(min(last, tail.last.step))
            tail.stable = tail.applied
            for one in tail.outbox.entries:
                if len(tail.voters) == 1 or one.ballot.step <= last or one.ballot.proposer != self._ports.number:
                    one.committed_ms = self._ports.clock.monotonic_ms()
        if self.damaged:
            log.error(
                "the log of a replica group is damaged: this node does not vote until it has recovered the log from "
                "the other replicas"
            )

    def of(self, voters: tuple[int, ...]) -> Tail:
        """Return the log of the group with these `voters`, creating it if necessary."""
        tail = self.tails.get(voters)
        if tail is None:
            tail = self.tails[voters] = Tail(voters)
        return tail

    def remembers(self, tail: Tail) -> bool:
        """False if this node may have lost entries of `tail`, and has not received a leader's complete log since."""
        return not self.forgot or tail.last.ring_version > self.forgot

    def may_lack(self, key: bytes) -> bool:
        """True if this node may have lost a write of `key` that is still only in the other voters' tails."""
        placement = self._view.placement_of(key)
        if not placement.coordinates or not self._view.bucket_of(key).uses_consensus:
            return False
        return not self.remembers(self.of(tuple(sorted(placement.read_replicas))))

    def set_forgotten_version(self, version: int) -> None:
        """Store a new value of `forgot`, or clear it if `version` is 0. Raises `StorageError`."""
        save_number(self._ports.engine, FORGOT_KEY, version or None)
        self.forgot = version
        for listener in self.on_forgot:
            listener()

    # --- changes ---

    def promise(self, tail: Tail, term: Ballot) -> None:
        """Record this voter's promise to accept nothing from a term below `term`."""
        tail.promised = term
        self._save_state(tail)

    def append(self, tail: Tail, entry: Entry) -> None:
        if self.before_append is not None:
            self.before_append(tail, entry)
        tail.append(entry)
        self.busy[tail] = None
        self._commits.put_meta(_entry_row_key(tail, entry.ballot.step), add_checksum(_encode(entry)))
        if entry.has_transaction:
            for key, body in entry.records.items():
                self._consensus_records.note_trace(key, body)

    def accept(self, tail: Tail, previous: Ballot, entries: list[Entry], term_ends: tuple[Ballot, ...]) -> None:
        """Append the leader's `entries` after the entry `previous`, replacing any that conflict. If the tail lacks
        `previous`, that must be the last entry which the leader has dropped, and the tail adopts its `term_ends`."""
        follows = tail.has(previous)
        dropped = [one.ballot for one in entries[: max(0, tail.floor.step - previous.step)]]
        if tail.contradicts(previous) or any(map(tail.contradicts, dropped)):
            self._drop_up_to(tail, tail.last)
            tail.clear()
        if not tail.has(previous):
            self.apply(tail, tail.last_known_decided(previous))
            self.fail_readers(tail)  # The entries that they wait for are dropped, and may have been decided.
            self._cut_after(tail, min(tail.applied, previous.step))
            for listener in self.on_gap:
                listener()
            self._drop_up_to(tail, previous)
        for entry in entries:
            if not tail.has(entry.ballot):
                if entry.ballot.step <= tail.last.step:
                    self._cut_after(tail, entry.ballot.step - 1)
                self.append(tail, entry)
                # Of up to three voters, this one and the sender are a majority.
                if entry.publication is not None and (len(tail.voters) <= 3 or entry.publication.age_ms):
                    tail.outbox.entries[-1].committed_ms = self._ports.clock.monotonic_ms() - entry.publication.age_ms
        if not follows:
            tail.term_ends = term_ends

    def _cut_after(self, tail: Tail, last: int) -> None:
        for number in range(last + 1, tail.last.step + 1):
            self._commits.put_meta(_entry_row_key(tail, number), None)
        tail.cut_after(last)

    def raise_floor(self, tail: Tail, floor: Ballot) -> None:
        """Apply and drop the entries up to and including `floor`, which must be an entry of `tail`. If applying
        them takes steps, a later call drops them."""
        if floor.step > tail.floor.step:
            self.apply_in_steps(tail, floor.step)
            if floor.step <= tail.applied or not tail.ahead.is_stepping:
                self._drop_up_to(tail, floor)

    def abandon(self, tail: Tail) -> None:
        """Drop all entries of a group that no longer exists. The groups that replaced it have the decided entries.

        If this node was removed from the cluster as lost, it also applies its undecided entries, to hand them over with
        its records. It skips the buckets in which a transaction may be undecided.
        """
        self.apply(tail, tail.last.step if len(tail.voters) == 1 else tail.stable)
        if not self._view.is_member:
            doubtful = [key for entry in tail.after(tail.applied) if entry.has_transaction for key in entry.records]
            self.apply(tail, tail.last.step, frozenset(map(bucket_of_storage_key, doubtful)))
        self._drop_up_to(tail, tail.last)
        self.wake_readers()

    def _drop_up_to(self, tail: Tail, floor: Ballot) -> None:
        for number in range(tail.floor.step + 1, min(floor.step, tail.last.step) + 1):
            self._commits.put_meta(_entry_row_key(tail, number), None)
        tail.raise_floor(floor)
        if not tail.entries:
            self.busy.pop(tail, None)
        self._save_state(tail)

    def apply(self, tail: Tail, last: int, left_out: frozenset[bytes] = frozenset()) -> None:
        """Store each key's latest record among the entries up to `last`, except in the buckets `left_out`.

        If the disk fails, the entries do not count as applied, because the leader could otherwise drop a write that too
        few voters have stored.
        """
        if last <= tail.applied:
            return
        stored, failure = tail.ahead.stored, ""
        for key, body in tail.records(tail.applied, last).items():
            if stored.get(key) is not body and not (left_out and bucket_of_storage_key(key) in left_out):
                failure = self._store_record(tail, key, body) or failure
        tail.stable = max(tail.stable, last)
        if failure:
            if failure != self._apply_failure:
                log.error("cannot store decided writes, which stay in the log of their replica group: %s", failure)
            for listener in self.on_gap:
                listener()
        else:
            tail.set_applied(last)
            self._save_state(tail)
        self._apply_failure = failure

    def apply_in_steps(self, tail: Tail, last: int) -> None:
        """Like `apply`, but if the tail has a large entry, this only begins to store the records."""
        ahead = tail.ahead
        if not tail.large_keys or tail.size_bytes > _STEPPED_TAIL_BYTES_MAX or self._apply_failure:
            self.apply(tail, last)
        elif last > tail.applied and not ahead.is_stepping:
            ahead.waiting = dict(reversed(tail.records(tail.applied, last).items()))
            ahead.last = last
            ahead.is_stepping = True
            self._ports.scheduler.call_soon(partial(self._store_step, tail, ahead))

    def _store_step(self, tail: Tail, ahead: EarlyWrites) -> None:
        if not self._commits.failed:
            self._store_waiting(tail, ahead, _AWAITED_RECORDS_PER_STEP if self.readers else _RECORDS_PER_STEP)
        if ahead is not tail.ahead:
            return
        if ahead.waiting and not self._commits.failed:
            self._commits.wait(False, no_waiter, None)
            self._ports.scheduler.call_soon(partial(self._store_step, tail, ahead))
        else:
            ahead.is_stepping = False
            self.apply(tail, ahead.last)
            self.wake_readers()

    def store_ahead(self, tail: Tail) -> None:
        """Write a few decided records to storage early: twice as many as were just appended to `tail`. Call this after
        appending entries.

        Otherwise a checkpoint would store all of them at once, while every request waits. The entries count as applied
        only at that checkpoint. A tail with few keys is skipped, because the checkpoint stores only each key's last
        record.
        """
        ahead = tail.ahead
        if ahead.appended < _EARLY_WRITE_EVERY_RECORDS or self._cold_reads.is_on or tail.large_keys:
            return
        count, ahead.appended = 2 * ahead.appended, 0
        if not ahead.waiting and len(tail.recent) - len(ahead.stored) >= _EARLY_WRITE_KEYS_MIN:
            records = tail.records(max(tail.applied, ahead.last), tail.stable)
            ahead.waiting, ahead.last = dict(reversed(records.items())), tail.stable
        self._store_waiting(tail, ahead, count)

    def _store_waiting(self, tail: Tail, ahead: EarlyWrites, count: int) -> None:
        # Storing a watched key runs a callback that may apply the tail, which replaces `tail.ahead`.
        while count and ahead.waiting and ahead is tail.ahead:
            key, body = ahead.waiting.popitem()
            count -= 1
            if not self._store_record(tail, key, body):
                ahead.stored[key] = body

    def _store_record(self, tail: Tail, key: bytes, body: bytes) -> str:
        """Store one decided record. Returns why the disk has failed, or "" if it has not."""
        view, failure = self._view, ""
        if view.has_bucket_epochs and view.discards(key):
            return ""
        bucket = view.bucket_of(key)
        previous = self._stored_body(key) if view.region_of else b""
        try:
            if bucket.uses_consensus:
                self._consensus_records.apply(key, body, tail)
            else:  # The bucket was converted while this write was in flight.
                self._records.merge(key, body, bucket.last_write_wins, False, no_waiter, None)
        except StorageError as error:
            failure = str(error)
        except PeerError as error:
            log.error("cannot store a decided write; another replica restores it (key %r): %s", key, error)
            for listener in self.on_gap:
                listener()
        if view.region_of:
            for on_applied in self.on_applied:
                on_applied(tail, key, body, previous)
        return failure

    def _stored_body(self, key: bytes) -> bytes:
        try:
            stored = self._records.read(key)
        except StorageError:
            return b""
        return b"" if stored is None else stored[2]

    def sync(self, tail: Tail, then: Callable[[], None]) -> None:
        """Sync the disk, record how much of `tail` is now durable, and call `then`. If the disk fails, `then` is not
        called."""
        self._commits.wait(True, _on_synced, (tail, tail.last, tail.applied, then))

    def _save_state(self, tail: Tail) -> None:
        self._commits.put_meta(PREFIX + tail.name, add_checksum(_encode((tail.promised, tail.floor, tail.applied))))
        self._commits.wait(False, no_waiter, None)

    # --- readers of the storage ---

    def has_key(self, key: bytes) -> bool:
        """True if a tail has a record of this storage key that is not applied yet."""
        for tail in self.busy:  # noqa: SIM110 - a generator is slower
            if key in tail.recent:
                return True
        return False

    def roots(self, key: bytes) -> list[bytes]:
        """Return the root pages of the large collections that the records of `key` in the logs refer to."""
        bodies = [entry.records.get(key, b"") for tail in self.busy for entry in tail.entries]
        return [root for body in bodies if body and may_be_paged(body) for root in roots_in(body)]

    def when_applied(self, bucket: bytes, then: Callable[[bool], None]) -> None:
        """Call `then(True)` when storage has every write of `bucket` (or `ALL_BUCKETS`) that this node has accepted by
        now. That is usually the case immediately. Calls `then(False)` if a group has no leader or majority for too
        long."""
        name = bucket_name(bucket)

        def is_wanted(key: bytes) -> bool:
            return bucket == ALL_BUCKETS or bucket_name(bucket_of_storage_key(key)) == name

        self._wait({tail: tail.last.step for tail in self.busy if any(map(is_wanted, tail.recent))}, then)

    def when_key_applied(self, key: bytes, then: Callable[[bool], None]) -> None:
        self._wait({tail: tail.last.step for tail in self.busy if key in tail.recent}, then)

    def when_records_applied(self, is_wanted: RecordFilter, then: Callable[[bool], None]) -> None:
        """Like `when_applied`, for only the writes that `is_wanted` selects. Applying an entry takes a sync of the
        disk, so a reader that waited for other keys' writes would be as slow as the disk."""
        self._wait({tail: end for tail in self.busy if (end := tail.last_unapplied_with(is_wanted))}, then)

    def applied(self, bucket: bytes) -> Wait[bool]:
        """The form of `when_applied` that a coroutine can await."""
        return Wait(partial(self.when_applied, bucket))

    def _wait(self, wanted: dict[Tail, int], then: Callable[[bool], None]) -> None:
        """Call `then(True)` once each tail is applied up to its entry in `wanted`, or `then(False)` on failure."""
        for tail in wanted:
            self.apply_in_steps(tail, tail.stable)
        ends = {tail: end for tail, end in wanted.items() if tail.recent and tail.applied < end}
        if not ends or len(self.readers) >= IN_FLIGHT_REQUESTS_MAX:
            then(not ends)
            return
        self.readers.append(_WaitingReader(ends, then, self._ports.clock.monotonic_ms() + REQUEST_TIMEOUT_DEFAULT_MS))
        for tail in ends:
            for listener in self.on_awaited:
                listener(tail)

    def is_awaited(self, tail: Tail) -> bool:
        return any(tail in reader.ends for reader in self.readers)

    def fail_readers(self, tail: Tail) -> None:
        for reader in self.readers:
            if tail in reader.ends:
                reader.ends_ms = 0.0
        self.wake_readers()

    def wake_readers(self) -> None:
        """Apply the stable entries that readers are waiting for, and answer the readers that are done or have timed
        out."""
        now_ms, waiting = self._ports.clock.monotonic_ms(), []
        for reader in self.readers:
            for tail, end in list(reader.ends.items()):
                if tail.stable >= min(end, tail.last.step):
                    self.apply_in_steps(tail, tail.stable)
                if tail.applied >= min(end, tail.last.step):
                    del reader.ends[tail]
            if reader.ends and now_ms < reader.ends_ms:
                waiting.append(reader)
            else:
                self._ports.scheduler.call_soon(partial(reader.then, not reader.ends))
        self.readers = waiting


def _on_synced(state: tuple[Tail, Ballot, int, Callable[[], None]], durable: bool) -> None:
    tail, last, applied, then = state
    if durable:
        tail.synced, tail.synced_applied = max(tail.synced, last), max(tail.synced_applied, applied)
        then()


def _entry_row_key(tail: Tail, number: int) -> bytes:
    return b"%b%b %020d" % (PREFIX, tail.name, number)
