"""The local storage of a node: its records, their hash trees, and its hints, which all share one commit queue."""

from collections.abc import Callable
from typing import Any

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.errors import PeerError, StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.ring.view import BucketView, ClusterView
from quorate.dynamo.store.hints import HintStore
from quorate.dynamo.store.new_versions import NewVersions
from quorate.dynamo.store.records import CommitCallback, RecordStore
from quorate.dynamo.store.trees import Trees
from quorate.dynamo.versions.epochs import Epochs
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import record_of_peer
from quorate.dynamo.versions.values import Values
from quorate.storage.cold_reads import ColdReads
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.envelope import digest_of, pack
from quorate.storage.periodic_sync import PeriodicSync
from quorate.storage.record_cache import RecordCache
from quorate.storage.sync_timer import SyncTimer


class Storage:
    """Holds the records, Merkle trees and hints of the paper's design. `replica.storage` extends it with other
    stores."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        background: BackgroundAdmission,
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`on_failure` is called if the disk fails later. Raises `StorageError`."""
        engine = ports.engine
        clock = ports.clock
        options = ports.options
        self._view = view
        self.sync_timer = SyncTimer(ports)
        self.commits = CommitQueue(engine, ports.scheduler, self.sync_timer.sync, on_failure)
        self.periodic_sync = PeriodicSync(ports, self.commits)
        self.epochs = Epochs(member=ports.number, engine=engine, clock=clock, rng=ports.rng, on_failure=on_failure)
        self.cache = RecordCache(options.record_cache_bytes)
        self.cold_reads = ColdReads(ports, self.commits, self.cache)
        self.trees = Trees(ports, read_only_mode, view, background, self.commits, self.cache)
        self.hybrid_clock = HybridLogicalClock(options.clock_skew_max_ms)
        self.versions = NewVersions(ports.number, self.epochs, self.hybrid_clock, clock)
        self.first_actor = 0
        """The lowest actor id under which this node writes while it is cut off from all peers, or 0 if it is not cut
        off. It identifies the writes that the node accepted alone (`replica.lone_spans`)."""
        self.began_empty = next(iter(engine.scan(Space.DATA, b"", b"\xff\xff\xff")), None) is None
        self.values = self._open_values(ports)
        self.records = RecordStore(ports, self.commits, self.cache, self.trees, self.hybrid_clock, self.values)
        self.hints = self._open_hints(ports)

    def _open_values(self, ports: Ports) -> Values:
        return Values()

    def _open_hints(self, ports: Ports) -> HintStore:
        return HintStore(ports, self.commits, self.values)

    def merge(self, key: bytes, body: bytes, bucket: BucketView, callback: CommitCallback, argument: Any) -> None:
        """Merge a peer's record into the local one, then call `callback(argument, durable)`.

        Raises `StorageError`, `PeerError`.
        """
        self.records.merge(key, body, bucket.last_write_wins, bucket.synced, callback, argument)

    def queue_new(self, key: bytes, body: bytes, bucket: BucketView) -> bool:
        """The fast path of `merge` for a key that is absent here. Returns False if `merge` must handle the record.

        The cache needs no update, because it never records that a key is absent.
        """
        try:
            if not self._admit_new(key, body, bucket):
                return False
        except PeerError:
            return False
        digest = digest_of(key, body)
        self.trees.update(key, digest)
        self.values.note_write(key, b"", body)
        self.commits.queue(key, pack(digest, 0, body))
        return True

    def _admit_new(self, key: bytes, body: bytes, bucket: BucketView) -> bool:
        """Take note of a new record, unless it is a collection or counter. Raises `PeerError`."""
        record = record_of_peer(body)
        if record.elements:
            return False
        self.values.note_new(key, record)
        return True

    def discards(self, key: bytes) -> bool:
        """True if the record under `key` belongs to a dropped bucket, and is no longer repaired."""
        return self._view.discards(key)

    def is_indexed(self, key: bytes) -> bool:
        """True if a write of `key` also updates an index or a change feed. Only a subclass has those."""
        return False

    def withholds_records(self) -> bool:
        """True if anti-entropy must pause. Only a subclass ever pauses it (`replica.consensus.withheld`)."""
        return False

    def must_sync_copy(self, bucket: BucketView, body: bytes) -> bool:
        """True if a record from a repair or a transfer counts as stored only after an fsync."""
        return bucket.synced
