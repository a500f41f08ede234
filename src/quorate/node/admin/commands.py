"""Passes each of an operator's commands to the component that carries it out."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.steps import run
from quorate.interface.membership import NO_REMEDY, MembershipChange, Remedy
from quorate.interface.merged_backups import Source
from quorate.interface.reports.bucket_sizes import EVERY_BUCKET, ClusterSizes, SizesPage, SizesRequest
from quorate.interface.store import Admin, BucketEpochStep, RestoredRecord, RotationStep
from quorate.metadata.bucket_epochs import Author
from quorate.metadata.users import PasswordHash, UserChange
from quorate.node.admin.history.service import History
from quorate.node.admin.replacement.service import AutoReplacement
from quorate.node.admin.reports.inspection import Inspection
from quorate.node.admin.reports.key_inspection import KeyInspection
from quorate.node.admin.reports.overload import overload_report
from quorate.node.admin.reports.readiness import Readiness
from quorate.node.admin.reports.staleness.service import Staleness
from quorate.node.admin.service import RingService
from quorate.node.common.component import Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.disks.disk_health import DiskHealth
from quorate.node.consistent.groups.service import Groups
from quorate.node.upkeep.repair.on_demand import OnDemandRepair
from quorate.node.upkeep.restore.restoring import RestoreService
from quorate.node.upkeep.service import Upkeep


class AdminCommands:
    """Implements `interface.store.ClusterAdmin`, which describes the methods."""

    def __init__(
        self,
        node: NodeContext,
        ring_service: RingService,
        upkeep: Upkeep,
        groups: Groups,
        disk: DiskHealth,
        on_disk_failed: Callable[[StorageError], None],
    ) -> None:
        self._node = node
        self._ring_service = ring_service
        self._repair = OnDemandRepair(node, upkeep.anti_entropy)
        self._restores = RestoreService(node)
        self._staleness = Staleness(node)
        self.readiness = Readiness(node, ring_service.gossip.facts_of, groups, disk)
        self.inspection = Inspection(
            node,
            disk,
            upkeep.anti_entropy.report,
            upkeep.scrub.report,
            ring_service.plan_bootstrap.report,
            ring_service.out_of_touch_advice,
            self.readiness.lacking,
            lambda: overload_report(node.load),
        )
        self.inspection.groups = groups.report
        self.undo = ring_service.undo
        self.auto_replace = AutoReplacement(
            node, ring_service.decisions, ring_service.candidates, ring_service.reconfiguration, self.inspection.status
        )
        self.inspection.replacement = self.auto_replace
        self.history = History(node, ring_service.decisions, on_disk_failed)
        self.inspection.history = self.history.report
        ring_service.on_ring += [self.auto_replace.on_ring, self.history.on_ring]

    def where(self, bucket: bytes, key: bytes, reply: Reply) -> None:
        """Reply with the replicas of a key, the record that each holds, and its hints."""
        try:
            check_bucket_name(bucket)
            check_key(key)
        except CallerError as error:
            reply(Failure("caller", str(error)))
            return
        run(KeyInspection(self._node, bucket, key).describe(), reply)

    def status(self, reply: Reply) -> None:
        self.inspection.status(reply)

    def staleness(self, bucket: bytes, reply: Reply) -> None:
        self._staleness.ask(bucket, reply)

    def repair(self, bucket: bytes, reply: Reply) -> None:
        if self._node.read_only_mode.reason:
            reply(Failure("unavailable", f"this node is read-only: {self._node.read_only_mode.reason}"))
            return
        self._repair.begin(bucket)
        reply(Admin(self._repair.document()))

    def repair_status(self, reply: Reply) -> None:
        self._repair.status(lambda document: reply(Admin(document)))

    def begin_restore(self, bucket: bytes, known_epoch: int, reply: Reply) -> None:
        self._restores.begin(bucket, known_epoch, reply)

    def restore(self, records: Sequence[RestoredRecord], reply: Reply, source: Source | None = None) -> None:
        self._restores.restore_records(records, reply, source)

    def note_restore_progress(self, backup_id: str, done: int, total: int | None, reply: Reply) -> None:
        reply(self._restores.note_progress(backup_id, done, total))

    def hold_writes(self, bucket: bytes, duration_ms: int, reply: Reply) -> None:
        self._restores.hold(bucket, duration_ms, reply)

    def set_bucket(self, bucket: bytes, changes: Mapping[str, str], reply: Reply) -> None:
        self._ring_service.buckets.set(bucket, changes, reply)

    def bucket_sizes(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        self._ring_service.census.page(request, reply)

    def cluster_sizes(
        self, reply: Callable[[ClusterSizes | None], None], among: Sequence[bytes] = EVERY_BUCKET
    ) -> None:
        run(self._node.sizes.collect_or_estimate(tuple(among)), reply)

    def flush_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply,
        spared: Sequence[bytes] = (),
        by: Author | None = None,
        is_partial: bool = False,
    ) -> None:
        self._ring_service.bucket_epochs.flush(self._node.write_holds, buckets, reply, spared, by, is_partial)

    def default_grace_ms(self) -> int:
        return self._node.grace.kept_ms(self._node.view.bucket(b""))

    def bucket_epoch(self, bucket: bytes) -> int:
        return self._node.view.bucket_epochs.entry(bucket).live

    def delete_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply,
        if_live: int | None = None,
        force: bool = False,
        by: Author | None = None,
    ) -> None:
        self._ring_service.bucket_epochs.delete(buckets, reply, if_live, force, by)

    def change_bucket_epoch(
        self, bucket: bytes, step: BucketEpochStep, staged: int, reply: Reply, force: bool = False
    ) -> None:
        self._ring_service.bucket_epochs.take(bucket, step, staged, reply, force)

    def swap_buckets(self, staged: dict[bytes, int], reply: Reply, force: bool = False) -> None:
        self._ring_service.bucket_epochs.swap(staged, reply, force)

    def set_user(self, name: str, change: UserChange, password: PasswordHash | None, reply: Reply) -> None:
        self._ring_service.users.set(name, change, password, reply)

    def delete_user(self, name: str, reply: Reply) -> None:
        self._ring_service.users.delete(name, reply)

    def plan(self, change: MembershipChange, reply: Reply) -> None:
        self._ring_service.reconfiguration.plan(change, reply)

    def commit(self, change: MembershipChange, plan_id: str, reply: Reply) -> None:
        self._ring_service.reconfiguration.commit(change, plan_id, reply)

    def abort(self, reply: Reply) -> None:
        self._ring_service.reconfiguration.abort(reply)

    def force(self, lost: list[str], reply: Reply, even_if_running: bool = False, remedy: Remedy = NO_REMEDY) -> None:
        self._ring_service.reconfiguration.force(lost, reply, even_if_running, remedy)

    def preview_force(self, lost: list[str], reply: Reply, remedy: Remedy = NO_REMEDY) -> None:
        self._ring_service.reconfiguration.preview_force(lost, reply, remedy)

    def transfers(self, reply: Reply) -> None:
        self._ring_service.progress.transfers(reply)

    def members(self, reply: Reply) -> None:
        self._ring_service.progress.members(reply)

    def rotate_secret(self, step: RotationStep, reply: Reply) -> None:
        self._ring_service.secrets.run_step(step, reply)

    def feature_level(self, reply: Reply) -> None:
        self._ring_service.levels.show(reply)

    def raise_feature_level(self, reply: Reply) -> None:
        self._ring_service.levels.raise_level(reply)
