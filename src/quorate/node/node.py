"""Assembles a node from its parts, and offers them to the front ends as one `Store`.

Clocks, sockets and the disk come in through ports, so the simulator runs this same class. `dynamo.node` is a much
shorter assembly, with only the paper's parts.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from quorate import __version__
from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name, check_key, storage_key
from quorate.base.measures import RequestStatistics
from quorate.base.members import Member
from quorate.base.node_ports import Ports
from quorate.base.read_only import Cause, ReadOnlyMode
from quorate.dynamo.health import HealthMonitor
from quorate.dynamo.load import Load
from quorate.dynamo.quorum.batch_replica import BatchReplica
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.messages import ForwardGet, ForwardReply
from quorate.dynamo.requests import GetReply, GetRequest, PutReply
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.dynamo.store.trees import Trees
from quorate.dynamo.versions.record_types import Record
from quorate.interface.store import Admin, ExpiryRequest, HistoryBounds
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.paxos.protocol import RingValue
from quorate.net.dispatch import Handler
from quorate.net.messages import PeerMessage
from quorate.net.waits import run
from quorate.node.admin.peers.known_incarnations import Incarnations
from quorate.node.admin.peers.newcomers import Newcomers
from quorate.node.admin.peers.publishing import Publisher
from quorate.node.admin.peers.stopping import OrderlyStop
from quorate.node.admin.reports.bucket_census import BucketCensus
from quorate.node.admin.reports.inspection import Inspection
from quorate.node.admin.reports.key_count import KeyCount
from quorate.node.admin.reports.readiness import Readiness
from quorate.node.admin.reports.staleness.service import Staleness
from quorate.node.admin.service import RingService
from quorate.node.available.expiry.forward import serve_forwarded_expiry
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.available.merging import open_puts
from quorate.node.available.moved_copies import begin_move
from quorate.node.available.replica import ExtendedReplica
from quorate.node.common.introductions.introductions import Introductions
from quorate.node.common.introductions.messages import Introduction, IntroductionReply, StoreState
from quorate.node.common.pages.transfer import PageTransfer
from quorate.node.common.parts.messages import FarWrite
from quorate.node.common.parts.peers import NodePeers
from quorate.node.common.requests.forward import Forwarder
from quorate.node.common.ring.confirmation import confirm_ring
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.committer import Committer
from quorate.node.consistent.transactions.recovery import TransactionRecovery
from quorate.node.consistent.transactions.snapshot_service import SnapshotService
from quorate.node.consistent.votes import RegisterVotes
from quorate.node.queries.indexes.service import IndexService
from quorate.node.queries.listing.empty_partitions import EmptyPartitions
from quorate.node.queries.listing.live_listing import list_page
from quorate.node.queries.listing.messages import Scan, ScanReply
from quorate.node.queries.listing.scanner import Scanner
from quorate.node.queries.notifications.service import NotificationService
from quorate.node.router import Router
from quorate.node.upkeep.buckets.dropped_buckets import DroppedBuckets
from quorate.node.upkeep.buckets.vacant_buckets import VacantBuckets
from quorate.node.upkeep.page_collector import PageCollector
from quorate.node.upkeep.repair.anti_entropy import NodeAntiEntropy
from quorate.node.upkeep.repair.handoff import NodeHandoff
from quorate.node.upkeep.repair.on_demand import OnDemandRepair
from quorate.node.upkeep.restore.restoring import RestoreService
from quorate.node.upkeep.scrub import Scrub
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.held_keys import HeldKeys
from quorate.node.upkeep.tombstones.missed_collections import MissedCollections
from quorate.node.upkeep.tombstones.strays import Strays
from quorate.node.upkeep.tombstones.sweep import Sweep
from quorate.replica.disk_space import DiskWatch
from quorate.replica.saved_trees import SavedTrees
from quorate.replica.storage import NodeStorage
from quorate.values.crdt.messages import ReadAfterPuts
from quorate.values.pages.page_set import PageSet
from quorate.values.requests import ForwardPut, PutRequest

log = logging.getLogger(__name__)


class Node:
    """A member of the cluster. Implements `interface.store.Store` and `base.ports.PeerHandler`. The attribute
    `coordinator` is the `Router`, which each component also gets as its `NodeContext`."""

    def __init__(
        self,
        ports: Ports,
        *,
        founding: RingValue,
        own: Member,
        newborn: bool = False,
        new_cluster: bool = True,
        software: str = __version__,
        on_departed: Callable[[], None] = lambda: None,
    ) -> None:
        """Load the stored state. Raises `StartupError`, `StorageError`.

        `founding` is the ring to use unless the store has a newer one, and `own` has this node's current addresses.
        `newborn` is True if the node's identity was just created, and `new_cluster` is True if no member has used
        `founding` yet. `on_departed` is called when the node has left the cluster and handed over its data.
        """
        self.ports, self._is_new_member = ports, newborn
        self.read_only_mode = read_only_mode = ReadOnlyMode()
        self.rings = rings = CurrentRing(
            ports, founding, newborn, new_cluster, self._is_connected_with_any, self.on_disk_failed
        )
        self.view = view = rings.view
        self.disk_watch = DiskWatch(ports, view, read_only_mode, self.on_disk_failed)
        self.peers = peers = NodePeers(ports, read_only_mode, view)
        self.load = load = Load(ports, peers)
        self.storage = storage = NodeStorage(ports, read_only_mode, view, load.background, self.on_disk_failed)
        self.bootstrap = bootstrap = Bootstrap(ports, view, peers, storage)
        storage.arrivals.may_lack_writes = bootstrap.may_lack_writes
        self.on_message: Callable[[int, PeerMessage, float], None] = peers.dispatch.deliver
        """Passes a peer's message to its handler. Binding the dispatcher's method directly saves a call per message."""
        rings.on_message = self.on_message
        self.coordinator = Router(ports, read_only_mode, view, peers, load, rings, storage, bootstrap)
        self.groups = self.coordinator.group_path.groups
        self.incarnations = Incarnations(self.coordinator, self.on_disk_failed)
        self.replica = ExtendedReplica(self.coordinator)
        self.scanner = Scanner(self.coordinator)
        self.introductions = Introductions(self.coordinator, self._store_state, self.on_introduced)
        self.newcomers = Newcomers(self.coordinator, self.introductions.begin)
        self.ring_service = RingService(
            self.coordinator, self.scanner, own, software, on_departed, self.newcomers.on_member
        )
        self._make_background_work()
        self._make_transactions()
        self._bind_admin_operations()
        self.connected = peers.connected
        """`connected(member)` is True from `on_introduced` until `on_disconnected` for that member."""
        self.keys = partial(list_page, self.coordinator, self.scanner, EmptyPartitions(self.coordinator, self.scanner))
        self.begin_move = partial(begin_move, self.coordinator)
        self.get: Callable[[GetRequest, GetReply], None] = self.coordinator.get
        self.put: Callable[[PutRequest, PutReply], None] = self.coordinator.put
        self.attend = self.coordinator.leases.pending_takes.attend
        self.change_expiry = self.coordinator.change_expiry
        self._saved_trees = SavedTrees(self.ports, self.storage)
        self._register_handlers()

    def start(self, ready: Callable[[], None]) -> None:
        """Load the stored state and start the tasks. `ready` is called when the node may take requests."""
        report = self.ports.engine.report
        if report.may_have_lost_writes:
            log.warning("the last stop may have lost unsynced writes")
        elif not report.clean:
            log.info("the last stop was unclean; the log was replayed and nothing is missing")
        if not self.storage.began_empty:
            self.peers.on_restarted()
        try:
            self._saved_trees.start()
            self.storage.completions.load(self._is_new_member)
            self._save_completeness()
            self.bootstrap.restore()
            self.missed.load()
            self.register_votes.load()
            self.page_collector.load()
            self.indexes.load()
            self.coordinator.late_attempts.load()
            self.disk_watch.check()
        except StorageError as error:
            self.on_disk_failed(error)
        self.ring_service.start()
        self.incarnations.start()
        self.ports.tasks.start()
        self.storage.epochs.start(ready)

    def _save_completeness(self) -> None:
        """Save the time since which this store has all completion records of pops."""
        try:
            self.storage.completions.save_completeness()
        except StorageError as error:
            self.on_disk_failed(error)

    def stop(self) -> None:
        """Flush queued records and Merkle trees. Close the transport before this call, and the engine after it."""
        self.ports.tasks.stop()
        self.groups.apply_stable()
        self.storage.commits.flush()
        self.incarnations.save()
        if not self.read_only_mode.broken:
            self._saved_trees.stop()

    def set_limits(
        self, value_bytes_max: int, clock_skew_max_ms: int, request_timeout_ms: int, transfer_percent: int
    ) -> None:
        """Apply settings that an operator has changed while the node runs."""
        self.ports.options = replace(
            self.ports.options,
            value_bytes_max=value_bytes_max,
            clock_skew_max_ms=clock_skew_max_ms,
            request_timeout_ms=request_timeout_ms,
            transfer_percent=transfer_percent,
        )
        self.storage.hybrid_clock.skew_max_ms = clock_skew_max_ms

    def on_disk_failed(self, error: StorageError) -> None:
        """Refuse all writes until the node is restarted."""
        self.storage.cache.clear()
        self.storage.commits.failed = True
        if self.read_only_mode.enter(Cause.DISK_FAILED, str(error)):
            log.error("not accepting writes until this node is restarted: %s", error)

    def _is_connected_with_any(self) -> bool:
        return any(map(self.peers.connected, self.view.other_numbers))

    # --- PeerHandler ---

    @property
    def incarnation(self) -> int:
        return self.incarnations.incarnation

    def on_connected(self, member: int) -> None:
        self.incarnations.on_connected(member)
        self.newcomers.on_connected(member)
        self.rings.on_connected(member)
        if member in self.view.names:
            self.introductions.begin(member)

    def on_introduced(self, member: int) -> None:
        """Mark `member` as connected. Called after the handshake, once both nodes have described their stores."""
        if not self.peers.connected(member):  # Connected nodes repeat their introduction when a store changes.
            self.readiness.on_introduced(member)
        self.peers.on_connected(member)
        self.ring_service.on_connected(member)
        self.handoff.wake(member)
        self.anti_entropy.wake(member)
        self.notifications.renew()

    def on_disconnected(self, member: int) -> None:
        self.incarnations.on_disconnected(member)
        self.newcomers.on_disconnected(member)
        now_ms = self.ports.clock.monotonic_ms()
        self.peers.on_disconnected(member, now_ms)
        self.introductions.on_disconnected(member)
        self.handoff.on_disconnected(member)
        self.page_transfer.on_disconnected(member)
        self.coordinator.cold_requests.on_disconnected(member)
        self.peers.detector.on_disconnected(member, now_ms)
        self.groups.on_disconnected(member)
        self.peers.requests.on_disconnected(member)
        self._committer.watches.on_disconnected(member)
        self.notifications.renew()

    def on_removed(self, reason: str) -> None:
        """Stop serving, because a member reports that this node was removed from the cluster."""
        self._stop_permanently(f"this node was removed from the cluster: {reason}")

    def on_displaced(self, reason: str) -> None:
        """Stop serving, because another process is running with this node's identity."""
        self._stop_permanently(reason)

    # --- Store ---

    def transactions(self) -> Committer:
        return self._committer

    def history_bounds(self, bucket: bytes, key: bytes) -> HistoryBounds:
        far, options = self.coordinator.place(self.view.bucket(bucket), bucket, key)[1].far, self.ports.options
        reaches_all = all(any(map(self.peers.usable, write_replicas)) for write_replicas in far)
        return HistoryBounds(options.grace_ms, options.clock_skew_max_ms, reaches_all)

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        """The pages of a key's large collection."""
        partition = self.coordinator.place(self.view.bucket(bucket), bucket, key)[0]
        return self.storage.pages.of(
            storage_key(partition, self.view.bucket_epochs.read_as(bucket), key), may_wait=True
        )

    def where(self, bucket: bytes, key: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the replicas of a key, and the record that each holds."""
        try:
            check_bucket_name(bucket)
            check_key(key)
        except CallerError as error:
            reply(Failure("caller", str(error)))
            return
        self.inspection.where(bucket, key, reply)

    def buckets(self) -> dict[bytes, BucketProperties]:
        return {name: found.properties for name, found in sorted(self.view.named().items())}

    def bucket_properties(self, bucket: bytes, after: bool = False) -> BucketProperties:
        view = self.view
        if after and view.ring.transition is not None:
            return view.metadata.buckets.properties(bucket)
        return view.bucket(bucket).properties

    def bucket_epoch(self, bucket: bytes) -> int:
        return self.view.bucket_epochs.entry(bucket).live

    def repair(self, bucket: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        if self.read_only_mode.reason:
            reply(Failure("unavailable", f"this node is read-only: {self.read_only_mode.reason}"))
            return
        self._repair.begin(bucket)
        reply(Admin(self._repair.document()))

    def repair_status(self, reply: Callable[[Admin | Failure], None]) -> None:
        self._repair.status(lambda document: reply(Admin(document)))

    def ring(self) -> StagedRing:
        return self.view.ring

    def watch_ring(self, callback: Callable[[RingValue], None]) -> None:
        """Call `callback` with the current ring, and later with each newer one."""
        rings = self.rings
        callback(rings.chain.confirmed)
        self.ring_service.on_ring.append(lambda: callback(rings.chain.confirmed))

    def self_number(self) -> int:
        return self.ports.number

    def reachable(self, member: int) -> bool:
        """True for a connected peer not suspected to be down, and for this node while it serves and is writable."""
        return self.peers.usable(member) and (member != self.ports.number or self.serves)

    def level(self) -> int:
        """The cluster's feature level."""
        return self.view.metadata.level

    def confirm_ring(self, reply: Callable[[Failure | None], None]) -> None:
        run(confirm_ring(self.coordinator), reply)

    def when_serving(self, callback: Callable[[], None]) -> None:
        """Call `callback` when this node starts serving, or immediately if it already does."""
        self.view.on_serving = callback
        if self.serves:
            callback()

    @property
    def serves(self) -> bool:
        """True if this node is serving requests."""
        return self.view.serves

    # --- For metrics ---

    @property
    def measures(self) -> RequestStatistics:
        """This node's request counters and latency histograms."""
        return self.load.measures

    # --- For consistency checks ---

    @property
    def trees(self) -> Trees:
        """This node's Merkle trees."""
        return self.storage.trees

    def queued_writes(self) -> list[tuple[bytes, bytes | None]]:
        """The keys and records that wait for the next group commit. A record of None is a removal."""
        return self.storage.commits.queued_between(b"", b"\xff\xff")

    # --- Internals ---

    def _store_state(self) -> StoreState:
        empty = self.storage.trees.empty() and not self.storage.hints.backlog_by_replica and not self.storage.tails.busy
        stamps, wall_ms = self.storage.stamps.stamps, self.ports.clock.wall_ms()
        is_emptied = bool(self.storage.emptied.version)
        return StoreState(
            empty, stamps, self.handoff.replicas_with_untried_hints(), self.view.version, wall_ms, is_emptied
        )

    def _on_peer_state(self, peer: int, state: StoreState) -> None:
        self.bootstrap.on_state(peer, state.empty, state.keeps_hints_for)
        self.groups.loads.emptied[peer] = state.is_emptied

    def _stop_permanently(self, reason: str) -> None:
        """Stop serving permanently. The process logs the reason as it exits."""
        self.view.stop_serving()
        self.read_only_mode.enter(Cause.ENDED, reason)

    def _bind_admin_operations(self) -> None:
        """Bind the operations on members, buckets, users and secrets to the parts that perform them."""
        ring_service = self.ring_service
        reconfiguration = ring_service.reconfiguration
        self.on_candidacy = ring_service.candidates.on_candidacy
        self.plan = reconfiguration.plan
        self.commit = reconfiguration.commit
        self.abort = reconfiguration.abort
        self.force = reconfiguration.force
        self.preview_force = reconfiguration.preview_force
        self.transfers = ring_service.progress.transfers
        self.members = ring_service.progress.members
        self.set_bucket = ring_service.buckets.set
        self.rotate_secret = ring_service.secrets.run_step
        self.feature_level, self.raise_feature_level = ring_service.levels.show, ring_service.levels.raise_level
        self.set_user, self.delete_user = ring_service.users.set, ring_service.users.delete

    def _make_background_work(self) -> None:
        """Build the components that run in the background: hinted handoff, anti-entropy, tombstone removal and
        reports."""
        storage, bootstrap = self.storage, self.bootstrap
        ring_service, introductions = self.ring_service, self.introductions
        self.missed = MissedCollections(self.coordinator, introductions)
        introductions.on_state += [self.missed.on_state, self._on_peer_state]
        bootstrap.introduce, storage.emptied.on_dropped = introductions.begin, introductions.reintroduce
        self.handoff = NodeHandoff(self.coordinator)
        self.handoff.on_all_hints_tried = introductions.begin
        self.health = HealthMonitor(self.ports, self.peers, self.load, self.handoff.wake)
        self.anti_entropy = NodeAntiEntropy(
            self.coordinator, ring_service.plan_bootstrap, self.groups.loads, self.handoff.is_delivering_to
        )
        ring_service.plan_driver.undrained = self.groups.undrained
        self._repair = OnDemandRepair(self.coordinator, self.anti_entropy)
        restoring = RestoreService(self.coordinator)
        self.begin_restore, self.restore, self.hold_writes = restoring.begin, restoring.restore_records, restoring.hold
        self.collector = TombstoneCollector(self.coordinator, ring_service.has_former_members)
        self.incarnations.on_restarted = self.collector.forget_proofs
        self.strays = Strays(self.coordinator)
        self.sweep = Sweep(self.coordinator, self.collector, self.strays)
        self.scrub = Scrub(self.coordinator, self.sweep, self.strays)
        ring_service.departure.left = lambda: len(self.strays.stray_partitions())
        self.register_votes = RegisterVotes(self.coordinator, ring_service.decisions)
        introductions.on_state.append(self.register_votes.on_peer_state)
        self.greet, self.on_greeting = self.incarnations.greet, self.incarnations.on_greeting
        self.ask = self.incarnations.ask
        ring_service.on_ring = [self.groups.on_ring, self.missed.on_ring, self.anti_entropy.on_ring]
        ring_service.on_ring += [self.scrub.on_ring, self.strays.wake]
        self.held_keys = HeldKeys(self.coordinator, self.missed.merge_stamps)
        self.staleness = Staleness(self.coordinator).ask
        self.readiness = Readiness(self.coordinator, ring_service.gossip.facts_of, self.groups)
        self.inspection = Inspection(
            self.coordinator,
            self.anti_entropy.report,
            self.scrub.report,
            ring_service.plan_bootstrap.report,
            ring_service.out_of_touch_advice,
            self.readiness.lacking,
        )
        self.inspection.groups = self.groups.report
        self.lacking = self.readiness.lacking
        self.status = self.inspection.status
        self.report = self.inspection.report
        self._make_collection_page_components()

    def _make_collection_page_components(self) -> None:
        self.page_transfer = PageTransfer(self.coordinator)
        self.page_collector = PageCollector(self.coordinator, self.page_transfer)
        self.fetch_pages = self.page_transfer.read
        self.storage.pages.own_record = self._record_for_merging

    def _record_for_merging(self, key: bytes) -> Record | None:
        """The local record of `key`, for merging with a peer's. None in `conflicts=none` buckets, which never merge."""
        return None if self.view.bucket_of(key).serialised else self.storage.records.previous(key)[0]

    def _make_transactions(self) -> None:
        self.backup_pause = BackupPause(self.ports, self.storage)
        node, consensus = self.coordinator, self.coordinator.group_path
        self._committer = Committer(node, self.groups, consensus.deliveries, self.backup_pause)
        self.recovery = TransactionRecovery(node, consensus.lock_table, self.backup_pause)
        self.snapshots = SnapshotService(self.coordinator, self.backup_pause)
        self.ring_service.conversion.finish_transactions = self.recovery.finish
        self._make_bucket_epochs()
        self._make_indexes()

    def _make_bucket_epochs(self) -> None:
        changes = self.ring_service.bucket_epochs
        self.delete_buckets, self.change_bucket_epoch = changes.delete, changes.take
        self.flush_buckets = partial(changes.flush, self.coordinator.write_holds)
        self.bucket_sizes = BucketCensus(self.coordinator).page
        self.count_keys = KeyCount(self.coordinator).count
        self.dropped_buckets = DroppedBuckets(self.coordinator, self.recovery, self.coordinator.lone_writes)
        self._vacant_buckets = VacantBuckets(
            self.coordinator, self.ring_service.decisions, self.ring_service.has_former_members
        )
        self.ring_service.on_ring += [self.dropped_buckets.on_ring, self._vacant_buckets.on_ring]

    def _make_indexes(self) -> None:
        decisions = self.ring_service.decisions
        self.indexes = IndexService(self.coordinator, self.scanner, decisions, self.on_disk_failed)
        self.notifications = NotificationService(self.coordinator, decisions)
        self.ring_service.on_ring += [self.indexes.on_ring, self.newcomers.on_ring, self.notifications.on_ring]

    def _register_handlers(self) -> None:
        target = ForwardTarget(self.coordinator.parts, self._serve_forwarded)
        forwarded, self.coordinator.cold_requests.refuse_forward = target.on_forward, target.refuse
        on_reply = self.peers.dispatch.on_reply
        replica = self.replica
        handlers: dict[type, Handler] = {
            **replica.handlers(),
            **BatchReplica(self.coordinator.parts, replica).handlers(),
            FarWrite: self.coordinator.cross_region.on_far_write,
            ReadAfterPuts: partial(open_puts.on_read, self.coordinator, replica.on_read),
            Introduction: lambda member, message, age_ms: self.introductions.on_introduction(member, message),
            IntroductionReply: on_reply,
            Scan: self.scanner.on_scan,
            ForwardGet: forwarded,
            ForwardPut: forwarded,
            ForwardExpiry: forwarded,
            ForwardReply: on_reply,
            ScanReply: on_reply,
        }
        self.peers.dispatch.register(handlers)
        has_moves = self.coordinator.leases.locks.has_unexpired_lock
        stop = OrderlyStop(self.coordinator, self.introductions, has_moves)
        self.announce_stop = stop.announce
        self.count: Callable[[str], None] = self.ports.count
        publishing = Publisher(self.coordinator)
        self.publish, self.on_published = publishing.publish, publishing.receive

    def _serve_forwarded(
        self, member: int, number: int, request: GetRequest | PutRequest | ExpiryRequest, remaining_ms: int
    ) -> None:
        reply = Forwarder(self.ports.transport.send, member, number)
        if isinstance(request, GetRequest):
            self.coordinator.get(request, reply, remaining_ms)
        elif isinstance(request, PutRequest):
            self.coordinator.put(request, reply, remaining_ms)
        else:
            serve_forwarded_expiry(self.coordinator, request, remaining_ms, reply)
