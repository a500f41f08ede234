"""Starts, stages, finishes and aborts restores of whole buckets. Each step is a ring change (`metadata.restores`)."""

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_18
from quorate.interface.calls.restores import StartedRestore
from quorate.interface.reports.buckets import EpochIds
from quorate.metadata import restores
from quorate.metadata.bucket_epochs import BucketEpochs, Restore
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.undo import kept_versions
from quorate.node.admin.buckets.epoch_changes import BucketEpochChanges, Change
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.confirmation import confirm_ring


class RestoreChanges(Component):
    """Implements the calls of `interface.calls.restores` that change the ring."""

    def __init__(self, node: NodeContext, epochs: BucketEpochChanges) -> None:
        super().__init__(node)
        self._epochs = epochs

    def start(self, restore: Restore, reply: Reply[StartedRestore]) -> None:
        run_command(self._start(restore), reply)

    def stage(self, number: int, reply: Reply[EpochIds]) -> None:
        def staged(present: ClusterMetadata, version: int) -> BucketEpochs:
            return restores.with_restore_staged(present.bucket_epochs, number, version)

        run_command(self._change(number, staged), reply)

    def finish(self, number: int, reply: Reply[EpochIds]) -> None:
        def finished(present: ClusterMetadata, version: int) -> BucketEpochs:
            after = restores.with_restore_finished(present.bucket_epochs, number, version)
            return kept_versions(present).noting_losses(after, "load")

        run_command(self._change(number, finished, is_finish=True), reply)

    def abort(self, number: int, reply: Reply[EpochIds]) -> None:
        def aborted(present: ClusterMetadata, version: int) -> BucketEpochs:
            return restores.with_restore_aborted(present.bucket_epochs, number, version)

        run_command(self._change(number, aborted), reply)

    async def _start(self, restore: Restore) -> StartedRestore | Failure:
        """Succeed only if every member uses the new ring. Any other could still report keys as missing."""
        number = 0

        def started(present: ClusterMetadata, version: int) -> BucketEpochs:
            nonlocal number
            present.require_level(LEVEL_0_18, "this restore")
            number = version
            return restores.with_restore_started(present.bucket_epochs, restore, version)

        if away := [member for member in self._view.other_numbers if not self._peers.connected(member)]:
            return self._peers.failure("unavailable", "nothing was restored: a restore needs all nodes", away)
        result = await self._epochs.decide_change(restore.buckets, started, force=True)
        if isinstance(result, Failure):
            return result
        if result.unreached:
            text = f"the restore has started, but needs {', '.join(result.unreached)}. See `quorate status`"
            return Failure("unknown", text)
        return StartedRestore(number)

    async def _change(self, number: int, change: Change, is_finish: bool = False) -> EpochIds | Failure:
        if failure := await confirm_ring(self._node):
            return failure
        try:
            restore = restores.find_restore(self._view.bucket_epochs, number)
        except CallerError as error:
            return Failure("caller", str(error))
        if is_finish and (failure := await self._epochs.incomplete_region_failure(restore.buckets)):
            return failure
        # Unreachable members refuse the loading buckets, so they can have acknowledged writes only to the others.
        may_hide_writes = is_finish and restore.mode == "replace" and set(restore.loading) != set(restore.buckets)
        return await self._epochs.decide_change(restore.buckets, change, force=not may_hide_writes)
