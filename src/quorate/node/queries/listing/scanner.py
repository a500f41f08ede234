"""A replica's part in listing keys: it scans its own records for the coordinator (`listing`)."""

from collections.abc import Callable, Iterator
from functools import cache, partial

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
from quorate.base.limits import LISTED_BYTES_MAX, LISTED_RECORDS_MAX, SCAN_CHUNK_RECORDS
from quorate.base.ports import Space
from quorate.dynamo.quorum.replica import is_current
from quorate.dynamo.quorum.synced_reads import awaits_sync
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record, decode_record
from quorate.net.messages import Status
from quorate.node.common.context import NodeContext
from quorate.node.queries.listing.bucket_filters import WantedBuckets
from quorate.node.queries.listing.dead_runs import DeadRuns, SkippingScan
from quorate.node.queries.listing.messages import (
    UNKNOWN_DIGEST,
    LocalScan,
    Scan,
    ScannedKey,
    ScannedPartition,
    ScanPosition,
    ScanReply,
)
from quorate.replica.bucket_ranges import records_of_buckets
from quorate.replica.consensus.tail_store import RecordFilter
from quorate.replica.retries.deduplication import attempts_in_doubt
from quorate.replica.sizes.meter import NEVER, Meter, first_sibling_ms
from quorate.storage.envelope import unpack
from quorate.storage.scans import ScanQueue, ScanSlice
from quorate.values.consensus.records import is_being_written
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.contexts import context_of


class _ScanBudget:
    """How many more keys one scan may list, and how many more records and bytes it may read."""

    def __init__(self, keys: int) -> None:
        self.keys = keys
        self.records = LISTED_RECORDS_MAX
        self.size_bytes = LISTED_BYTES_MAX

    def is_spent(self) -> bool:
        return self.keys <= 0 or self.records <= 0 or self.size_bytes <= 0


def _range_of(message: Scan, position: ScanPosition) -> tuple[bytes, bytes]:
    """The storage keys that a scan reads in one partition: begin ≤ key < end."""
    bucket, partition = message.bucket, position.partition
    begin = listed_key(partition, bucket, message.prefix)
    end = prefix_end(begin)
    begin = max(begin, listed_key(partition, bucket, position.begin))
    if position.end:
        end = min(end, listed_key(partition, bucket, position.end))
    return begin, end


class _ScannedRanges:
    """The storage keys that a scan reads."""

    def __init__(self, message: Scan) -> None:
        self._message = message
        self._positions = {position.partition: position for position in message.positions}
        self._ranges: dict[int, tuple[bytes, bytes]] = {}
        """The range in each partition. It is computed on demand, because usually no write is waiting."""

    def contain(self, key: bytes, body: bytes) -> bool:
        partition = key[0] << 8 | key[1]
        if partition not in self._positions:
            return False
        if partition not in self._ranges:
            self._ranges[partition] = _range_of(self._message, self._positions[partition])
        begin, end = self._ranges[partition]
        return begin <= key < end


def _empty_reply(number: int, status: int) -> ScanReply:
    return ScanReply(number, status, [])


def _scanned(partition: int, keys: list[ScannedKey], is_complete: bool, scan: SkippingScan) -> ScannedPartition:
    return ScannedPartition(partition, keys, is_complete, scan.digest, scan.digests_by_scheme() if scan.digest else [])


def _listed_name(listed: bytes, stored_key: bytes) -> bytes:
    """The key as it appears in a listing of the bucket `listed`."""
    return stored_key[2:] if listed == ALL_BUCKETS else split_storage_key(stored_key)[2]


def _dead_since_ms(record: Record, horizon_ms: int) -> int:
    """Return a Unix time since which `record` has been deleted or expired, and unchanged. Returns 0 if the record was
    still live at `horizon_ms`, or was written later.
    """
    written_ms = context_of(record).time >> LOGICAL_BITS
    if written_ms > horizon_ms or has_live_value(record, horizon_ms):
        return 0
    return horizon_ms if has_live_value(record, written_ms) else written_ms


