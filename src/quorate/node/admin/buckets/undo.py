"""Previews rollbacks, and prunes the keys that flushes and deletions have kept (`metadata.undo`).

Pruning is a ring change, so all replicas keep the keys, or none. A node that pruned only its own copies would let a
rollback return part of a bucket.
"""

import logging
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.interface.reports.buckets import EpochIds
from quorate.interface.undo import NAMES_MAX, RemovalForecast, RollbackPreview, describe_undo
from quorate.metadata.bucket_epochs import Author, Undo, names_matching
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.rollback_choice import undo_to_roll_back
from quorate.metadata.undo import KeptVersions, is_small, kept_versions
from quorate.metadata.undo_losses import loss_text, losses_in, shown_name
from quorate.net.waits import run
from quorate.node.admin.buckets.epoch_changes import BucketEpochChanges
from quorate.node.admin.reports.bucket_census import BucketCensus
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.replica.disk_space import DiskWatch

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 1_000
WRITABLE_FRACTION_MIN: Final = 0.02
"""Kept keys are pruned when only this share of a disk can still fill, so that the space is free before writes fail."""


class UndoService(Component):
    """Implements `interface.undo.UndoAdmin`. Its task is idle while nothing is kept."""

    def __init__(
        self,
        node: NodeContext,
        decisions: RingDecisions,
        changes: BucketEpochChanges,
        census: BucketCensus,
        disk: DiskWatch,
    ) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._changes = changes
        self._census = census
        self._disk = disk
        self._first_expiry_ms = inf
        self._ring_version = 0
        """The ring from which `_first_expiry_ms` was computed."""
        self._logged = set(self._view.bucket_epochs.losses or ())
        self._task = node.ports.tasks.add("undo-expiry", self._prune_if_due)

    def on_ring(self) -> None:
        losses = self._view.bucket_epochs.losses or []
        for loss in losses:
            if loss not in self._logged:
                log.log(logging.INFO if is_small(loss.undo) else logging.WARNING, "undo: %s", loss_text(loss))
        self._logged = set(losses)
        if self._view.bucket_epochs.undos or losses:
            # Do not wait on a full disk: a compaction could end the shortage narrowly, and the keys would then stay.
            self._task.hurry(0 if self._is_short_of_space() else CHECK_INTERVAL_MS)

    def versions(self) -> KeptVersions:
        return kept_versions(self._view.metadata)

    def live_since(self, bucket: bytes) -> int:
        entry = self._view.bucket_epochs.entry(bucket)
        return entry.rolled_back or entry.live

    def roll_back(self, bucket: bytes, undo_id: int, by: Author, reply: Reply[EpochIds], force: bool = False) -> None:
        self._changes.roll_back(bucket, undo_id, by, reply, force)

    def forecast_removal(
        self,
        buckets: Sequence[bytes],
        spared: Sequence[bytes],
        by: Author,
        reply: Reply[RemovalForecast],
        force: bool = False,
    ) -> None:
        run_command(self._changes.forecast(buckets, spared, by, force), reply)

    def preview(self, bucket: bytes, undo_id: int, reply: Callable[[RollbackPreview | Failure], None]) -> None:
        run(self._preview(bucket, undo_id), reply)

    async def _preview(self, bucket: bytes, undo_id: int) -> RollbackPreview | Failure:
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        versions = self.versions()
        try:
            number = undo_to_roll_back(versions, bucket, undo_id)
            after = versions.rolled_back(bucket, number, Undo(Author("rollback")), self._view.version + 1)
        except CallerError as error:
            return Failure("caller", str(error))

        def is_reverted(name: bytes) -> bool:
            return after.entry(name).live != versions.epochs.entry(name).live

        entries = versions.entries([bucket])
        names = list(filter(is_reverted, entries))
        counts = await self._census.count_epochs(names)
        returned = {name: keys for name, keys in counts.previous.by_bucket.items() if is_reverted(name)}
        covered = set(names_matching(names, entries)) - {FUNCTIONS_BUCKET}
        left_out = [
            shown_name(name)
            for name, entry in (entries.items() if number and bucket == ALL_BUCKETS else ())
            if not is_reverted(name) and (entry.live == number or (name in covered and entry.live > number))
        ]
        now_ms = self._ports.clock.wall_ms()
        return RollbackPreview(
            undoes=describe_undo(versions, number, names) if number and names else None,
            returned_keys=sum(returned.values()),
            hidden_keys=sum(keys for name, keys in counts.live.by_bucket.items() if is_reverted(name)),
            complete=counts.live.is_complete and counts.previous.is_complete,
            buckets=[shown_name(name) for name in sorted(returned, key=lambda name: -returned[name])[:NAMES_MAX]],
            left_out=sorted(left_out)[:NAMES_MAX],
            flushed_again=any(entries[name].flushed_again for name in names),
            lost=[loss_text(one) for one in losses_in(versions.epochs, names) if one.until_ms > now_ms],
            is_part=bool(number) and bucket != ALL_BUCKETS and versions.names_of(number) != [bucket],
        )

    async def _prune_if_due(self) -> float | None:
        view = self._view
        if self._ring_version != view.version:
            self._ring_version = view.version
            self._first_expiry_ms = _first_expiry_ms(self.versions())
        if self._first_expiry_ms == inf:
            return None
        now_ms = self._ports.clock.wall_ms()
        if self._is_short_of_space() and self.versions().undos():
            if await self._prune_before(inf):
                log.warning("the disk is short of space: pruned the kept keys, so no flush or deletion can be undone")
        elif (
            self._first_expiry_ms < now_ms
            and self._peers.clocks.is_agreed
            and self._peers.first_usable(tuple(sorted(view.names))) == self._ports.number
        ):
            await self._prune_before(now_ms)
        return CHECK_INTERVAL_MS

    def _is_short_of_space(self) -> bool:
        writable = self._disk.writable_fraction
        return self._read_only_mode.lacks_space or (writable is not None and writable < WRITABLE_FRACTION_MIN)

    async def _prune_before(self, until_ms: float) -> bool:
        """Prune the keys that expire before this time. Returns False if another node was faster, or on a failure."""

        def pruned(present: ClusterMetadata) -> ClusterMetadata:
            versions = kept_versions(present)
            if _first_expiry_ms(versions) >= until_ms or (until_ms == inf and not versions.undos()):
                raise CallerError("the keys have already been pruned")
            table = versions.pruned(lambda name: (versions.until_ms(name) or inf) < until_ms, present.ring.version + 1)
            if until_ms == inf:
                table = versions.noting_losses(table, "space")
            else:
                table = replace(table, losses=[one for one in table.losses or () if one.until_ms >= until_ms] or UNSET)
            return replace(present.next_version(), used_bucket_epochs=table)

        return self._view.is_member and await self._decisions.apply(pruned) is None


def _first_expiry_ms(versions: KeptVersions) -> float:
    """When kept keys expire next, or else the last record of a loss."""
    losses_ms = max((one.until_ms for one in versions.epochs.losses or ()), default=inf)
    return min(losses_ms, *(versions.until_ms(name) or inf for name in versions.entries()))
