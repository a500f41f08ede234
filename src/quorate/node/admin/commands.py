"""Pairs each operator's call (`interface.calls`) with the component that carries it out."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.steps import run
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.interface.calls import access, maintenance, members, reports
from quorate.interface.calls.buckets import CancelEpoch, ListBucketSettings, PruneEpoch, StageEpoch, SwapEpochs
from quorate.interface.calls.call import AdminCall, Handler
from quorate.interface.calls.restores import (
    AbortRestore,
    BeginRestore,
    FinishRestore,
    HoldWrites,
    NoteRestoreProgress,
    RestoredKeys,
    StageRestore,
    StartRestore,
)
from quorate.interface.merged_backups import Source
from quorate.interface.reports.bucket_sizes import EVERY_BUCKET, ClusterSizes, SizesPage, SizesRequest
from quorate.interface.reports.buckets import EpochIds, ShownProperties
from quorate.interface.store import RestoredRecord
from quorate.metadata.bucket_epochs import Author
from quorate.node.admin.buckets.restore_changes import RestoreChanges
from quorate.node.admin.history.service import History
from quorate.node.admin.probes import Probes
from quorate.node.admin.replacement.service import AutoReplacement
from quorate.node.admin.reports.inspection import Inspection
from quorate.node.admin.reports.key_inspection import locate_key
from quorate.node.admin.reports.readiness import Readiness
from quorate.node.admin.reports.staleness.service import Staleness
from quorate.node.admin.service import RingService
from quorate.node.common.component import Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.health.verdict import Verdict
from quorate.node.consistent.groups.service import Groups
from quorate.node.upkeep.repair.on_demand import OnDemandRepair
from quorate.node.upkeep.restore.restoring import RestoreService
from quorate.node.upkeep.service import Upkeep


class AdminCommands:
    """Implements `interface.store.ClusterAdmin`, which describes the methods."""

    def __init__(
        self,
        node: NodeContext,
        probes: Probes,
        ring_service: RingService,
        upkeep: Upkeep,
        groups: Groups,
        verdict: Verdict,
        writable_bytes: Callable[[], int | None],
        on_disk_failed: Callable[[StorageError], None],
    ) -> None:
        self._node = node
        self._ring_service = ring_service
        self.repair = OnDemandRepair(node, upkeep.anti_entropy)
        self.restores = RestoreService(node)
        self.staleness = Staleness(node)
        self.readiness = Readiness(node, ring_service.gossip.facts_of, groups, verdict)
        self.inspection = Inspection(
            node,
            probes,
            verdict,
            writable_bytes=writable_bytes,
            anti_entropy=upkeep.anti_entropy.report,
            sweep=upkeep.scrub.report,
            transfer=ring_service.plan_bootstrap.report,
            out_of_touch=ring_service.out_of_touch_advice,
            lacking=self.readiness.unready_reason,
            groups=groups.report,
            history=lambda: self.history.report(),  # noqa: PLW0108 - built below
        )
        self.undo = ring_service.undo
        self.epochs = ring_service.bucket_epochs
        self.restore_changes = RestoreChanges(node, self.epochs)
        self.plans = ring_service.reconfiguration
        self.progress = ring_service.progress
        self.levels = ring_service.levels
        self.secrets = ring_service.secrets
        self.users = ring_service.users
        self.auto_replace = AutoReplacement(
            node,
            probes,
            ring_service.decisions,
            ring_service.candidates,
            ring_service.reconfiguration,
            self.inspection.status,
        )
        self.inspection.replacement = self.auto_replace
        self.history = History(node, ring_service.decisions, on_disk_failed)
        ring_service.on_ring += [self.auto_replace.on_ring, self.history.on_ring]
        self._handlers: dict[type, Callable[[Any, Reply[Any]], None]] = {}
        self._serve_own_calls()

    def _serve_own_calls(self) -> None:
        plans, epochs, restores = self.plans, self.epochs, self.restores
        self.serve(
            members.ListMembers.handled_by(lambda _, reply: self.progress.members(reply)),
            members.ShowTransfers.handled_by(lambda _, reply: self.progress.transfers(reply)),
            members.PlanChange.handled_by(
                lambda call, reply: plans.plan_with_live_candidates(call.change.change(), reply)
            ),
            members.CommitChange.handled_by(
                lambda call, reply: plans.commit(call.change.change(), call.plan_id, reply, accepted=call.warnings)
            ),
            members.AbortChange.handled_by(lambda _, reply: plans.abort(reply)),
            members.ForceRemoval.handled_by(
                lambda call, reply: plans.force(call.lost, reply, call.running, call.remedy)
            ),
            members.PreviewForce.handled_by(lambda call, reply: plans.preview_force(call.lost, reply, call.remedy)),
            members.ShowAutoReplace.handled_by(lambda _, reply: self.auto_replace.show(reply)),
            members.SetAutoReplace.handled_by(lambda call, reply: self.auto_replace.set_delay(call.seconds, reply)),
            members.ForgetSpare.handled_by(lambda call, reply: self.auto_replace.forget_spare(call.spare, reply)),
            members.ShowLevel.handled_by(lambda _, reply: self.levels.show(reply)),
            members.RaiseLevel.handled_by(lambda _, reply: self.levels.raise_level(reply)),
            reports.ShowStatus.handled_by(lambda _, reply: self.inspection.status(reply)),
            reports.EstimateStaleness.handled_by(lambda call, reply: self.staleness.ask(call.bucket, reply)),
            reports.LocateKey.handled_by(partial(locate_key, self._node)),
            maintenance.StartRepair.handled_by(lambda call, reply: self.repair.start(call.bucket, reply)),
            maintenance.ShowRepair.handled_by(lambda _, reply: self.repair.status(reply)),
            access.SetUser.handled_by(lambda call, reply: self.users.set(call.name, call.change, call.password, reply)),
            access.DeleteUser.handled_by(lambda call, reply: self.users.delete(call.name, reply)),
            access.ShowRotation.handled_by(self.secrets.run_step),
            access.BeginRotation.handled_by(self.secrets.run_step),
            access.FinishRotation.handled_by(self.secrets.run_step),
            ListBucketSettings.handled_by(lambda _, reply: reply(self._bucket_settings())),
            StageEpoch.handled_by(lambda call, reply: epochs.take(call.bucket, "stage", 0, reply, call.force)),
            CancelEpoch.handled_by(lambda call, reply: epochs.take(call.bucket, "cancel", call.id, reply)),
            PruneEpoch.handled_by(lambda call, reply: epochs.take(call.bucket, "prune", 0, reply)),
            SwapEpochs.handled_by(lambda call, reply: epochs.swap(call.buckets_and_ids, reply, call.force)),
            BeginRestore.handled_by(lambda call, reply: restores.begin(call.bucket, call.epoch, reply)),
            StartRestore.handled_by(lambda call, reply: self.restore_changes.start(call.restore, reply)),
            StageRestore.handled_by(lambda call, reply: self.restore_changes.stage(call.id, reply)),
            FinishRestore.handled_by(lambda call, reply: self.restore_changes.finish(call.id, reply)),
            AbortRestore.handled_by(lambda call, reply: self.restore_changes.abort(call.id, reply)),
            HoldWrites.handled_by(lambda call, reply: restores.hold(call.bucket, call.milliseconds, reply)),
            NoteRestoreProgress.handled_by(
                lambda call, reply: reply(restores.note_progress(call.backup_id, call.done, call.total or None))
            ),
        )

    def serve(self, *handlers: Handler) -> None:
        """The server adds the handlers that need a real process, such as those of backups."""
        self._handlers.update(handlers)

    def call[R](self, call: AdminCall[R], reply: Reply[R]) -> None:
        handler = self._handlers.get(type(call))
        if handler is None:
            reply(Failure("caller", call.unserved))
        else:
            handler(call, reply)

    def restore(
        self, records: Sequence[RestoredRecord], reply: Reply[RestoredKeys], source: Source | None = None
    ) -> None:
        self.restores.restore_records(records, reply, source)

    def set_bucket(self, bucket: bytes, changes: Mapping[str, str], reply: Reply[ShownProperties]) -> None:
        self._ring_service.buckets.set(bucket, changes, reply)

    def bucket_sizes(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        self._ring_service.census.page(request, reply)

    def cluster_sizes(
        self, reply: Callable[[ClusterSizes | None], None], among: Sequence[bytes] = EVERY_BUCKET
    ) -> None:
        run(self._node.sizes.collect_or_estimate(tuple(among)), reply)

    def estimate_keys(self, reply: Callable[[float], None]) -> None:
        run(self._node.sizes.estimate_keys(), reply)

    def flush_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply[EpochIds],
        spared: Sequence[bytes] = (),
        by: Author | None = None,
    ) -> None:
        self.epochs.flush(buckets, reply, spared, by)

    def _bucket_settings(self) -> dict[str, BucketSettings]:
        return {name.decode(errors="replace"): own for name, own in self._node.view.metadata.buckets.buckets.items()}

    def default_grace_ms(self) -> int:
        return self._node.grace.kept_ms(self._node.view.bucket(b""))

    def bucket_epoch(self, bucket: bytes) -> int:
        return self._node.view.bucket_epochs.entry(bucket).live

    def delete_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply[EpochIds],
        if_live: int | None = None,
        force: bool = False,
        by: Author | None = None,
    ) -> None:
        self.epochs.delete(buckets, reply, if_live, force, by)
