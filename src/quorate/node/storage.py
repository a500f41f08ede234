"""All that lies between the protocol and the engine, put together."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.hints.store import HintStore
from quorate.dynamo.repair.trees import Trees
from quorate.dynamo.ring.view import BucketView, ClusterView
from quorate.dynamo.versions.epochs import Epochs
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.new_versions import NewVersions
from quorate.dynamo.versions.records import CommitCallback, RecordStore
from quorate.node.buckets.lone_spans import LoneSpans
from quorate.node.consensus.register_store import RegisterStore
from quorate.node.leases.completion_store import ReceiptStore
from quorate.node.pages.replica.store import PageStore
from quorate.node.retries.deduplication_store import DeduplicationStore
from quorate.node.retries.recent_operations import RecentOperations
from quorate.node.tombstones.stamp_store import StampStore
from quorate.node.transactions.emptied_note import EmptiedNote
from quorate.node.transactions.withheld import Withheld
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.record_cache import RecordCache


class NodeStorage:
    """Of one node."""

    __slots__ = (
        "_view",
        "began_empty",
        "cache",
        "commits",
        "emptied",
        "endings",
        "epochs",
        "first_actor",
        "hints",
        "hybrid_clock",
        "lone_spans",
        "new_versions",
        "pages",
        "receipts",
        "records",
        "registers",
        "stamps",
        "trees",
        "withheld",
    )

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        background: BackgroundAdmission,
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`on_failure`: the disk has failed. Raises `StorageError`."""
        engine, clock, options = ports.engine, ports.clock, ports.options
        self._view = view
        self.commits = CommitQueue(engine, ports.scheduler, on_failure)
        self.stamps, self.receipts = StampStore(engine, self.commits), ReceiptStore(ports, self.commits)
        self.epochs = Epochs(member=ports.number, engine=engine, clock=clock, rng=ports.rng, on_failure=on_failure)
        self.cache = RecordCache(options.record_cache_bytes)
        self.trees = Trees(
            engine=engine,
            commits=self.commits,
            view=view,
            background=background,
            clock=clock,
            scheduler=ports.scheduler,
            fenced=lambda: read_only_mode.broken,
            forget=self.cache.forget,
            count=ports.count,
        )
        self.hybrid_clock = HybridLogicalClock(options.clock_skew_max_ms)
        self.new_versions = NewVersions(
            member=ports.number, epochs=self.epochs, hybrid_clock=self.hybrid_clock, clock=clock, view=view
        )
        self.first_actor = 0
        """While writes are lone: they must not continue an older actor than this. Otherwise 0."""
        self.lone_spans = LoneSpans(ports, view, self)
        self.began_empty = next(iter(engine.scan(Space.DATA, b"", b"\xff\xff\xff")), None) is None
        self._open_records(ports, view)

    def _open_records(self, ports: Ports, view: ClusterView) -> None:
        engine, clock, options, is_empty = ports.engine, ports.clock, ports.options, self.began_empty
        self.pages = PageStore(self.commits, clock, ports.count)
        self.endings = DeduplicationStore(engine, self.commits)
        self.records = RecordStore(
            pages=self.pages,
            endings=self.endings,
            commits=self.commits,
            cache=self.cache,
            trees=self.trees,
            hybrid_clock=self.hybrid_clock,
            clock=clock,
            count=ports.count,
            recent=RecentOperations(clock, is_empty, options.clock_skew_max_ms, options.grace_ms),
        )
        self.registers = RegisterStore(engine, self.commits, self.records, view, options.sync_transactions)
        self.emptied = EmptiedNote(engine, view)
        self.withheld = Withheld(ports, view, self.registers.traced)
        self.hints = HintStore(
            pages=self.pages,
            engine=engine,
            commits=self.commits,
            clock=clock,
            bytes_max=options.hints_bytes_max,
            endings=self.endings,
            count=ports.count,
        )

    def merge(self, key: bytes, body: bytes, bucket: BucketView, callback: CommitCallback, argument: Any) -> None:
        """Take in a copy of a record that another node holds; `callback(argument, durable)` follows. Raises
        `StorageError`, `PeerError`."""
        if self._view.discards(key):
            callback(argument, True)
        elif bucket.serialised:
            self.registers.learn(key, body, bucket.synced, callback, argument)
        else:
            self.records.merge(key, body, bucket.last_write_wins, bucket.synced, callback, argument)

    def discards(self, key: bytes) -> bool:
        """True if the record under `key` belongs to a dropped bucket epoch, and is not repaired any more."""
        return self._view.discards(key)
