"""The server's local storage. It extends the records, trees and hints of `dynamo.store.storage` with the stores of all
other features."""

from collections.abc import Callable
from typing import Any, cast

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.errors import StorageError
from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.dynamo.store.records import CommitCallback
from quorate.dynamo.store.storage import Storage
from quorate.dynamo.versions.record import Record
from quorate.metadata.view import NodeView
from quorate.replica.arrivals import Arrivals
from quorate.replica.consensus.emptied_note import EmptiedNote
from quorate.replica.consensus.record_store import ConsensusStore
from quorate.replica.consensus.tail_store import TailStore
from quorate.replica.consensus.withheld import WithheldRecords
from quorate.replica.counted_versions import CountedVersions
from quorate.replica.decoded_records import DecodedRecords
from quorate.replica.element_versions import ElementVersions
from quorate.replica.hint_store import NodeHintStore
from quorate.replica.lone_spans import LoneSpans
from quorate.replica.new_versions import NodeVersions
from quorate.replica.pages.cold_pages import ColdPages
from quorate.replica.pages.merges import PageMerges
from quorate.replica.pages.store import PageSource, PageStore
from quorate.replica.retries.deduplication import has_replaced_list
from quorate.replica.retries.deduplication_store import DeduplicationStore
from quorate.replica.retries.recent_operations import RecentOperations
from quorate.replica.sizes.counters import SizeCounters
from quorate.replica.take_record_store import TakeRecordStore
from quorate.replica.tombstones.due_keys import DueKeys
from quorate.replica.tombstones.stamp_store import load_stamps
from quorate.replica.values import NodeValues


class NodeStorage(Storage):
    """Opens all stores of a node. They share one commit queue, so a record and its metadata commit atomically."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: Peers,
        background: BackgroundAdmission,
        page_source: Callable[[], PageSource],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`page_source` is not called before the node starts, so it can return a part that is built later."""
        self._member_number = ports.number
        self._peers = peers
        self._page_source = page_source
        self._node_view = view
        super().__init__(ports, read_only_mode, view, background, on_failure)
        engine = ports.engine
        self.new_versions = NodeVersions(self.versions, self.hybrid_clock, ports.clock, view)
        self.element_versions = ElementVersions(self.versions, self.new_versions, ports.clock)
        self.cold_pages = ColdPages(self.cold_reads, self.pages, self.records)
        self.stamps = load_stamps(engine, self.commits)
        self.take_records = TakeRecordStore(ports, self.commits)
        self.counted_versions = CountedVersions()
        self.lone_spans = LoneSpans(ports, view, self)
        self.consensus_records = ConsensusStore(engine, self.commits, self.records, self.pages, self.recent, view)
        self.on_merged: Callable[[bytes], None] | None = None
        """Called with a key when a record from repair, a restore or another region has changed its value."""
        self.tails = TailStore(ports, view, self.commits, self.records, self.consensus_records, self.cold_reads)
        self.emptied = EmptiedNote(engine, view)
        self.withheld = WithheldRecords(ports, view, self.consensus_records.traced)

    def _open_values(self, ports: Ports) -> NodeValues:
        self.pages = PageStore(self.commits, self.cold_reads, ports.clock, ports.count, self._view, self._page_source)
        self.page_merges = PageMerges(self.pages, self.cold_reads, self._record_for_merging)
        self.deduplication = DeduplicationStore(ports.engine, self.commits)
        self.recent = RecentOperations(ports, self._node_view, self.began_empty)
        self.bootstrap = Bootstrap(ports, self._view, self._peers, self.trees)
        self.arrivals = Arrivals(self.bootstrap.may_lack_writes)
        self.decoded = DecodedRecords()
        self.due_keys = DueKeys(ports, cast(NodeView, self._view), self.commits)
        self.sizes = SizeCounters(self.trees.partitions, self.trees.journal)
        return NodeValues(
            self.pages,
            self.page_merges,
            self.deduplication,
            self.recent,
            self.arrivals,
            self.decoded,
            self.due_keys,
            self.sizes,
        )

    def _open_hints(self, ports: Ports) -> NodeHintStore:
        return NodeHintStore(ports, self.commits, self.values, self.deduplication)

    def _record_for_merging(self, key: bytes) -> Record | None:
        """The local record of `key`, for merging with a peer's. None in `conflicts=none` buckets, which never merge."""
        return None if self._view.bucket_of(key).uses_consensus else self.records.previous(key).record

    def merge(self, key: bytes, body: bytes, bucket: BucketView, callback: CommitCallback, argument: Any) -> None:
        if self._view.discards(key):
            callback(argument, True)
        elif bucket.uses_consensus:
            self.consensus_records.learn(key, body, bucket.synced, callback, argument)
        else:
            super().merge(key, body, bucket, callback, argument)
        if self.on_merged is not None and self.commits.holds(key):
            placement = bucket.placement_of(key)
            if self._member_number in placement.read_replicas or self._member_number in placement.copies:
                self.on_merged(key)

    def _admit_new(self, key: bytes, body: bytes, bucket: BucketView) -> bool:
        if not bucket.uses_consensus:
            return self.recent.note_bare_string(key, body) or super()._admit_new(key, body, bucket)
        return self.on_merged is None and self.consensus_records.admit_new(key, body)

    def is_indexed(self, key: bytes) -> bool:
        return bucket_name(bucket_of_storage_key(key)) in self._node_view.metadata.indexes

    def withholds_records(self) -> bool:
        return self.withheld.may_withhold_any()

    def must_sync_copy(self, bucket: BucketView, body: bytes) -> bool:
        return super().must_sync_copy(bucket, body) or (
            bucket.uses_consensus and self.consensus_records.must_sync_copy(body)
        )

    def note_deduplication_entries(self, key: bytes, new: Record) -> None:
        """Before writing `new`, record the ids of the writes that it overwrites, so that late retries are ignored."""
        if has_replaced_list(new.siblings):
            try:
                old = self.records.previous(key).record
            except StorageError:
                old = None
            self.deduplication.record_replaced(key, old, new)