class Scanner:
    """Lists the keys of this node's partitions, for itself and for peers."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._view = node.view
        self._storage = node.storage
        self._partitions = node.view.ring.partitions
        self._send = node.ports.transport.send
        self._dead_runs = DeadRuns(node.storage.commits)
        self._dead_runs_ring_version = 0
        self._meter = Meter()
        self._scan_queue = ScanQueue(node.ports)

    def when_ready(self, is_wanted: RecordFilter | None, then: Callable[[Status], None]) -> None:
        """Call `then(Status.OK)` once the accepted writes that `is_wanted` selects are applied, and the scan is first
        in the queue. A local read passes None, and waits for no writes."""

        def on_applied(is_applied: bool) -> None:
            if is_applied:
                self._scan_queue.run(lambda may_run: then(Status.OK if may_run else Status.OVERLOADED))
            else:
                then(Status.NOT_READY)

        if is_wanted is None:
            on_applied(True)
        else:
            self._storage.tails.when_records_applied(is_wanted, on_applied)

    def when_ready_for(self, message: Scan, then: Callable[[Status], None]) -> None:
        """Like `when_ready`, for the writes of the keys that `message` asks for."""
        self.when_ready(None if type(message) is LocalScan else _ScannedRanges(message).contain, then)

    def scan(self, message: Scan) -> list[ScannedPartition]:
        """List the requested live keys, partition by partition, until the limit or the scan's budget is reached.

        An incomplete list ends with the last key that was examined, live or not. Deleted keys of `conflicts=none`
        buckets are listed too, because a majority may not have accepted the delete. Raises `StorageError`.
        """
        self._storage.commits.flush()
        if (
            self._dead_runs_ring_version != self._view.version
        ):  # A new ring may change the bucket properties that decide which records are dead.
            self._dead_runs.clear()
            self._dead_runs_ring_version = self._view.version
        now_ms = message.now_ms or self._node.ports.clock.wall_ms()
        found: list[ScannedPartition] = []
        budget = _ScanBudget(message.limit)
        time = ScanSlice(self._node.ports.engine)
        is_listed: Callable[[bytes], bool] | None = None
        if message.bucket == ALL_BUCKETS and (self._view.has_bucket_epochs or message.buckets is not None):
            is_listed = cache(partial(self._is_listed, WantedBuckets(message.buckets)))
        for position in message.positions:
            if budget.is_spent() or (found and time.is_over()):
                break
            found.append(self._scan_partition(message, position, budget, now_ms, is_listed))
        return found

    def _is_listed(self, wanted: WantedBuckets, stored: bytes) -> bool:
        """False for a bucket that is not wanted, and for contents that are deleted, replaced or still being loaded."""
        return wanted.include(stored) and self._view.bucket_epochs.is_live(stored)

    def _scan_partition(
        self,
        message: Scan,
        position: ScanPosition,
        budget: _ScanBudget,
        now_ms: int,
        is_listed: Callable[[bytes], bool] | None,
    ) -> ScannedPartition:
        view, bucket, partition = self._view, message.bucket, position.partition
        begin, end = _range_of(message, position)
        keys: list[ScannedKey] = []
        dead: ScannedKey | None = None
        engine = self._node.ports.engine
        rows = partial(self._scan_rows, message.limit)
        scan = rows if is_listed is None else partial(records_of_buckets, rows, is_listed)
        skipping_scan = SkippingScan(self._dead_runs, begin, end, message.reverse, message.horizon_ms, is_listed)
        time = ScanSlice(engine)
        horizon_ms = message.horizon_ms
        for stored_key, stored in skipping_scan.records(scan):
            if budget.is_spent() or (time.ends_before_row() and (keys or dead is not None)):
                return _scanned(partition, keys if dead is None else [*keys, dead], False, skipping_scan)
            budget.records -= 1
            budget.size_bytes -= len(stored)
            if not is_storage_key(stored_key, self._partitions):
                continue  # Skip a malformed key stored by an earlier release: peers would refuse a reply with it.
            if is_listed is not None and not is_listed(bucket_of_storage_key(stored_key)):
                dead = ScannedKey(_listed_name(bucket, stored_key), UNKNOWN_DIGEST, False)
                continue
            found, dead_ms = self._entry_for_record(bucket, stored_key, stored, now_ms, horizon_ms)
            is_consensus_key = view.has_consensus_buckets and view.bucket_of(stored_key).uses_consensus
            if is_consensus_key and not self._counts_as_vote(stored_key):
                found = ScannedKey(found.key, UNKNOWN_DIGEST, found.live)
            elif awaits_sync(self._node.parts, stored_key):
                found = ScannedKey(found.key, UNKNOWN_DIGEST, True)  # A power cut may undo the write, so a get decides.
            elif dead_ms and not (is_consensus_key and view.bucket_of(stored_key).placements[partition].sides):
                # Skip the dead record, except a `conflicts=none` key in a moving partition. Such a key needs a get,
                # which asks a majority of both the old and the new replicas.
                if bucket == ALL_BUCKETS:
                    skipping_scan.enter_bucket(bucket_of_storage_key(stored_key), view.bucket_of(stored_key).scheme)
                last = skipping_scan.leave_out(stored_key, found.digest if is_consensus_key else 0, dead_ms)
                dead = found if last == stored_key else ScannedKey(_listed_name(bucket, last), UNKNOWN_DIGEST, False)
                continue
            dead = None if found.live or is_consensus_key else found
            if dead is None:
                keys.append(found)
                budget.keys -= found.live
        return _scanned(partition, keys, True, skipping_scan)

    def _scan_rows(self, limit: int, begin: bytes, end: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """Scan a range of stored records. A long forward scan reads ahead. Otherwise its time would run out after a few
        keys, and each of those short lists would cost a round trip between nodes.
        """
        engine = self._node.ports.engine
        if reverse or limit < SCAN_CHUNK_RECORDS:
            return engine.scan(Space.DATA, begin, end, reverse)
        return engine.bulk_scan(Space.DATA, begin, end, caches=True)

    def _counts_as_vote(self, key: bytes) -> bool:
        """True if this node's copy of a `conflicts=none` key is durable, and counts towards a Paxos majority."""
        return key not in self._storage.consensus_records.syncing and not self._node.abstention.covers(key)

    def _entry_for_record(
        self, listed: bytes, stored_key: bytes, stored: bytes, now_ms: int, horizon_ms: int
    ) -> tuple[ScannedKey, int]:
        """Return the record's entry for the list, and its `_dead_since_ms`. A damaged or undecided record gets an entry
        with `UNKNOWN_DIGEST`, so that the coordinator reads the key."""
        key = _listed_name(listed, stored_key)
        try:
            digest, _, body = unpack(stored_key, stored)
            if is_being_written(body):
                return ScannedKey(key, UNKNOWN_DIGEST, True), 0
            meter = self._meter
            if meter.read_encoded(stored_key, body) and meter.is_string and NEVER < meter.expiry_ms <= horizon_ms:
                dead_ms = max(meter.expiry_ms, first_sibling_ms(body))
                return ScannedKey(key, digest, False), dead_ms if dead_ms <= horizon_ms else 0
            record = decode_record(body)
            if attempts_in_doubt(record):
                return ScannedKey(key, UNKNOWN_DIGEST, True), 0
            if self._view.bucket_of(stored_key).last_write_wins:
                # Resolve the siblings as a get would. They may date from before the bucket became last-write-wins.
                record = resolve_last_write_wins(record)
            is_live = has_live_value(record, now_ms)
            return ScannedKey(key, digest, is_live), 0 if is_live else _dead_since_ms(record, horizon_ms)
        except DamagedRecord:
            self._storage.records.on_damaged(stored_key)
            return ScannedKey(key, UNKNOWN_DIGEST, True), 0
        except msgspec.DecodeError, IndexError:
            # The checksum is right, so the record was already invalid when stored. `node.upkeep.scrub`
            # reports it.
            return ScannedKey(key, UNKNOWN_DIGEST, False), 0

    def abstains(self, partition: int, bucket: bytes) -> bool:
        """True if this node must not list `bucket` in `partition`, because it may have lost `conflicts=none` writes
        there."""
        if not self._view.has_consensus_buckets:
            return False
        names = [bucket] if bucket != ALL_BUCKETS else [DEFAULTS, *self._view.named()]
        return any(
            self._view.bucket(name).uses_consensus and self._node.abstention.covers(storage_key(partition, name, b""))
            for name in names
        )

    def on_scan(self, member: int, message: Scan, age_ms: float) -> None:
        sent_ms = self._node.ports.clock.monotonic_ms() - age_ms
        self.when_ready_for(message, partial(self._answer_scan, member, message, sent_ms))

    def _answer_scan(self, member: int, message: Scan, sent_ms: float, status: Status) -> None:
        age_ms = self._node.ports.clock.monotonic_ms() - sent_ms
        if not is_current(self._node.parts, member, message, age_ms, _empty_reply):
            return
        if status != Status.OK:
            self._send(member, ScanReply(message.id, status, []))
            return
        scheme = max(self._view.listed(message.bucket), key=lambda view: view.n_max).scheme
        if any(
            self._node.bootstrap.may_lack_keys(position.partition, scheme)
            or (type(message) is not LocalScan and self.abstains(position.partition, message.bucket))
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
