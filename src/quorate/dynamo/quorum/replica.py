"""The replica: answers other nodes' reads, writes and scans from its own records.

No task and no future: a write's acknowledgement leaves from the callback of its group commit. Work whose deadline has
passed on the way is dropped, not done; nobody waits for it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord, Overloaded, PeerError, StorageError
from quorate.base.keyspace import ALL_BUCKETS, is_storage_key, listed_key, prefix_end, split_storage_key, storage_key
from quorate.base.limits import ELEMENTS_BYTES_MAX, IN_FLIGHT_REQUESTS_MAX, LISTED_BYTES_MAX, LISTED_RECORDS_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.quorum.messages import (
    FLAG_CHANGES_ELEMENTS,
    FLAG_FSYNC,
    FLAG_LAST_WRITE_WINS,
    FLAG_REGISTER,
    FLAG_REPLACES_ALL,
    Conflict,
    ForwardReply,
    HintedRead,
    HintedWrite,
    Read,
    ReadReply,
    Write,
    WriteReply,
)
from quorate.dynamo.quorum.second_round import Told, told
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.record import Record, decode_record, encode_record, record_of_peer
from quorate.dynamo.versions.records import CommitCallback
from quorate.net.dispatch import Handler
from quorate.net.messages import Status
from quorate.node.buckets.bucket_ranges import live_records
from quorate.node.consensus.registers import is_being_written
from quorate.node.crdt.edits import edited
from quorate.node.crdt.messages import EarlyResult, PartialWrite
from quorate.node.expiry.key_epochs import lives
from quorate.node.listing.messages import UNKNOWN_DIGEST, Scan, ScannedKey, ScannedPartition, ScanPosition, ScanReply
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.pages.conflicts import Contest, contest_if_paged
from quorate.node.pages.layout import paged_bytes
from quorate.node.pages.messages import PagesPush
from quorate.node.pages.missing import PagesMissing
from quorate.node.pages.replica.conflicts import Contests
from quorate.node.retries.deduplication import attempts_in_doubt
from quorate.node.storage import NodeStorage
from quorate.node.versions.algebra import resolve_last_write_wins
from quorate.storage.envelope import digest_of, unpack

_OK: Final = int(Status.OK)
_ANSWERED: Final = int(Status.ANSWERED)
_CONTESTED: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)
_ABSENT: Final = int(Status.ABSENT)
_STALE_RING: Final = int(Status.STALE_RING)
_NOT_READY: Final = int(Status.NOT_READY)
_FENCED: Final = int(Status.FENCED)
fields_of: Final[Callable[[Write | Read], Any]] = msgspec.structs.astuple
"""All fields at once, which costs compiled code as much as two of them; a later version's message may have more."""
_Outcome = tuple[tuple[int, int], Told | Contest]
"""The member that has sent a write and its number, and what stands beside the write."""


class _ScanBudget:
    """What is left of the keys, records and bytes that one answer to a listing may take."""

    __slots__ = ("keys", "records", "size_bytes")

    def __init__(self, keys: int) -> None:
        self.keys = keys
        self.records = LISTED_RECORDS_MAX
        self.size_bytes = LISTED_BYTES_MAX

    def spent(self) -> bool:
        return self.keys <= 0 or self.records <= 0 or self.size_bytes <= 0


