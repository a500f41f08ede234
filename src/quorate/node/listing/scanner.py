"""A replica's part in listing keys: it scans its own records for the coordinator (`listing`)."""

from __future__ import annotations

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import (
    ALL_BUCKETS,
    bucket_of_storage_key,
    is_storage_key,
    listed_key,
    prefix_end,
    split_storage_key,
    storage_key,
)
from quorate.base.limits import LISTED_BYTES_MAX, LISTED_RECORDS_MAX
from quorate.base.ports import Space
from quorate.dynamo.quorum.replica import is_current
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.versions.record import decode_record
from quorate.net.messages import Status
from quorate.node.buckets.bucket_ranges import live_records
from quorate.node.consensus.registers import is_being_written
from quorate.node.context import NodeContext
from quorate.node.expiry.key_epochs import lives
from quorate.node.listing.messages import UNKNOWN_DIGEST, Scan, ScannedKey, ScannedPartition, ScanPosition, ScanReply
from quorate.node.retries.deduplication import attempts_in_doubt
from quorate.node.versions.algebra import resolve_last_write_wins
from quorate.storage.envelope import unpack


class _ScanBudget:
    """How many more keys one scan may list, and how many more records and bytes it may read."""

    def __init__(self, keys: int) -> None:
        self.keys = keys
        self.records = LISTED_RECORDS_MAX
        self.size_bytes = LISTED_BYTES_MAX

    def spent(self) -> bool:
        return self.keys <= 0 or self.records <= 0 or self.size_bytes <= 0


def _empty_reply(number: int, status: int) -> ScanReply:
    return ScanReply(number, status, [])


class Scanner:
    """Lists the keys of this node's partitions, for itself and for peers."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._view = node.view
        self._storage = node.storage
        self._partitions = node.view.ring.partitions
        self._send = node.ports.transport.send

    def scan(self, message: Scan) -> list[ScannedPartition]:
        """List the requested live keys, partition by partition, until the limit or the scan's budget is reached.

        An incomplete list ends with the last key that was examined, live or not. Deleted keys of `conflicts=none`
        buckets are listed too, because a majority may not have accepted the delete. Raises `StorageError`.
        """
        self._storage.commits.flush()
        now_ms = message.now_ms or self._node.ports.clock.wall_ms()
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
        records = self._node.ports.engine.scan(Space.DATA, begin, end, message.reverse)
        if mixed:
            records = live_records(self._node.ports.engine, self._view.bucket_epochs, begin, end, message.reverse)
        for stored_key, stored in records:
            if budget.spent():
                if dead is not None:
                    keys.append(dead)
                return keys, False
            budget.records -= 1
            budget.size_bytes -= len(stored)
            if not is_storage_key(stored_key, self._partitions):
                continue  # Skip a malformed key stored by an earlier release: peers would refuse a reply with it.
            found = self._look_at(bucket, stored_key, stored, now_ms)
            is_register = self._view.has_registers and self._view.bucket_of(stored_key).serialised
            if mixed and not self._view.bucket_epochs.is_live(bucket_of_storage_key(stored_key)):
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
        """True if this node's copy of a `conflicts=none` key is durable, and counts towards a Paxos majority."""
        return key not in self._storage.registers.syncing and not self._storage.registers.doubts(key)

    def _look_at(self, listed: bytes, stored_key: bytes, stored: bytes, now_ms: int) -> ScannedKey:
        """Return the record's entry for the list. A damaged record gets `UNKNOWN_DIGEST`, so the coordinator reads the
        key."""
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
                # Resolve the siblings as a get would. They may date from before the bucket became last-write-wins.
                record = resolve_last_write_wins(record)
            return ScannedKey(key, digest, lives(record, now_ms))
        except DamagedRecord:
            self._storage.records.on_damaged(stored_key)
            return ScannedKey(key, UNKNOWN_DIGEST, True)
        except msgspec.DecodeError:
            # The checksum is right, so the record was already invalid when stored. `node.tombstones.sweep` reports it.
            return ScannedKey(key, UNKNOWN_DIGEST, False)

    def abstains(self, partition: int, bucket: bytes) -> bool:
        """True if this node must not list `bucket` in `partition`, because it may have lost `conflicts=none` writes
        there."""
        if not self._view.has_registers:
            return False
        names = [bucket] if bucket != ALL_BUCKETS else [DEFAULTS, *self._view.named()]
        return any(
            self._view.bucket(name).serialised and self._storage.registers.abstains(storage_key(partition, name, b""))
            for name in names
        )

    def on_scan(self, member: int, message: Scan, age_ms: float) -> None:
        if not is_current(self._node.parts, member, message, age_ms, _empty_reply):
            return
        scheme = max(self._view.listed(message.bucket), key=lambda view: view.n_max).scheme
        if any(
            self._node.bootstrap.may_lack_keys(position.partition, scheme)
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