class Replica:
    """Handlers of Write, Read and Scan."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        is_usable: Callable[[int], bool],
    ) -> None:
        self._read_only_mode = read_only_mode
        self._rings = rings
        self._view = view
        self._storage = storage
        self._bootstrap = bootstrap
        self._contests = Contests(ports, storage.pages)
        self._is_usable = is_usable
        self._partitions = view.ring.partitions
        self._engine = ports.engine
        self._send = ports.transport.send
        self._clock = ports.clock
        self._count = ports.count
        self._early: dict[int, tuple[EarlyResult, Handler]] = {}
        """Member → the result for its next write, and what delivers that to the forward."""
        # Bound once, and not for each write.
        self._on_committed: CommitCallback = self._committed
        self._on_contested: CommitCallback = self._contested

    def _refuses_writes(self) -> bool:
        return bool(self._read_only_mode.reason) or not self._view.serves

    def on_write(self, member: int, message: Write, age_ms: float) -> None:
        self._write(member, message, age_ms, False)

    def on_pages_push(self, member: int, message: PagesPush, age_ms: float) -> None:
        try:
            if not self._read_only_mode.reason:
                self._storage.pages.take(message)
        except StorageError:
            self._count("records_not_repaired")  # The record that follows finds its pages missing.

    def on_early_result(self, deliver: Handler, member: int, message: EarlyResult, age_ms: float) -> None:
        self._early[member] = (message, deliver)

    def _answering(self, member: int, number: int, key: bytes, previous_digest: int) -> CommitCallback:
        """What follows the commit of a write that may have an early result."""
        early = self._early.pop(member, None)
        if early is None or early[0].write_id != number:
            return self._on_committed
        try:
            stored = self._storage.records.read(key)
        except StorageError:
            stored = None
        is_next = stored is not None and stored[0] == previous_digest
        return partial(self._answer, early[0], early[1]) if is_next else self._on_committed

    def _answer(self, early: EarlyResult, deliver: Handler, origin: tuple[int, int], durable: bool) -> None:
        member, number = origin
        self._send(member, WriteReply(number, _ANSWERED if durable else _FENCED))
        if durable:
            deliver(member, ForwardReply(early.id, early.result), 0.0)

    def on_partial_write(self, member: int, message: PartialWrite, age_ms: float) -> None:
        """Make the whole record of what has changed, if it builds on the one that is here."""
        key, previous_digest = message.key, message.previous_digest
        try:
            stored = self._storage.records.read(key)
        except StorageError:
            stored = None  # The whole record replaces what is damaged.
        if stored is not None and stored[0] == previous_digest:
            body = edited(stored[2], message.edits)
            if digest_of(key, body) == message.digest:
                whole = Write(
                    message.id, message.remaining_ms, message.ring_version, key, body, message.flags, previous_digest
                )
                self._write(member, whole, age_ms, True)
                return
        self._count("partial_writes_refused")
        self._send(member, WriteReply(message.id, Status.WANTS_WHOLE))

    def _write(self, member: int, message: Write, age_ms: float, is_record: bool) -> None:
        """`is_record`: its body need not be checked."""
        fields: tuple[int, int, int, bytes, bytes, int, int] = fields_of(message)[:7]
        number, remaining_ms, ring_version, key, body, flags, previous_digest = fields
        if remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return
        if ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self._send(member, WriteReply(number, _STALE_RING))
            return
        if self._read_only_mode.reason or not self._view.serves:
            self._send(member, WriteReply(number, _FENCED))
            return
        synced = bool(flags & FLAG_FSYNC)
        if synced and self._storage.commits.unsynced_waiters() >= IN_FLIGHT_REQUESTS_MAX:
            self._send(member, WriteReply(number, Status.OVERLOADED))
            return
        if not is_storage_key(key, self._partitions):
            raise PeerError(f"a peer sent a record under {key!r}, which is no key")
        if self._view.has_bucket_epochs and self._view.discards(key):
            self._committed((member, number), True)
            return
        committed = self._answering(member, number, key, previous_digest) if self._early else self._on_committed
        contested: CommitCallback | None = None
        if flags & (FLAG_REPLACES_ALL | FLAG_CHANGES_ELEMENTS):
            contested = self._on_contested
            if self._bootstrap.may_lack_writes(key):
                committed, contested = self._stored_uncertain, self._contested_uncertain
        try:
            if flags & FLAG_REGISTER:
                self._storage.registers.learn(key, body, synced, self._committed, (member, number))
                return
            self._storage.records.merge(
                key,
                body,
                bool(flags & FLAG_LAST_WRITE_WINS),
                synced,
                committed,
                (member, number),
                previous_digest,
                contested,
                flags,
                is_record,
                True,  # The message can wait for a long merge.
            )
        except PagesMissing as missing:
            self._storage.pages.defer(member, message, age_ms, missing)
        except StorageError:
            self._send(member, WriteReply(number, _FENCED))

    def _committed(self, origin: tuple[int, int], durable: bool) -> None:
        member, number = origin
        if number:
            self._send(member, WriteReply(number, _OK if durable else _FENCED))

    def _contested(self, outcome: _Outcome, durable: bool, status: int = _CONTESTED) -> None:
        (member, number), found = outcome
        if not durable:
            self._send(member, WriteReply(number, _FENCED))
        elif isinstance(found, Contest):
            self._contests.tell(found, partial(self._tell, member, number, status))
        else:
            self._tell(member, number, status, found)

    def _tell(self, member: int, number: int, status: int, found: Told | Status) -> None:
        if isinstance(found, Status):
            self._send(member, WriteReply(number, found))
        else:
            self._send(member, Conflict(number, status, found[0], found[1]))

    def _stored_uncertain(self, origin: tuple[int, int], durable: bool) -> None:
        """The write is stored. What it was to replace may be missing here, so that others have to tell."""
        member, number = origin
        self._send(member, WriteReply(number, _UNCERTAIN if durable else _FENCED))

    def _contested_uncertain(self, outcome: _Outcome, durable: bool) -> None:
        self._contested(outcome, durable, _UNCERTAIN)

    def on_hinted_write(self, member: int, message: HintedWrite, age_ms: float) -> None:
        """Keep a record for a home that the coordinator cannot reach (SOSP 2007, §4.6)."""
        if message.remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return
        if message.ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self._send(member, WriteReply(message.id, Status.STALE_RING))
            return
        if self._refuses_writes():
            self._send(member, WriteReply(message.id, Status.FENCED))
            return
        callback: Callable[[Any, bool], None] = self._committed
        argument: Any = (member, message.id)
        placement = self._view.placement_of(message.key)
        write_replicas = placement.write_replicas
        if message.home not in placement.all_replicas:
            raise PeerError(f"a peer sent a hint for member {message.home}, which does not keep its key")
        try:
            record = record_of_peer(message.body)
            if record.elements and self._awaits_pages(member, message, age_ms, record):
                return
            if message.flags & (FLAG_REPLACES_ALL | FLAG_CHANGES_ELEMENTS):
                others = self._hinted_beside(write_replicas, message.key, record, message.flags)
                if others is not None:
                    callback, argument = self._contested, (argument, others)
            self._storage.hints.keep(message.home, message.key, message.body, message.flags, 0, callback, argument)
        except Overloaded:
            self._send(member, WriteReply(message.id, Status.OVERLOADED))
        except StorageError:
            self._send(member, WriteReply(message.id, Status.FENCED))

    def _awaits_pages(self, member: int, message: HintedWrite, age_ms: float, record: Record) -> bool:
        """Raises `Overloaded` rather than copy a very large collection without need. The coordinator keeps the hint."""
        missing = self._storage.pages.lacking(message.key, message.body)
        if missing is None:
            return False
        reached = sum([self._is_usable(one) for one in self._view.placement_of(message.key).replicas])
        is_needed = reached < self._view.bucket_of(message.key).w
        if paged_bytes(record) > (self._storage.hints.bytes_max if is_needed else ELEMENTS_BYTES_MAX):
            raise Overloaded("the collection is too large for a hint at a fallback", 1_000)
        self._storage.pages.defer(member, message, age_ms, missing)
        return True

    def _hinted_beside(
        self, write_replicas: tuple[int, ...], key: bytes, record: Record, flags: int
    ) -> Told | Contest | None:
        """What this node keeps for any of the key's `write_replicas` beside the write that made `record`."""
        held = self._storage.hints.held(write_replicas, key)[0]
        if held is None:
            return None
        merged = self._storage.pages.synced(key, held, record)
        last_write_wins = bool(flags & FLAG_LAST_WRITE_WINS)
        if last_write_wins:
            merged = resolve_last_write_wins(merged, True)
        merged = record if merged == record else merged
        found = told(flags, record, merged, encode_record(held), last_write_wins, held)
        return None if found is None else contest_if_paged(key, merged, flags, found)

    def on_hinted_read(self, member: int, message: HintedRead, age_ms: float) -> None:
        """What this node keeps of a key for the homes named, as if it were a replica."""
        if message.remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return
        if message.ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self._send(member, ReadReply(message.id, Status.STALE_RING))
            return
        try:
            record = self._storage.hints.held_written(message.write_replicas, message.key)
        except StorageError:
            self._send(member, ReadReply(message.id, Status.FENCED))
            return
        if record is None:
            self._send(member, ReadReply(message.id, _ABSENT))
        else:
            body = encode_record(record)
            digest = digest_of(message.key, body)
            self._send(member, ReadReply(message.id, _OK, digest, body if message.full else b""))

    def on_read(self, member: int, message: Read, age_ms: float) -> None:
        fields: tuple[int, int, int, bytes, bool] = fields_of(message)[:5]
        number, remaining_ms, ring_version, key, full = fields
        if remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return
        if ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self._send(member, ReadReply(number, _STALE_RING))
            return
        if not self._view.serves:
            self._send(member, ReadReply(number, Status.NOT_READY))
            return
        found, absent = _OK, _ABSENT
        if self._bootstrap.may_lack_writes(key):
            found = absent = _NOT_READY  # With what there is: the coordinator decides whether it counts.
        if self._view.has_registers and self._doubts(key):
            self._send(member, ReadReply(number, _NOT_READY))
            return
        try:
            stored = self._storage.records.read_written(key)
        except DamagedRecord:
            # "Absent" would be an answer, and a false one: this replica did acknowledge something once.
            self._send(member, ReadReply(number, Status.DAMAGED))
            return
        except StorageError:
            self._send(member, ReadReply(number, _FENCED))
            return
        if stored is None:
            self._send(member, ReadReply(number, absent))
        elif key in self._storage.registers.syncing:
            reply = ReadReply(number, found, stored[0], stored[2] if full else b"")
            self._storage.commits.wait(True, self._on_synced, (member, reply))
        elif not self._send(member, ReadReply(number, found, stored[0], stored[2] if full else b"")) and full:
            # Too much for now, or for any frame: whoever asks need not wait for it.
            self._send(member, ReadReply(number, Status.OVERLOADED))

    def _on_synced(self, answer: tuple[int, ReadReply], durable: bool) -> None:
        """What was read of a register is on the disk."""
        member, reply = answer
        self._send(member, reply if durable else ReadReply(reply.id, _FENCED))

    def _doubts(self, key: bytes) -> bool:
        """Is this a register, and what is held here no vote?"""
        return self._view.bucket_of(key).serialised and self._storage.registers.doubts(key)

    def scan(self, message: Scan) -> list[ScannedPartition]:
        """The live keys asked for, partition by partition, until the limit or until enough has been looked at.

        Where a list ends before its partition does, its last key is the last that was looked at, live or not. Deleted
        keys of `conflicts=none` buckets are listed too, because the delete may be undecided. Raises `StorageError`.
        """
        self._storage.commits.flush()
        now_ms = message.now_ms or self._clock.wall_ms()
        found: list[ScannedPartition] = []
        budget = _ScanBudget(message.limit)
        for position in message.positions:
            if budget.spent():
                break
            keys, complete = self._scan_partition(message, position, budget, now_ms)
            found.append(ScannedPartition(position.partition, keys, complete))
        return found

    def _scan_partition(
        self, message: Scan, position: ScanPosition, budget: _ScanBudget, now_ms: int
    ) -> tuple[list[ScannedKey], bool]:
        bucket = message.bucket
        begin = listed_key(position.partition, bucket, message.prefix)
        end = prefix_end(begin)
        begin = max(begin, listed_key(position.partition, bucket, position.begin))
        if position.end:
            end = min(end, listed_key(position.partition, bucket, position.end))
        keys: list[ScannedKey] = []
        dead: ScannedKey | None = None
        mixed = bucket == ALL_BUCKETS and self._view.has_bucket_epochs
        records = self._engine.scan(Space.DATA, begin, end, message.reverse)
        if mixed:
            records = live_records(self._engine, self._view.bucket_epochs, begin, end, message.reverse)
        for stored_key, stored in records:
            if budget.spent():
                if dead is not None:
                    keys.append(dead)
                return keys, False
            budget.records -= 1
            budget.size_bytes -= len(stored)
            if not is_storage_key(stored_key, self._partitions):
                continue  # An earlier release has stored it, and no peer takes it for a key.
            found = self._look_at(bucket, stored_key, stored, now_ms)
            is_register = self._view.has_registers and self._view.bucket_of(stored_key).serialised
            if mixed and not self._view.bucket_epochs.is_live(split_storage_key(stored_key)[1]):
                dead = ScannedKey(found.key, found.digest, False)
                continue
            if is_register and not self._is_vote(stored_key):
                found = ScannedKey(found.key, UNKNOWN_DIGEST, found.live)
            dead = None if found.live or is_register else found
            if dead is None:
                keys.append(found)
                budget.keys -= found.live
        return keys, True

    def _is_vote(self, key: bytes) -> bool:
        """True if the stored register is this node's durable vote, so that it counts towards a majority."""
        return key not in self._storage.registers.syncing and not self._storage.registers.doubts(key)

    def _look_at(self, listed: bytes, stored_key: bytes, stored: bytes, now_ms: int) -> ScannedKey:
        """Does a get find a value under this key? Of a damaged record nobody can say: the others are asked."""
        _, bucket, key = split_storage_key(stored_key)
        if listed == ALL_BUCKETS:
            key = stored_key[2:]
        try:
            digest, _, body = unpack(stored_key, stored)
            if is_being_written(body):
                return ScannedKey(key, UNKNOWN_DIGEST, True)
            record = decode_record(body)
            if attempts_in_doubt(record):
                return ScannedKey(key, UNKNOWN_DIGEST, True)
            if self._view.bucket(bucket).last_write_wins:
                record = resolve_last_write_wins(record)  # It may be older than the bucket's property.
            return ScannedKey(key, digest, lives(record, now_ms))
        except DamagedRecord:
            self._storage.records.on_damaged(stored_key)
            return ScannedKey(key, UNKNOWN_DIGEST, True)
        except msgspec.DecodeError:
            # Whole by its checksum, so it was stored like this; the sweep reports it.
            return ScannedKey(key, UNKNOWN_DIGEST, False)

    def abstains(self, partition: int, bucket: bytes) -> bool:
        """True if this node may have forgotten registers that a listing of `bucket` covers in `partition`."""
        if not self._view.has_registers:
            return False
        names = [bucket] if bucket != ALL_BUCKETS else [DEFAULTS, *self._view.named()]
        return any(
            self._view.bucket(name).serialised and self._storage.registers.abstains(storage_key(partition, name, b""))
            for name in names
        )

    def on_scan(self, member: int, message: Scan, age_ms: float) -> None:
        if message.remaining_ms <= age_ms:
            self._count("expired_requests_dropped")
            return
        if message.ring_version != self._view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self._send(member, ScanReply(message.id, Status.STALE_RING, []))
            return
        scheme = max([view.scheme for view in self._view.listed(message.bucket)])
        if any(
            self._bootstrap.may_lack_keys(position.partition, scheme)
            or self.abstains(position.partition, message.bucket)
            for position in message.positions
        ):
            self._send(member, ScanReply(message.id, Status.NOT_READY, []))
            return
        try:
            partitions = self.scan(message)
        except StorageError:
            self._send(member, ScanReply(message.id, Status.FENCED, []))
            return
        self._send(member, ScanReply(message.id, Status.OK, partitions))
